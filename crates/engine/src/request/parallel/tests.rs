//! Which commands a window takes. Whole streams are tested in `server/persist/aof/replay` and in
//! `conformance/replication/parallel`.

use ochre_resp::push_command;

use super::window::Scanner;
use crate::commands::table;

/// The windows of a stream. Each has a letter for each record, which names the record's set.
fn windows(stream: &str) -> Vec<String> {
    let mut input = Vec::new();
    for line in stream.split("; ") {
        push_command(&mut input, &Vec::from_iter(line.split(' ')));
    }

    let mut scanner = Scanner::new(table::standard(), 16, false);
    let mut found = Vec::new();
    while let Some(window) = scanner.next_window(&mut input, 1) {
        let sets = Vec::from_iter(window.records().map(|(_, set)| set));
        let letter = |set| char::from(b'a' + sets.iter().position(|it| it == set).unwrap() as u8);
        found.push(sets.iter().map(letter).collect());
    }
    found
}

#[test]
fn records_that_share_a_key_are_in_one_set() {
    assert_eq!(windows("SET a 1; SET b 1; SELECT 3; DEL a"), ["aba"]);
    assert_eq!(windows("SET a 1; SET b 1; SET c 1; SET d 1; MSET a 1 b 1; DEL c b"), ["aaadaa"]);
    assert_eq!(windows("INCR a; INCR b; INCR c; MULTI; DEL a; PUBLISH x y; DEL c; EXEC"), ["abaa"]);
}

#[test]
fn a_command_that_needs_more_than_its_keys_ends_a_window() {
    for line in [
        "LMPOP x a LEFT",
        "BLPOP a 0",
        "RENAME a b",
        "FLUSHALL",
        "SWAPDB 0 1",
        "EVAL return(1) 1 a",
        "SORT a BY k* STORE a",
        "FUNCTION LOAD x",
        "PUBLISH a b",
        "REPLCONF GETACK *",
        "NOSUCH a",
        "SET",
        "EXEC",
        "SELECT 16",
        "MULTI; EXEC",
        "MULTI; DEL a; FLUSHDB; DEL b; EXEC",
        "MULTI; DEL a; SELECT 1; DEL b; EXEC",
    ] {
        assert_eq!(windows(&format!("DEL a; DEL b; {line}; DEL c")), ["ab", "a"], "{line}");
    }
}

#[test]
fn a_window_ends_before_an_incomplete_record() {
    assert_eq!(windows("DEL a; MULTI; DEL b"), ["a"]);
    assert_eq!(windows("DEL a; SELECT 1"), ["a"]);
}
