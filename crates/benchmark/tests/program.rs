//! Tests of the `ochre-benchmark` program against a real server.
#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

use std::process::{Command, Output};

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Server, free_port};

fn command(server: &Server, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ochre-benchmark"));
    command.args(["-p", &server.port().to_string(), "-a", "sesame"]).args(line.split(' '));
    command
}

fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn run(server: &Server, line: &str) -> String {
    succeeded(&command(server, line).output().unwrap())
}

#[test]
fn the_requested_number_of_requests_is_sent() {
    let server = Server::ochre(&[]);
    assert_eq!(run(&server, "-n 20 -c 3 --csv").lines().count(), 25);
    let mut client = server.client();
    client.line("FLUSHALL");
    run(&server, "-n 1003 -P 7 --threads 3 -r 50 --sequential -q incr n__rand_int__");
    assert_eq!(
        (client.integer("DBSIZE"), client.shown("MGET n000000000002 n000000000003")),
        (50, "[\"21\", \"20\"]".into())
    );
    let report = run(&server, "-n 12 -k 0 -3 -d 5 -- append a __data__ ; 3 incr b");
    assert!(report.contains("12 requests completed") && report.contains("100.000% <="), "{report}");
    assert_eq!((client.integer("STRLEN a"), client.shown("GET b")), (15, "\"9\"".into()));
    let failed = command(&server, "lpop a").output().unwrap();
    let errors = String::from_utf8_lossy(&failed.stderr);
    assert!(!failed.status.success() && errors.contains("\nError from server: WRONGTYPE"));
}

#[test]
fn a_development_build_says_so_in_its_log_in_info_and_to_the_benchmark() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let warning = client.info("server", "ochre_build_warning");
    assert_eq!(client.info("server", "ochre_build"), "development");
    assert!(warning.contains("development build") && warning.contains("cargo build --release"));
    assert!(server.log().lines().take(3).any(|line| line.ends_with(&warning)), "{}", server.log());

    let output = command(&server, "-n 1 -c 1 -t ping --csv").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains(&warning), "{output:?}");
    assert!(!succeeded(&output).contains("development"));

    // Without the right to INFO there is no warning of the server, and no error either.
    client.line("ACL SETUSER default -info");
    run(&server, "-n 1 -c 1 -t ping -q");
}

/// One client is stalled for 2 of 3 seconds. From their actual starts, all requests but one would be quick.
#[test]
fn with_a_rate_latency_counts_from_the_planned_start() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("CLIENT PAUSE 600000 WRITE");
    let child = command(&server, "-c 1 -n 300 --rps 100 --csv -t set")
        .stdout(std::process::Stdio::piped())
        .spawn();
    wait_until("the first request waits", || {
        client.shown("INFO clients").contains("blocked_clients:1")
    });
    std::thread::sleep(std::time::Duration::from_secs(2));
    client.line("CLIENT UNPAUSE");
    let report = succeeded(&child.unwrap().wait_with_output().unwrap());
    let fields = Vec::<f64>::from_iter(report.split('"').filter_map(|field| field.parse().ok()));
    assert!(fields[0] <= 101.0 && fields[3] > 400.0, "{report}");
}

#[test]
fn each_node_of_a_cluster_gets_its_own_keys() {
    let nodes = ["0 99", "100 16383"].map(|slots| {
        let bus = free_port().to_string();
        let node = Server::ochre(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
        node.client().line(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
        (node, bus)
    });
    nodes[0].0.client().line(&format!(
        "CLUSTER MEET 127.0.0.1 {} {}",
        nodes[1].0.port(),
        nodes[1].1
    ));
    for (node, _) in &nodes {
        wait_until("the cluster is up", || {
            node.client().shown("CLUSTER INFO").contains("cluster_state:ok")
        });
    }
    run(&nodes[0].0, "--cluster -n 200 -c 4 -r 1000 -q");
    assert!(nodes.iter().all(|(node, _)| node.client().integer("DBSIZE") > 0));
}
