//! `/metrics`, `/livez` and `/readyz`, and the dashboard and alerts in `packaging/`.

use std::path::{Path, PathBuf};
use std::process::Command;

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Server, free_port};

use super::{get, open_port};
use crate::replication::replica::ochre;
use crate::sentinel::watch::{Kind, Watcher};

fn value(port: u16, series: &str) -> f64 {
    let body = get(port, "/metrics").body;
    let line = body.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {series} in\n{body}")).parse().unwrap()
}

pub(super) fn packaged(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging").join(name)
}

#[test]
fn metrics_count_what_happened() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let port = open_port(&mut client, "metrics-port");
    for command in ["SET a 1 EX 1000", "SET b 2", "GET a", "GET c", "LPUSH a 1"] {
        client.line(command);
    }
    for (series, expected) in [
        ("redis_up", 1.0),
        (r#"redis_db_keys{db="db0"}"#, 2.0),
        (r#"redis_db_keys_expiring{db="db0"}"#, 1.0),
        (r#"redis_db_keys{db="db1"}"#, 0.0),
        ("redis_keyspace_misses_total", 1.0),
        (r#"redis_commands_total{cmd="set"}"#, 2.0),
        (r#"redis_commands_failed_calls_total{cmd="lpush"}"#, 1.0),
        (r#"redis_errors_total{err="WRONGTYPE"}"#, 1.0),
        (r#"ochre_command_duration_seconds_count{cmd="get"}"#, 2.0),
        (r#"ochre_finding_level{rule="mass-deletion"}"#, 0.0),
    ] {
        wait_until(series, || value(port, series) == expected);
    }
    client.line("FLUSHALL");
    assert!(value(port, r#"ochre_finding_level{rule="mass-deletion"}"#) > 0.0);
    assert_eq!(get(port, "/").status, 404);
}

#[test]
fn a_script_that_holds_every_shard_stops_neither_scrapes_nor_probes() {
    let server = Server::ochre(&["--busy-reply-threshold", "10"]);
    let mut client = server.client();
    let mut script = server.client();
    let port = open_port(&mut client, "metrics-port");
    script.send(&["EVAL", "redis.call('DBSIZE') while true do end", "0"]);
    wait_until("the script runs", || client.shown("GET k").contains("BUSY"));
    assert_eq!(value(port, "redis_up"), 1.0);
    assert_eq!(get(port, "/livez").status, 200);
    assert!(client.shown("RECORDER FINDINGS").contains("A script does not end"));
    assert_eq!(client.shown("SCRIPT KILL"), "OK");
}

#[test]
fn a_replica_is_ready_only_while_connected_to_its_primary() {
    let mut primary = ochre(&[]);
    let replica = ochre(&[]);
    let mut client = replica.client();
    let port = open_port(&mut client, "metrics-port");
    client.follow(primary.port());
    client.await_link();
    wait_until("it is ready", || get(port, "/readyz").status == 200);
    primary.kill();
    let refusal =
        wait_for("it is not", || Some(get(port, "/readyz")).filter(|it| it.status == 503));
    assert!(refusal.body.contains("the link to the primary is down"));
    assert_eq!(get(port, "/livez").status, 200);
}

/// If the start opened the ports later, it could undo an early CONFIG SET of them.
#[test]
fn the_port_is_open_before_the_first_command_runs() {
    for _ in 0..5 {
        let port = free_port();
        // The first loops serve while the others start.
        let _server = Server::ochre(&["--io-threads", "128", "--metrics-port", &port.to_string()]);
        assert_eq!(get(port, "/livez").status, 200);
    }
}

#[test]
fn a_sentinel_has_metrics_and_probes() {
    let primary = ochre(&[]);
    let port = free_port();
    let _watcher = Watcher::new(Kind::Ochre, primary.port(), 1, &[&format!("metrics-port {port}")]);
    assert_eq!(value(port, "redis_sentinel_masters"), 1.0);
    assert!(get(port, "/metrics").body.contains("redis_sentinel_master_status{master_name=\"m\""));
    assert_eq!([get(port, "/livez").status, get(port, "/readyz").status], [200; 2]);
}

#[test]
fn the_dashboard_and_the_alerts_use_metrics_that_exist() {
    let primary = ochre(&["--appendonly", "yes"]);
    let replica = ochre(&[]);
    replica.client().follow(primary.port());
    replica.client().await_link();
    primary.client().line("NOSUCH");
    let scrape = |server: &Server| get(open_port(&mut server.client(), "metrics-port"), "/metrics");
    let metrics = scrape(&primary).body + &scrape(&replica).body;
    let read = |name| std::fs::read_to_string(packaged(name)).unwrap();
    let alerts = read("prometheus/alerts.yaml");
    let both = read("grafana/ochre.json") + &alerts;
    let words = both.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    for name in words.filter(|it| it.starts_with("redis_") || it.starts_with("ochre_")) {
        assert!([' ', '{'].iter().any(|end| metrics.contains(&format!("\n{name}{end}"))), "{name}");
    }
    let rules = metrics.lines().filter_map(|line| line.strip_prefix("ochre_finding_level{"));
    let rules = Vec::from_iter(rules.filter_map(|rest| Some(rest.split_once('}')?.0)));
    assert!(rules.len() > 10 && rules.iter().all(|rule| alerts.contains(rule)), "{rules:?}");
}

#[test]
#[ignore = "needs promtool: cargo xtask ci peers"]
fn promtool_accepts_metrics_and_rules() {
    let rules = packaged("prometheus/alerts.yaml");
    assert!(
        Command::new("promtool").args(["check", "rules"]).arg(rules).status().unwrap().success()
    );
    let server = Server::ochre(&["--appendonly", "yes", "--metrics-prefixes", "yes"]);
    server.client().line(r#"SET "a\"\n\xff:1" 1"#);
    let port = open_port(&mut server.client(), "metrics-port");
    let file = server.dir().join("scrape");
    let with_prefix =
        || Some(get(port, "/metrics").body).filter(|it| it.contains("ochre_memory_bytes{"));
    std::fs::write(&file, wait_for("the walk has ended", with_prefix)).unwrap();
    let mut check = Command::new("promtool");
    let output = check
        .args(["check", "metrics"])
        .stdin(std::fs::File::open(file).unwrap())
        .output()
        .unwrap();
    // promtool dislikes a few of redis_exporter's names, which must stay as they are.
    let complaints = String::from_utf8_lossy(&output.stderr);
    let is_about_a_name = |line: &str| line.starts_with("redis_") && line.contains("should");
    assert!(complaints.lines().all(is_about_a_name), "{complaints}");
}
