//! The server within a container's limits. `packaging/check` tests the image itself.

use std::process::Command;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Program, Server, TempDir};

/// A limit of 256 MB. Only the soft one is set, so that a test can raise it.
const LIMITED: &[&str] = &["prlimit", "--rss=268435456:"];

#[test]
fn a_maxmemory_that_does_not_fit_is_logged() {
    const WARNING: &str = "no room for large commands";
    let server = Server::ochre(&["--maxmemory", "10mb"]);
    assert!(!server.log().contains(WARNING));
    server.client().line("CONFIG SET maxmemory 1000000gb");
    assert!(server.log().contains(WARNING));
    assert!(Server::ochre(&["--maxmemory", "1000000gb"]).log().contains(WARNING));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn the_log_and_the_doctor_name_a_limit_without_maxmemory() {
    const WORDS: &str = "but maxmemory is not set";
    let server = Server::start_behind(LIMITED, &Program::Ochre, &[]);
    let mut client = server.client();
    assert!(server.log().contains(WORDS));
    assert!(client.shown("RECORDER FINDINGS").contains(WORDS));

    assert_eq!(client.shown("CONFIG SET maxmemory 50%"), "OK");
    assert!(!client.shown("RECORDER FINDINGS").contains(WORDS));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_percentage_of_maxmemory_follows_the_limit_and_survives_a_rewrite() {
    let dir = TempDir::new("percentage");
    let file = dir.join("ochre.conf");
    std::fs::write(&file, "maxmemory 75%\n").unwrap();
    let server = dir.run_behind(LIMITED, &Program::Ochre, &[file.to_str().unwrap()]);
    let mut client = server.client();
    assert_eq!(client.shown("CONFIG GET maxmemory"), r#"["maxmemory", "201326592"]"#);
    assert!(!server.log().contains("maxmemory is not set"));

    let pid = format!("--pid={}", server.pid());
    assert!(Command::new("prlimit").args([&pid, "--rss=536870912:"]).status().unwrap().success());
    wait_until("maxmemory follows", || client.info("memory", "maxmemory") == "402653184");
    assert_eq!(client.shown("CONFIG GET maxmemory"), r#"["maxmemory", "402653184"]"#);

    assert_eq!(client.shown("CONFIG REWRITE"), "OK");
    assert!(std::fs::read_to_string(&file).unwrap().starts_with("maxmemory 75%\n"));
}

/// The simulation has no container, wherever the test runs.
#[test]
fn a_percentage_of_maxmemory_needs_a_limit() {
    simulate!();
    const WORDS: &str = "a percentage needs a memory limit of the container";
    let server = Server::ochre(&[]);
    assert!(server.client().shown("CONFIG SET maxmemory 75%").contains(WORDS));
    assert!(server.client().shown("CONFIG SET maxmemory 0%").contains("between 1 and 100"));
}

#[test]
fn the_initial_configuration_is_used_once() {
    let dir = TempDir::new("initial");
    let template = dir.join("template");
    let file = dir.join("ochre.conf");
    let variable = format!("OCHRE_INITIAL_CONFIG={}", template.display());
    for hz in [21, 22] {
        std::fs::write(&template, format!("hz {hz}\n")).unwrap();
        let prefix = ["env", "OCHRE_PROTECTED_MODE=no", &variable];
        let server = dir.run_behind(&prefix, &Program::Ochre, &[file.to_str().unwrap()]);
        assert_eq!(server.client().shown("CONFIG GET hz"), r#"["hz", "21"]"#);
        assert_eq!(
            server.client().shown("CONFIG GET protected-mode"),
            r#"["protected-mode", "no"]"#
        );
    }
}

/// R9.6
#[test]
fn a_volume_can_keep_only_what_the_node_has_learned() {
    let dir = TempDir::new("state");
    let file = dir.join("ochre.conf");
    std::fs::write(&file, "maxmemory 99mb\nreplicaof 127.0.0.1 1\nuser old on nopass\n").unwrap();

    let prefix = ["env", "OCHRE_KEEP_ONLY_STATE=yes"];
    let server = dir.run_behind(&prefix, &Program::Ochre, &[file.to_str().unwrap()]);
    assert_eq!(server.client().shown("CONFIG GET maxmemory"), r#"["maxmemory", "0"]"#);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "replicaof 127.0.0.1 1\n");
}
