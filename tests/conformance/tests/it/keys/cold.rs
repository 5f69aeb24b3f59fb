//! With `maxdisk`, values move to a disk, and no client can tell: R3.8.
//!
//! `cold_types` has the other types than strings, and `cold_overwrite` the reuse of the file. `persistence/cold_*` has
//! the tests of a disk that fails or hangs, and `process/cold_*` those of a full container.

use std::ops::Range;
use std::path::PathBuf;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, Value};

use crate::observability::findings;
use crate::persistence::undo;
use crate::support::{await_blocked, reply_text};

/// The values of `repl-diskless-load`.
pub(crate) const DISKLESS_LOADS: [&str; 4] =
    ["disabled", "on-empty-db", "swapdb", "flush-before-load"];

/// The commands that read no value of the key `k`. `s` is a hot set.
pub(crate) const WITHOUT_THE_DISK: &str = "TYPE k;EXISTS k;TTL k;EXPIRE k 100;PEXPIRETIME k;PERSIST k;TOUCH k;WATCH k;\
    UNWATCH;DEL k;UNLINK k;SCAN 0 TYPE string;KEYS *;RANDOMKEY;DBSIZE;MEMORY USAGE k;OBJECT IDLETIME k;MSET k 1;\
    MSETNX k 1;SETEX k 9 v;SET k v KEEPTTL;SETNX k v;SUNIONSTORE k s;ZUNIONSTORE k 1 s;SORT s STORE k;RENAME s k;\
    SWAPDB 0 1;FLUSHDB";

/// A server with a file of cold values. That is under `target`, because the system's temporary directory may be memory.
pub(crate) struct Cold {
    pub(crate) server: Server,
    pub(crate) client: Client,
    dir: TempDir,
}

pub(crate) fn cold_dir() -> TempDir {
    TempDir::under(env!("CARGO_TARGET_TMPDIR").as_ref(), "cold")
}

/// The options for a server with its file in `dir`, and then `more`, which are separated by spaces.
pub(crate) fn options<'a>(dir: &'a TempDir, more: &'a str) -> Vec<&'a str> {
    let own = ["--enable-debug-command", "yes", "--cold-dir", dir.path().to_str().unwrap()];
    own.into_iter().chain(more.split_whitespace()).collect()
}

impl Cold {
    pub(crate) fn start(more: &str) -> Self {
        let dir = cold_dir();
        let server = Server::ochre(&options(&dir, more));
        Self { client: server.client(), server, dir }
    }

    /// A server that spills each value after each command.
    pub(super) fn always() -> Self {
        let mut cold = Self::start("--maxmemory 1gb --maxdisk 16mb");
        cold.client.ok("DEBUG COLD ALWAYS");
        cold
    }

    fn files(&self) -> Vec<PathBuf> {
        files(&self.dir)
    }
}

fn files(dir: &TempDir) -> Vec<PathBuf> {
    std::fs::read_dir(dir.path()).unwrap().map(|it| it.unwrap().path()).collect()
}

/// A number of `INFO cold`, without the start of its name.
pub(crate) fn figure(client: &mut Client, name: &str) -> u64 {
    client.info("cold", &format!("cold_{name}")).parse().unwrap()
}

/// The value of key number `n`.
pub(crate) fn value(n: usize, bytes: usize) -> String {
    let mut text = format!("{n},").repeat(bytes / 2 + 1);
    text.truncate(bytes);
    text
}

/// Runs one command for each number, in pipelines, and shows each reply to `check`.
pub(crate) fn pipeline(
    client: &mut Client,
    numbers: Range<usize>,
    command: impl Fn(usize) -> Vec<String>,
    mut check: impl FnMut(usize, Value),
) {
    for part in Vec::from_iter(numbers).chunks(50) {
        let mut request = Vec::new();
        part.iter().for_each(|n| ochre_testkit::push_command(&mut request, &command(*n)));
        client.send_raw(&request);
        part.iter().for_each(|n| check(*n, client.reply()));
    }
}

fn set(n: usize, bytes: usize) -> Vec<String> {
    vec!["SET".into(), format!("key{n}"), value(n, bytes)]
}

/// Stores the keys with these numbers.
pub(crate) fn fill(client: &mut Client, numbers: Range<usize>, bytes: usize) {
    let is_ok = |n, reply: Value| {
        assert!(reply.error().is_none(), "key{n}: {}", ochre_testkit::line::show(&reply));
    };
    pipeline(client, numbers, |n| set(n, bytes), is_ok);
}

/// Checks the keys that [`fill`] has stored.
pub(crate) fn assert_filled(client: &mut Client, numbers: Range<usize>, bytes: usize) {
    let is_right = |n, reply: Value| {
        assert!(
            reply.bytes() == Some(value(n, bytes).as_bytes()),
            "key{n}: {:.80}",
            ochre_testkit::line::show(&reply)
        );
    };
    pipeline(client, numbers, |n| vec!["GET".into(), format!("key{n}")], is_right);
}

/// Stores keys until one is refused. Returns their number, and the error.
pub(crate) fn fill_until_refused(client: &mut Client, bytes: usize) -> (usize, String) {
    let mut refusal = None;
    for start in (0..).step_by(50) {
        pipeline(
            client,
            start..start + 50,
            |n| set(n, bytes),
            |n, reply| {
                let text = reply.error().map(|it| (n, String::from_utf8_lossy(it).into_owned()));
                refusal = refusal.take().or(text);
            },
        );
        if refusal.is_some() {
            break;
        }
    }
    refusal.unwrap()
}

pub(crate) fn is_cold(client: &mut Client, key: &str) -> bool {
    reply_text(client, &["DEBUG", "OBJECT", key]).ends_with(" cold:1")
}

/// Stores values of `bytes` until compaction has moved more than `amount`. Every second one is overwritten, so each
/// new region stays half full, and an emptier one is compacted first. The server must spill always.
pub(crate) fn compact(client: &mut Client, bytes: usize, amount: u64) {
    let set = |n: usize| {
        let key = if n.is_multiple_of(2) { "overwritten".into() } else { format!("kept{n}") };
        vec!["SET".into(), key, value(n, bytes)]
    };
    let mut next = 0;
    wait_until("compaction has moved enough", || {
        pipeline(client, next..next + 20, set, |_, reply| assert_eq!(reply.error(), None));
        next += 20;
        figure(client, "compacted_bytes") > amount
    });
}

pub(crate) fn assert_nothing_is_left(client: &mut Client) {
    wait_until("all records are free", || figure(client, "live_bytes") == 0);
    assert_eq!((figure(client, "keys"), client.integer("DEBUG COLD CHECK")), (0, 0));
}

#[test]
fn a_store_holds_many_times_its_memory_and_a_scan_of_all_keys_writes_nothing() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 6mb --maxdisk 64mb --io-threads 2");
    fill(client, 0..4000, 10_000);
    assert!(figure(client, "keys") > 3400);
    let used: u64 = client.info("memory", "used_memory").parse().unwrap();
    assert!(used < 10 << 20, "{used}");

    let spilled = figure(client, "spilled_bytes");
    assert_filled(client, 0..1000, 10_000);
    assert!(figure(client, "spilled_bytes") < spilled + (1 << 20));
    assert_filled(client, 1000..4000, 10_000);
    assert_eq!((figure(client, "read_errors"), client.stat("evicted_keys")), (0, 0));
    assert!(figure(client, "reads_in_place") < 40);
    assert_eq!(client.info("default", "cold_status"), "ok");
    wait_until("the doctor knows that full memory is no problem", || {
        !findings(client).contains("memory")
    });

    client.ok("FLUSHALL ASYNC");
    assert_nothing_is_left(client);
}

#[test]
fn values_that_are_used_again_become_hot() {
    let Cold { client, .. } =
        &mut Cold::start("--maxmemory 6mb --maxdisk 64mb --maxmemory-policy allkeys-lfu");
    fill(client, 0..2000, 10_000);
    // Memory holds four such sets, so the later ones must displace values that were in much use.
    for start in (0..600).step_by(100) {
        wait_until("the new hot set is in memory", || {
            let reads = figure(client, "reads");
            let length = |n| vec!["STRLEN".into(), format!("key{n}")];
            let is_right = |_, reply| assert_eq!(reply, Value::Integer(10_000));
            pipeline(client, start..start + 100, length, is_right);
            figure(client, "reads") < reads + 5
        });
    }
    assert_filled(client, 500..600, 10_000);
}

#[test]
fn commands_on_keys_read_no_value() {
    let Cold { client, .. } = &mut Cold::always();
    for line in WITHOUT_THE_DISK.split(';') {
        for before in ["DEBUG COLD NORMAL", "DEL s", "SADD s 1", "DEBUG COLD ALWAYS"] {
            client.line(before);
        }
        client.ok("SET k some-text");
        assert_eq!(client.line(line).error(), None, "{line}");
        assert_eq!((figure(client, "reads"), client.integer("DEBUG COLD CHECK")), (0, 0), "{line}");
    }
    client.ok("FLUSHALL");
    assert_nothing_is_left(client);
}

#[test]
fn clients_wait_for_their_values_and_only_undeclared_keys_are_read_in_place() {
    let Cold { client, .. } = &mut Cold::always();
    client.ok("MSET a 1 b 2 w_x 2 w_y 1");
    client.line("RPUSH list x y");
    let mut run = |lines: &str, expected: &str, in_place: u64| {
        let before = figure(client, "reads_in_place");
        let last = lines.split(';').map(|line| client.shown(line)).last().unwrap();
        assert_eq!(
            (&*last, figure(client, "reads_in_place") - before),
            (expected, in_place),
            "{lines}"
        );
    };

    run("MGET a b a", r#"["1", "2", "1"]"#, 0);
    run("SET a 3 IFEQ 1", "OK", 0);
    run("MULTI;INCR a;SELECT 1;GET a;SELECT 0;GET b;EXEC", r#"[(int) 4, OK, (nil), OK, "2"]"#, 0);
    run(r#"EVAL "return redis.call('GET', KEYS[1])" 1 a"#, r#""4""#, 0);
    run(r#"EVAL "return redis.call('GET', 'b')" 0"#, r#""2""#, 1);
    run("SORT list BY w_*", r#"["y", "x"]"#, 2);
}

#[test]
fn a_blocked_client_meets_a_cold_destination() {
    let Cold { server, client, .. } = &mut Cold::always();
    let mut blocked = server.client();
    blocked.send(&["BLMOVE", "from", "to", "LEFT", "LEFT", "0"]);
    await_blocked(client, 1);
    client.ok("SET to text");
    client.line("RPUSH from element");
    assert!(blocked.reply().error().unwrap().starts_with(b"WRONGTYPE"));
    assert_eq!((client.integer("LLEN from"), is_cold(client, "to")), (1, true));
}

#[test]
fn a_blocked_stream_reader_meets_a_cold_string() {
    let Cold { server, client, .. } = &mut Cold::always();
    client.ok("XGROUP CREATE stream group $ MKSTREAM");
    let mut blocked = server.client();
    blocked.send(&["XREADGROUP", "GROUP", "group", "me", "BLOCK", "0", "STREAMS", "stream", ">"]);
    await_blocked(client, 1);
    client.ok("SET stream text");
    assert!(blocked.reply().error().unwrap().starts_with(b"WRONGTYPE"));
}

#[test]
fn a_spill_is_no_change_for_a_watch_and_a_blessed_key_stays_in_memory() {
    let Cold { server, client, .. } = &mut Cold::start("--maxmemory 6mb --maxdisk 64mb");
    fill(client, 0..2, 10_000);
    client.line("BLESS SET key1 NO-EVICT");
    client.ok("WATCH key0");
    let (other, mut next) = (&mut server.client(), 2);
    wait_until("the watched key is cold", || {
        fill(other, next..next + 100, 10_000);
        next += 100;
        is_cold(other, "key0")
    });

    client.ok("MULTI");
    client.line("STRLEN key0");
    assert_eq!(client.shown("EXEC"), "[(int) 10000]");
    assert!(!is_cold(client, "key1"));
}

#[test]
fn overwrites_and_short_ttls_of_many_times_the_file_find_room() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 1gb --maxdisk 2mb");
    client.ok("DEBUG COLD ALWAYS");
    let mut rng = ochre_base::rng::Rng::new(1);
    fill(client, 0..300, 4000);
    let mut round = 0;
    wait_until("three times the file has been written, and some of it again", || {
        round += 1;
        let start = rng.below(290) as usize;
        fill(client, start..start + 10, 4000);
        for n in 0..10 {
            client.cmd(&["SET", &format!("brief{round}:{n}"), &value(n, 4000), "PX", "1"]);
        }
        figure(client, "spilled_bytes") > 6 << 20 && figure(client, "compacted_bytes") > 0
    });

    assert_filled(client, 0..300, 4000);
    wait_until("the brief keys have gone", || client.integer("DBSIZE") == 300);
    assert_eq!((client.integer("DEBUG COLD CHECK"), figure(client, "read_errors")), (0, 0));
}

#[test]
fn a_full_file_refuses_writes_until_maxdisk_grows() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 6mb --maxdisk 8mb");
    let (count, error) = fill_until_refused(client, 4000);
    assert!(error.starts_with("OOM ") && error.ends_with("raise 'maxdisk'."), "{error}");
    assert!(figure(client, "live_bytes") > 5 << 20);
    assert_eq!(client.info("cold", "cold_status"), "full");

    client.ok("CONFIG SET maxdisk 32mb");
    fill(client, count..2 * count, 4000);
    assert_filled(client, 0..2 * count, 4000);
}

#[test]
fn maxdisk_grows_beside_a_writer_and_a_reader() {
    let Cold { server, client, .. } = &mut Cold::start("--maxmemory 6mb --maxdisk 8mb");
    let [mut writer, mut reader] = [(); 2].map(|()| server.client());
    fill(client, 0..1000, 4000);
    for step in 0..12 {
        let start = 250 * step;
        std::thread::scope(|scope| {
            scope.spawn(|| fill(&mut writer, start + 1000..start + 1250, 4000));
            scope.spawn(|| assert_filled(&mut reader, start..start + 250, 4000));
            wait_until("the writer has begun", || client.integer("DBSIZE") > start as i64 + 1000);
            client.ok(&format!("CONFIG SET maxdisk {}mb", 10 + 2 * step));
        });
    }

    assert!(figure(client, "live_bytes") > 8 << 20);
    assert_filled(client, 0..4000, 4000);
    assert_eq!(client.integer("DEBUG COLD CHECK"), 0);
}

#[test]
fn a_cache_evicts_only_what_the_full_file_cannot_take() {
    let Cold { client, .. } =
        &mut Cold::start("--maxmemory 6mb --maxdisk 16mb --maxmemory-policy allkeys-lru");
    fill(client, 0..1000, 10_000);
    assert_eq!(client.stat("evicted_keys"), 0);
    for end in (2000..3000).step_by(250) {
        fill(client, end - 1000..end, 10_000);
        assert!(client.integer("DBSIZE") > 1300);
    }
    assert!(client.stat("evicted_keys") > 0);
}

#[test]
fn keys_leave_a_tenth_of_the_memory_to_hot_values() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 4mb --maxdisk 64mb");
    let (count, error) = fill_until_refused(client, 200);
    assert!(error.starts_with("OOM ") && error.ends_with("raise 'maxmemory'."), "{error}");
    let hot = client.integer("DBSIZE") as u64 - figure(client, "keys");
    assert!((300_000..500_000).contains(&(200 * hot)), "{hot} of {count} values are hot");
}

#[test]
fn data_of_many_times_the_memory_survives_each_kind_of_restart() {
    let (dir, cold) = (TempDir::new("cold"), cold_dir());
    let start = |more: &str| {
        let more = format!("--maxmemory 6mb --maxdisk 64mb {more}");
        let server = dir.server(&options(&cold, &more));
        let mut client = server.client();
        wait_until("it has loaded", || client.line("DBSIZE").error().is_none());
        (server, client)
    };
    let (mut server, mut client) = start("--appendonly yes --auto-aof-rewrite-percentage 0");
    fill(&mut client, 0..1500, 10_000);
    client.line("BGREWRITEAOF");
    fill(&mut client, 1000..3000, 10_000);
    wait_until("no rewrite is in the way", || client.shown("SAVE") == "OK");
    let digest = client.digest();
    server.kill();

    for more in ["--appendonly yes", "--appendonly no"] {
        let (_server, mut client) = start(more);
        assert_eq!(files(&cold).len(), 1, "the file of the killed server is removed");
        assert!(figure(&mut client, "keys") > 2400);
        assert_eq!(client.digest(), digest);
    }
    for program in Program::ochre_and(&[crate::REDIS]) {
        let server = dir.run(&program, &[]);
        let client = &mut server.client();
        wait_until("it has loaded", || client.line("DBSIZE") == Value::Integer(3000));
        assert_filled(client, 0..3000, 10_000);
    }
}

#[test]
fn a_start_with_too_low_a_maxdisk_evicts_nothing_and_names_a_size_that_works() {
    // The file first lacks the room, and then takes no values of that length.
    for (keys, bytes, low_mb, aof) in [(2000, 10_000, 8, "no"), (100, 200_000, 64, "yes")] {
        let (dir, cold) = (TempDir::new("cold"), cold_dir());
        let more = |mb: u32| {
            format!(
                "--maxmemory 6mb --maxmemory-policy allkeys-lru --appendonly {aof} --maxdisk {mb}mb"
            )
        };
        let mut server = dir.server(&options(&cold, &more(128)));
        fill(&mut server.client(), 0..keys, bytes);
        server.client().send(&["SHUTDOWN", "SAVE"]);
        assert_eq!(server.await_exit(), Some(0));

        let mut server = dir.start(&options(&cold, &more(low_mb)));
        assert_eq!(server.await_exit(), Some(1));
        let log = server.log();
        let (_, advice) = log.split_once("needs a maxdisk of about ").expect(&log);
        let needed_mb = advice.split(' ').next().unwrap().parse().unwrap();
        assert!(needed_mb <= 128, "{log}");

        let server = dir.server(&options(&cold, &more(needed_mb)));
        assert_filled(&mut server.client(), 0..keys, bytes);
        drop(server);

        // A node of a group starts as a replica, but may be elected.
        let [a, b, c] = [(); 3].map(|()| ochre_testkit::free_port());
        let group = format!("--port {a} --group-peers 127.0.0.1:{a} 127.0.0.1:{b} 127.0.0.1:{c}");
        let mut node = dir.start(&options(&cold, &format!("{} {group}", more(low_mb))));
        assert_eq!(node.await_exit(), Some(1));
        assert!(node.log().contains("Raise maxdisk"), "{}", node.log());
    }
}

#[test]
fn a_full_store_loads_its_own_snapshot_after_a_write_far_beyond_maxmemory() {
    let (dir, cold) = (TempDir::new("cold"), cold_dir());
    let options = options(&cold, "--maxmemory 6mb --maxdisk 8mb");
    let mut server = dir.server(&options);
    let client = &mut server.client();
    let (keys, _) = fill_until_refused(client, 2000);
    client.ok("CONFIG SET maxmemory 10mb");
    client.integer("SETRANGE large 3000000 x");
    client.send(&["SHUTDOWN", "SAVE"]);
    assert_eq!(server.await_exit(), Some(0));

    let server = dir.server(&options);
    assert_filled(&mut server.client(), 0..keys, 2000);
}

#[test]
fn a_replica_gets_cold_values_that_change_during_its_synchronization() {
    let options = "--maxmemory 6mb --maxdisk 64mb --repl-diskless-sync-delay 0";
    let Cold { server, client, .. } = &mut Cold::start(options);
    fill(client, 0..1500, 10_000);

    for load in DISKLESS_LOADS {
        let Cold { client: replica, .. } =
            &mut Cold::start(&format!("{options} --repl-diskless-load {load}"));
        replica.follow(server.port());
        let mut numbers = (0..1500).cycle();
        wait_until("the replica has its snapshot", || {
            numbers.by_ref().take(30).for_each(|n| drop(client.line(&format!("APPEND key{n} x"))));
            replica.is_linked()
        });

        wait_until("it has caught up", || replica.repl_offset() == client.repl_offset());
        assert!(figure(replica, "keys") > 1000, "{load}");
        assert_eq!(replica.digest(), client.digest(), "{load}");
    }
}

#[test]
fn a_replica_keeps_the_writes_during_its_synchronization_in_a_file() {
    let options = "--maxmemory 6mb --maxdisk 64mb --repl-diskless-sync-delay 0";
    let Cold { server, client, .. } = &mut Cold::start(options);
    fill(client, 0..1000, 10_000);
    client.ok("CONFIG SET rdb-key-save-delay 100000000");

    let replica = &mut Cold::start(options);
    replica.client.ok("CONFIG SET client-output-buffer-limit \"replica 1mb 0 0\"");
    replica.client.follow(server.port());
    wait_until("the snapshot has begun", || {
        client.info("persistence", "rdb_bgsave_in_progress") == "1"
    });
    fill(client, 500..2500, 10_000);
    client.ok("CONFIG SET rdb-key-save-delay 0");

    replica.client.await_link();
    wait_until("it has caught up", || replica.client.repl_offset() == client.repl_offset());
    assert_eq!((client.stat("sync_full"), replica.client.digest()), (1, client.digest()));
    let log = replica.server.log();
    let applied = log.split_once("Applying ").expect(&log).1.split(' ').next().unwrap();
    assert!(applied.parse::<u64>().unwrap() > 12 << 20, "{applied}");
    assert_eq!(replica.files().len(), 1);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn an_undo_brings_back_many_times_the_memory() {
    for policy in ["noeviction", "allkeys-lru"] {
        let options =
            format!("--maxmemory 16mb --maxdisk 96mb --appendonly yes --maxmemory-policy {policy}");
        let cold = &mut Cold::start(&options);
        let client = &mut cold.client;
        fill(client, 0..5000, 10_000);
        client.ok("FLUSHALL");

        assert_eq!(undo::job(client, "START"), ([5000, 0, 0], String::new()), "{policy}");
        assert_filled(client, 0..5000, 10_000);
        assert_eq!(cold.files().len(), 1);
    }
}

#[test]
fn migrate_sends_a_cold_value() {
    let Cold { client, .. } = &mut Cold::always();
    let target = Server::ochre(&["--protected-mode", "no", "--requirepass", ""]);
    fill(client, 0..2, 5000);
    client.ok(&format!("MIGRATE 127.0.0.1 {} \"\" 0 5000 KEYS key0 key1", target.port()));
    assert_filled(&mut target.client(), 0..2, 5000);
    assert_nothing_is_left(client);
}

#[test]
fn a_wrong_setting_says_what_to_change_and_changes_nothing() {
    let cold = &mut Cold::start("");
    let refuse = |client: &mut Client, line: &str, advice: &str| {
        let reply = client.shown(&format!("CONFIG SET {line}"));
        assert!(reply.starts_with("(err)") && reply.contains(advice), "{line}: {reply}");
    };
    refuse(&mut cold.client, "maxdisk 16mb", "needs a maxmemory above 0");
    refuse(&mut cold.client, "maxmemory 6mb maxdisk 1000", "at least 1mb");
    refuse(&mut cold.client, "maxmemory 6mb maxdisk 1000000gb", "set cold-dir to a larger disk");
    assert_eq!((cold.client.info("cold", "cold_status"), cold.files()), ("off".into(), vec![]));

    cold.client.ok("CONFIG SET maxmemory 6mb maxdisk 16mb");
    fill(&mut cold.client, 0..800, 10_000);
    for (line, advice) in [
        ("maxdisk 8mb", "can only grow"),
        ("maxdisk 0", "can only grow"),
        ("maxmemory 0", "needs a maxmemory above 0"),
        ("maxdisk 1000000gb", "set cold-dir to a larger disk"),
    ] {
        refuse(&mut cold.client, line, advice);
    }
    assert_filled(&mut cold.client, 0..800, 10_000);

    let file = std::fs::metadata(&cold.files()[0]).unwrap();
    assert_eq!(
        (file.len(), std::os::unix::fs::MetadataExt::mode(&file) & 0o777),
        (16 << 20, 0o600)
    );
    cold.client.send(&["SHUTDOWN"]);
    assert_eq!((cold.server.await_exit(), cold.files()), (Some(0), vec![]));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_directory_in_memory_is_refused() {
    if ochre_testkit::tier::has_from_linux("the type of a file system") {
        let server = Server::ochre(&["--cold-dir", "/dev/shm", "--maxmemory", "6mb"]);
        assert!(server.client().shown("CONFIG SET maxdisk 1mb").contains("is in memory itself"));
    }
}

#[test]
fn two_servers_share_a_directory() {
    let first = &mut Cold::start("--maxmemory 6mb --maxdisk 16mb");
    fill(&mut first.client, 0..800, 10_000);
    let second = Server::ochre(&options(&first.dir, "--maxmemory 6mb --maxdisk 16mb"));
    fill(&mut second.client(), 0..800, 9000);
    assert_filled(&mut first.client, 0..800, 10_000);
    assert_eq!(first.files().len(), 2);
}
