//! SIGKILL at random moments: R4, I8. Clients write continuously and record acknowledgements. The
//! server is killed, restarted and checked. All rounds share one directory, so each crash hits a
//! recovered server.
//!
//! Data written to the kernel survives a killed process, and no reply goes out before that,
//! whatever `appendfsync` says; so nothing that was acknowledged may be missing in any of the
//! modes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ochre_base::cases;
use ochre_base::rng::Rng;
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, Program, Server, TempDir, Value};

use crate::{PrintSeed, seed};

/// Number of writing clients.
const WRITERS: usize = 3;
/// Default rounds per mode; `OCHRE_ROUNDS` overrides it.
const ROUNDS: u64 = 50;
/// A server is killed at most this many milliseconds after its clients began.
const LIFE_MS: u64 = 120;
/// Bytes of a value that makes the files grow, so that rewrites and snapshots take some time.
const FILLER: usize = 2000;

/// The background activity during the kill.
#[derive(Clone, Copy)]
enum Meanwhile {
    Nothing,
    /// The append-only file is rewritten.
    Rewrite,
    /// A snapshot is taken.
    Save,
}

/// Starts a server on `dir` and waits until it has loaded.
fn start(dir: &TempDir, fsync: &str) -> Server {
    let options = ["--appendonly", "yes", "--appendfsync", fsync, "--io-threads", "2"];
    dir.server(&options)
}

/// Writes acknowledged during an endless script are in the AOF, including those of the script's own
/// iteration.
#[test]
fn data_survives_sigkill_beside_a_script_that_does_not_end() {
    let dir = TempDir::new("beside-a-script");
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--io-threads", "1"];
    let busy = ["--busy-reply-threshold", "50", "--enable-debug-command", "yes"];
    let mut server = dir.run(&Program::Ochre, &[&options[..], &busy].concat());
    let [mut sleeper, mut writer, mut runner] = [(); 3].map(|()| server.client());
    for client in [&mut writer, &mut runner] {
        client.cmd(&["PING"]);
    }
    // Both commands arrive, in this order, while the event loop sleeps.
    sleeper.send(&["DEBUG", "SLEEP", "0.3"]);
    sleep(Duration::from_millis(100));
    writer.send(&["SET", "k", "v"]);
    sleep(Duration::from_millis(20));
    runner.send(&["EVAL", "while true do end", "0"]);
    assert_eq!(writer.reply(), Value::Status(b"OK".to_vec()));
    server.kill();
    let server = dir.run(&Program::Ochre, &options);
    assert_eq!(server.client().cmd(&["GET", "k"]), Value::Bulk(b"v".to_vec()));
}

/// One writer's progress.
#[derive(Default)]
struct Writer {
    /// The counter's last acknowledged value and last requested value.
    acknowledged: AtomicU64,
    asked: AtomicU64,
}

/// Increments counters together in transactions until the server dies.
fn write(writer: &Writer, port: u16, number: usize, seed: u64) {
    let Ok(mut client) = Client::try_connect(port) else { return };
    let mut rng = Rng::new(seed);
    let filler = "f".repeat(FILLER);
    let one = format!("count:{number}");
    let other = format!("twin:{number}");
    loop {
        let key = format!("filler:{number}:{}", rng.below(200));
        writer.asked.fetch_add(1, Ordering::SeqCst);
        let all = [
            vec!["MULTI"],
            vec!["INCR", &one],
            vec!["SET", &key, &filler],
            vec!["INCR", &other],
            vec!["EXEC"],
        ];
        if all.iter().any(|command| client.try_send(command).is_err()) {
            return;
        }
        let replies: Result<Vec<Value>, _> = all.iter().map(|_| client.try_reply()).collect();
        let Ok(replies) = replies else { return };
        let Some(Value::Array(done)) = replies.last() else {
            panic!("a transaction was refused: {replies:?}");
        };
        let Some(Value::Integer(count)) = done.first() else {
            panic!("a counter was refused: {replies:?}");
        };
        writer.acknowledged.store(*count as u64, Ordering::SeqCst);
    }
}

fn rounds(name: &str, fsync: &str, meanwhile: Meanwhile) {
    let seed = seed();
    let _seed = PrintSeed(seed);
    let mut rng = Rng::new(seed);
    let dir = TempDir::new(name);
    let writers: Vec<Writer> = (0..WRITERS).map(|_| Writer::default()).collect();
    let asked = std::env::var("OCHRE_ROUNDS").ok().and_then(|text| text.parse().ok());
    for round in 0..asked.unwrap_or(cases::count(ROUNDS)) {
        let mut server = start(&dir, fsync);
        check(&mut server.client(), &writers, &format!("{name}, round {round}"));
        let port = server.port();
        let stop = AtomicBool::new(false);
        let life = Duration::from_micros(rng.below(LIFE_MS * 1000));
        let seeds: Vec<u64> = (0..WRITERS).map(|_| rng.below(u64::MAX)).collect();
        std::thread::scope(|scope| {
            for (number, writer) in writers.iter().enumerate() {
                let seed = seeds[number];
                scope.spawn(move || write(writer, port, number, seed));
            }
            let stop = &stop;
            scope.spawn(move || disturb(port, meanwhile, stop));
            sleep(life);
            server.kill();
            stop.store(true, Ordering::SeqCst);
        });
    }
    let server = start(&dir, fsync);
    check(&mut server.client(), &writers, &format!("{name}, at the end"));
    let written: u64 = writers.iter().map(|w| w.acknowledged.load(Ordering::SeqCst)).sum();
    assert!(written > 0, "nothing was written, so nothing was tested");
}

/// Repeatedly triggers the background activity `meanwhile`.
fn disturb(port: u16, meanwhile: Meanwhile, stop: &AtomicBool) {
    let command = match meanwhile {
        Meanwhile::Nothing => return,
        Meanwhile::Rewrite => "BGREWRITEAOF",
        Meanwhile::Save => "BGSAVE",
    };
    let Ok(mut client) = Client::try_connect(port) else { return };
    // An error for a save or rewrite already in progress is harmless.
    while !stop.load(Ordering::SeqCst) && client.try_cmd(&[command]).is_ok() {
        sleep(Duration::from_millis(3));
    }
}

/// Checks for lost acknowledged writes, unrequested writes and partial transactions.
fn check(client: &mut Client, writers: &[Writer], what: &str) {
    for (number, writer) in writers.iter().enumerate() {
        let mut count = |name: &str| {
            let reply = client.cmd(&["GET", &format!("{name}:{number}")]);
            assert_eq!(reply.error(), None, "{what}");
            let text = reply.bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
            text.map_or(0, |text| text.parse::<u64>().unwrap())
        };
        let one = count("count");
        let other = count("twin");
        assert_eq!(one, other, "{what}: half of a transaction");
        let acknowledged = writer.acknowledged.load(Ordering::SeqCst);
        let asked = writer.asked.load(Ordering::SeqCst);
        assert!(one >= acknowledged, "{what}: {acknowledged} was acknowledged, {one} is there");
        assert!(one <= asked, "{what}: {asked} were asked for, {one} are there");
    }
}

#[test]
fn data_survives_sigkill_under_always() {
    rounds("crash-always", "always", Meanwhile::Nothing);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_survives_sigkill_under_everysec() {
    rounds("crash-everysec", "everysec", Meanwhile::Nothing);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_survives_sigkill_while_the_file_is_rewritten() {
    rounds("crash-rewrite", "always", Meanwhile::Rewrite);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn data_survives_sigkill_while_a_snapshot_is_taken() {
    rounds("crash-save", "everysec", Meanwhile::Save);
}
