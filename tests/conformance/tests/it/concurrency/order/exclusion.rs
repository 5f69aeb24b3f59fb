//! Commands on the same keys exclude each other: R2.4, G1.

use ochre_testkit::Value;

use super::{beside, clients, pipeline, rounds, server};

/// Repeats a command while another client renames the only key, and checks each reply.
fn beside_renames(command: &str, is_right: impl Fn(&Value) -> bool) {
    let server = server("2", &[]);
    let [mut reader, renamer] = clients(&server);
    reader.line("SET a 1");
    let renames = ["RENAME a b", "RENAME b c", "RENAME c d", "RENAME d a"].repeat(250);
    beside([renamer], &renames, || {
        for _ in rounds(200) {
            for reply in pipeline(&mut reader, &[command; 200]) {
                assert!(is_right(&reply), "{command} replied {reply:?}");
            }
        }
    });
}

/// R2.4, G1: DBSIZE counts a key once while RENAME moves it between shards.
#[test]
fn dbsize_counts_a_renamed_key_once() {
    beside_renames("DBSIZE", |reply| *reply == Value::Integer(1));
}

/// R2.4, G1: RANDOMKEY finds the only key while RENAME moves it between shards.
#[test]
fn randomkey_finds_a_renamed_key() {
    beside_renames("RANDOMKEY", |reply| matches!(reply, Value::Bulk(_)));
}
