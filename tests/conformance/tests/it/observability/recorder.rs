//! The history, the event list, and MEMORY PREFIXES.

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Server, Value};

use crate::replication::replica::ochre;
use crate::support::{debug_server, strings_of};

/// The sum of one column over the samples of one second.
fn recorded(client: &mut Client, column: &str) -> i64 {
    let reply = client.line("RECORDER SAMPLES 1 0");
    let Some([_, _, _, columns, _, samples]) = reply.items() else { panic!("{reply:?}") };
    let at = strings_of(columns).iter().position(|name| name == column).unwrap();
    let cell = |sample: &Value| sample.items().unwrap()[at].integer().unwrap();
    samples.items().unwrap().iter().map(cell).sum()
}

fn await_event(client: &mut Client, text: &str) -> String {
    wait_for(text, || Some(client.shown("RECORDER EVENTS 100")).filter(|it| it.contains(text)))
}

#[test]
fn samples_add_up_to_what_happened_even_over_a_reset() {
    simulate!();
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for total in [300, 600] {
        for _ in 0..300 {
            client.line("GET missing");
        }
        wait_until("a sample has them", || recorded(&mut client, "misses") >= total);
        assert_eq!(recorded(&mut client, "misses"), total);
        client.line("CONFIG RESETSTAT");
        let before = recorded(&mut client, "ms");
        wait_until("a later sample", || recorded(&mut client, "ms") > before);
    }
}

#[test]
fn events_and_the_log_say_who_changed_what_without_secrets() {
    simulate!();
    let server = Server::ochre(&[]);
    let mut admin = server.client();
    let mut eve = server.client();
    admin.line("ACL SETUSER eve on >hunter2 ~* +@all");
    for command in [
        "AUTH eve hunter2",
        "CLIENT SETNAME deploy",
        "CONFIG SET maxmemory 1gb",
        "CONFIG SET masterauth hunter2",
        "CONFIG SET hz nonsense",
        "MSET a 1 b 2",
        "FLUSHALL",
        "BGSAVE",
    ] {
        eve.line(command);
    }
    let events = await_event(&mut admin, r#""kind", "save""#);
    for text in
        ["CONFIG SET maxmemory 1gb", "ACL SETUSER eve (redacted)", "FLUSHALL removed 2 keys"]
    {
        assert!(events.contains(text), "{text} in {events}");
    }
    assert!(events.contains(r#""user", "eve""#) && events.contains(r#""name", "deploy""#));
    assert!(!events.contains("hunter2") && !events.contains("nonsense"), "{events}");

    eve.cmd(&["ACL", "DELUSER", "nobody\nBy user=admin"]);
    let log = server.log();
    let by_eve = Vec::from_iter(log.lines().filter_map(|line| {
        let (_, rest) = line.split_once(" * By user=eve addr=127.0.0.1:")?;
        Some(rest.split_once(" name=deploy: ")?.1)
    }));
    let wanted =
        ["CONFIG SET maxmemory 1gb", "CONFIG SET masterauth (redacted)", "FLUSHALL removed 2 keys"];
    assert_eq!(by_eve[..3], wanted, "{log}");
    assert!(
        by_eve[3].starts_with("ACL DELUSER nobody\\nBy user=admin") && !log.contains("hunter2"),
        "{log}"
    );

    admin.line("ACL SETUSER eve -@admin");
    assert!(eve.shown("RECORDER EVENTS 1").contains("NOPERM"));
}

#[test]
fn a_change_of_role_is_an_event() {
    simulate!();
    let primary = ochre(&[]);
    let replica = ochre(&[]);
    let mut client = replica.client();
    client.follow(primary.port());
    client.await_link();
    await_event(&mut client, r#""kind", "replication""#);
    await_event(&mut primary.client(), &replica.port().to_string());
}

#[test]
fn a_slow_command_becomes_a_finding() {
    simulate!();
    let server = debug_server(&[]);
    let mut client = server.client();
    client.line("DEBUG SLEEP 0.6");
    let finding = || Some(client.shown("RECORDER FINDINGS")).filter(|it| it.contains("DEBUG took"));
    assert!(wait_for("the finding", finding).contains("by user"));
    assert!(client.shown("RECORDER SLOW 10").contains(r#"["DEBUG", "SLEEP", "0.6"]"#));
}

#[test]
fn memory_is_shown_by_name_pattern() {
    let server = debug_server(&[]);
    let mut client = server.client();
    client.line("DEBUG POPULATE 3000 session 100");
    for id in 0..200 {
        client.line(&format!("HSET cart:{id}:items a 1"));
    }
    let groups = [r#""session:{id}""#, "3000", r#""cart:{id}:items""#, "3200"];
    wait_until("the walk has ended", || {
        let usage = client.shown("MEMORY PREFIXES");
        groups.iter().all(|text| usage.contains(text))
    });
}
