//! The differences that `--compare` could overlook, and the commands that `--switch-check` prints.

use std::process::Command;

use ochre_testkit::{Program, Server, line};

use crate::{Ran, address, cli};

/// Runs one line on each of two servers, and compares them.
fn compare(servers: &[Server; 2], lines: [&str; 2]) -> Ran {
    for (server, line) in servers.iter().zip(lines) {
        assert_eq!(server.client().line(line).error(), None, "{line}");
    }
    cli(&servers[0], &format!("--compare {}", address(&servers[1])))
}

fn two() -> [Server; 2] {
    [Server::ochre(&[]), Server::ochre(&[])]
}

const VECTORS: &str = r#"EVAL "for n = 1, 1100 do for _, key in ipairs(KEYS) do
    redis.call('VADD', key, 'VALUES', 2, n / 7, n % 9, 'e' .. n, 'EF', 4) end end" 4 same name vector attribute"#;

#[test]
fn a_cent_is_a_difference() {
    let lines = ["JSON.SET price $ [1234567.89]", "JSON.SET price $ [1234567.91]"];
    compare(&two(), lines).ends(1, &["1 differ"]);
}

#[test]
fn vector_sets_are_compared_by_their_elements() {
    let servers = two();
    for server in &servers {
        assert_eq!(server.client().line(VECTORS).error(), None);
    }
    // This element is on the last page.
    for line in ["VREM name e999", "VADD vector VALUES 2 1 5 e999", "VSETATTR attribute e999 {}"] {
        servers[1].client().line(line);
    }
    compare(&servers, ["PING"; 2]).ends(1, &["1 keys are equal, 3 differ"]);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn vector_sets_equal_those_of_redis() {
    for peer in [Program::Redis("redis88"), Program::Redis8] {
        let servers = [Server::ochre(&[]), Server::start(&peer, &[])];
        compare(&servers, [VECTORS; 2]).ends(0, &["4 keys are equal"]);
    }
}

#[test]
fn a_key_that_was_not_compared_has_an_exit_code_of_its_own() {
    let lines = ["BF.ADD seen a", "BF.ADD seen b"];
    compare(&two(), lines).ends(2, &["0 differ", "1 cannot be compared"]);
}

#[test]
fn a_shell_expands_nothing_in_the_definition_of_an_index() {
    for name in ["$(echo a)", "it's `echo a` $0"] {
        let server = Server::ochre(&[]);
        server.client().cmd(&["FT.CREATE", name, "ON", "JSON", "SCHEMA", "$.a", "AS", "a", "TAG"]);
        let ran = cli(&server, &format!("--switch-check {}", address(&server)));
        let printed = ran.output.lines().find_map(|it| it.split_once("shows it: ")).unwrap().1;
        assert_eq!(line::words(printed)[1], name.as_bytes());

        let shell = Command::new("sh").args(["-c", &format!("printf '%s ' {printed}")]).output();
        let words = String::from_utf8(shell.unwrap().stdout).unwrap();
        assert!(words.contains("echo a") && words.contains(" $.a "), "{words}");
    }
}
