//! Targets that run on a whole server in this process: commands, scripts, queries and payloads.
//!
//! Each input begins with the same small data set. The server must answer every command. libFuzzer
//! notices a panic of any thread, a hang, and memory far beyond the budget.

use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use ochre_rdb::checksum::Crc64;
use ochre_server::{Allocator, Ochre};
use ochre_testkit::sample::{self, Choices, KEYS, Row};
use ochre_testkit::{Client, Value, line};

/// The budget of a command is measured by it.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The most commands of one input.
const COMMANDS_MAX: usize = 12;
/// The elements of each key.
const SIZE: usize = 3;

/// Commands with a hole (`_`) for a text in one of the server's small languages.
const QUERIES: [&str; 14] = [
    "FT.SEARCH idx _ DIALECT 1",
    "FT.SEARCH idx _ HIGHLIGHT PARAMS 2 v abcdefgh DIALECT 2",
    "FT.SEARCH jdx * RETURN 1 _ DIALECT 3",
    "FT.EXPLAIN idx _ DIALECT 2",
    "FT.AGGREGATE idx * LOAD * APPLY _ AS x SORTBY 1 @x",
    "FT.AGGREGATE idx * LOAD * FILTER _",
    "JSON.GET json INDENT '  ' _",
    "JSON.SET json _ '{\"a\":[1]}'",
    "JSON.DEL json _",
    "JSON.MERGE json $ _",
    "VSIM vectors ELE m1 FILTER _",
    "TS.MRANGE - + FILTER _",
    "ARGREP array - + RE _",
    "SORT list BY _ GET _",
];

struct Subject {
    _server: Ochre,
    client: Client,
    rows: Vec<Row>,
    /// Whether no write has succeeded since the data was created. Creating it costs far more than
    /// a typical input.
    is_fresh: bool,
}

/// The server, with fresh data.
fn subject() -> MutexGuard<'static, Subject> {
    static SUBJECT: LazyLock<Mutex<Subject>> = LazyLock::new(|| {
        let options = "--io-threads 1 --command-memory-limit 4mb --script-instruction-limit 200000";
        let server = Ochre::with(&Vec::from_iter(options.split(' '))).expect("a server");
        let mut client = Client::connect(server.port().expect("a port"));
        let rows = sample::rows(&mut client);
        Mutex::new(Subject { _server: server, client, rows, is_fresh: false })
    });
    let mut subject = SUBJECT.lock().unwrap_or_else(PoisonError::into_inner);
    if !subject.is_fresh {
        assert_eq!(subject.client.shown("FLUSHALL"), "OK");
        sample::fill(&mut subject.client, SIZE);
        subject.is_fresh = true;
    }
    subject
}

/// Runs commands of the rows that are `chosen`, until the choices are used up.
fn run(subject: &mut Subject, chosen: impl Fn(&Row) -> bool, mut choices: Choices<'_>) {
    let Subject { client, rows, is_fresh, .. } = subject;
    let rows = Vec::from_iter(rows.iter().filter(|row| chosen(row)));
    for _ in 0..COMMANDS_MAX {
        let row = rows[choices.below(rows.len())];
        let command = row.command(&mut choices);
        // Nothing blocks in a transaction.
        let reply = if row.flags.contains("blocking") {
            client.line("MULTI");
            client.cmd(&command);
            client.line("EXEC")
        } else {
            client.cmd(&command)
        };
        if row.flags.contains("write") && !matches!(reply, Value::Error(_)) {
            *is_fresh = false;
        }
        if choices.0.is_empty() {
            break;
        }
    }
}

/// Runs the input as a choice of commands of all families.
pub fn commands(data: &[u8]) {
    run(&mut subject(), |_| true, Choices(data));
}

/// Runs the input as a script.
pub fn scripts(data: &[u8]) {
    let Subject { client, is_fresh, .. } = &mut *subject();
    let reply = client.cmd(&[b"EVAL_RO", data, b"1", b"list", b"1", b"two"]);
    if line::show(&reply).contains("Write commands are not allowed") {
        client.cmd(&[b"EVAL", data, b"1", b"list", b"1", b"two"]);
        *is_fresh = false;
    }
    assert_eq!(client.shown("EVAL 'return #KEYS' 0"), "(int) 0");
}

/// Runs the input as a query, an expression or a path. Its first byte chooses the command.
pub fn queries(data: &[u8]) {
    let mut choices = Choices(data);
    let mut command = line::words(QUERIES[choices.below(QUERIES.len())]);
    for hole in command.iter_mut().filter(|word| *word == b"_") {
        *hole = choices.0.to_vec();
    }
    let mut subject = subject();
    // Only the writes among the queries answer with a status or a number.
    let reply = line::show(&subject.client.cmd(&command));
    if reply == "OK" || (reply.starts_with("(int)") && reply != "(int) 0") {
        subject.is_fresh = false;
    }
}

/// Restores a payload, and runs commands on the value. The input has a choice of the key, 32 bytes
/// of choices for the commands, and the payload without its checksum.
pub fn payloads(data: &[u8]) {
    let Some((choices, body)) = data.split_at_checked(33) else { return };
    let mut choices = Choices(choices);
    let key = KEYS[choices.below(KEYS.len())];
    let payload = [body, &Crc64::of(body).to_le_bytes()].concat();
    let subject = &mut subject();
    let reply = subject.client.cmd(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"]);
    if !matches!(reply, Value::Error(_)) {
        subject.is_fresh = false;
        run(subject, |row| row.key().is_none_or(|own| own == key), choices);
        subject.client.cmd(&["DUMP", key]);
    }
}
