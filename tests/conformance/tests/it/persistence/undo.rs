//! Undoing a mass deletion while the server runs: R4.6.

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Program, Server, TempDir, Value};

use crate::cluster::nodes::Cluster;
use crate::replication::replica::{ochre, same, write};
use crate::support::{await_blocked, text_of};

const AOF: &[&str] = &["--appendonly", "yes", "--enable-debug-command", "yes"];

fn run(client: &mut Client, commands: &str) {
    for command in commands.split(';') {
        let reply = client.line(command);
        assert!(reply.error().is_none(), "{command}: {}", text_of(&reply));
    }
}

/// `key:0 key:1 ...`, each followed by `after`.
pub(super) fn keys(range: std::ops::Range<usize>, after: &str) -> String {
    String::from_iter(range.map(|id| format!(" key:{id}{after}")))
}

fn field(record: &Value, name: &str) -> Value {
    let mut pairs = record.items().unwrap().chunks(2);
    pairs.find(|pair| pair[0].bytes() == Some(name.as_bytes())).unwrap()[1].clone()
}

/// A field of the first deletion.
pub(super) fn first(client: &mut Client, name: &str) -> Value {
    field(client.line("RECOVER LIST").items().unwrap().last().unwrap(), name)
}

fn begin(client: &mut Client, verb: &str) {
    let id = first(client, "id").integer().unwrap();
    run(client, &format!("RECOVER {verb} {id}"));
}

pub(crate) fn job(client: &mut Client, verb: &str) -> ([i64; 3], String) {
    begin(client, verb);
    await_job(client)
}

/// Returns the keys restored, kept and refused, and the error.
pub(super) fn await_job(client: &mut Client) -> ([i64; 3], String) {
    let ended =
        || Some(first(client, "job")).filter(|it| text_of(&field(it, "state")) != "running");
    let job = wait_for("the job has ended", ended);
    let counts = ["restored", "kept", "refused"].map(|name| field(&job, name).integer().unwrap());
    (counts, text_of(&field(&job, "error")))
}

fn undo(client: &mut Client) -> [i64; 2] {
    let ([restored, kept, refused], error) = job(client, "START");
    assert_eq!((refused, &*error), (0, ""));
    [restored, kept]
}

fn rewrite(client: &mut Client) {
    run(client, "BGREWRITEAOF");
    let is_idle = |client: &mut Client, field| client.info("persistence", field) == "0";
    let fields = ["aof_rewrite_scheduled", "aof_rewrite_in_progress"];
    wait_until("the rewrite has ended", || fields.iter().all(|it| is_idle(client, it)));
}

/// Waits until the AOF has the first deletion, which `everysec` may put off.
fn await_files(client: &mut Client) -> String {
    let dir = text_of(&first(client, "directory"));
    wait_for("the files are held", || std::fs::metadata(format!("{dir}/about")).ok());
    dir
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_recovery_stops_before_the_copies_of_a_large_key_fill_the_container() {
    // `ulimit -m` stands in for a container of 200 MB. That is enough for the old data twice.
    let server = Server::start_behind(&["prlimit", "--rss=209715200"], &Program::Ochre, AOF);
    let client = &mut server.client();
    run(client, "SETRANGE large 32000000 x;FLUSHALL");

    let (counts, error) = job(client, "START");
    assert_eq!(counts, [0; 3]);
    assert!(error.contains("too little memory is left"), "{error}");
}

#[test]
fn every_type_returns_as_it_was_on_the_primary_its_replica_and_its_disk() {
    let dir = TempDir::new("undo-all");
    let primary = dir.server(AOF);
    let replica = ochre(&[]);
    let mut client = primary.client();
    let mut follower = replica.client();
    follower.follow(primary.port());
    follower.await_link();
    write(&mut client, 1, 1500);
    rewrite(&mut client);
    write(&mut client, 2, 1500);
    // Keys that expire during the test would change the digest.
    let persist = "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('PERSIST', key) end";
    for db in (0..16).rev() {
        run(&mut client, &format!("SELECT {db};EVAL \"{persist}\" 0"));
    }
    run(&mut client, "SET later 1 EXAT 4000000000");
    let digest = client.line("DEBUG DIGEST");
    run(&mut client, "FLUSHALL ASYNC");
    rewrite(&mut client);
    let ([would, ..], _) = job(&mut client, "PREVIEW");
    assert_eq!(client.integer("DBSIZE"), 0);
    assert_eq!(undo(&mut client), [would, 0]);
    assert_eq!(client.line("DEBUG DIGEST"), digest);
    assert_eq!(client.integer("EXPIRETIME later"), 4_000_000_000);
    same(&mut client, &mut [&mut follower]);
    run(&mut client, "WAITAOF 1 0 0");
    drop(primary);
    assert_eq!(dir.server(AOF).client().line("DEBUG DIGEST"), digest);
}

#[test]
fn later_writes_win_even_over_rewrites_and_a_restart() {
    let dir = TempDir::new("undo-later");
    let mut server = dir.server(AOF);
    let mut client = server.client();
    run(
        &mut client,
        &format!("SET other 1;SELECT 2;MSET{};SET brief 1 PX 1;DEL key:9", keys(0..10, " old")),
    );
    run(&mut client, "FLUSHDB;SET key:0 new;SET key:1 new;DEL key:1;SELECT 0;DEL other");
    rewrite(&mut client);
    run(&mut client, "SELECT 2;SET x new;RENAME x key:2;DEL key:2");
    client.send(&["SHUTDOWN"]);
    server.await_exit();
    let server = dir.server(AOF);
    let mut client = server.client();
    run(&mut client, "SELECT 2;RPUSH key:3 new;LPOP key:3");
    rewrite(&mut client);
    assert_eq!(text_of(&first(&mut client, "source")), "aof");
    assert_eq!(undo(&mut client), [5, 4]);
    let values = client.shown(&format!("MGET{} brief", keys(0..10, "")));
    assert_eq!(
        values,
        r#"["new", (nil), (nil), (nil), "old", "old", "old", "old", "old", (nil), (nil)]"#
    );
    run(&mut client, "DEL key:4");
    assert_eq!(undo(&mut client), [0, 9]);
    run(&mut client, "SELECT 0");
    assert_eq!(client.integer("DBSIZE"), 0);
}

#[test]
fn deletions_by_many_commands_a_script_or_a_transaction_are_exact() {
    let script = "redis.call('SET', 'key:0', 'unseen') redis.call('SET', 'lock', 1) \
        redis.call('DEL', 'lock') for id = 0, 299 do redis.call('UNLINK', 'key:' .. id) end";
    let one = keys(0..150, "");
    let two = keys(150..290, "");
    let rest = keys(290..300, "");
    for commands in [
        format!("DEL{one};DEL key:300;UNLINK{two};DEL{rest}"),
        format!("EVAL \"{script}\" 0;DEL key:300"),
        format!("MULTI;DEL{one};SET key:0 unseen;DEL key:0{two}{rest};EXEC;DEL key:300"),
    ] {
        let server = Server::ochre(AOF);
        let mut client = server.client();
        run(&mut client, &format!("MSET{};{commands}", keys(0..400, " old")));
        assert_eq!(undo(&mut client), [300, 0], "{commands}");
        assert_eq!(client.shown("MGET key:0 key:299 key:300"), r#"["old", "old", (nil)]"#);
    }
}

#[test]
fn without_an_aof_the_last_snapshot_is_kept_for_undo() {
    let server = Server::ochre(&["--save", "3600 1"]);
    let mut client = server.client();
    run(
        &mut client,
        "MSET a 1 b 1;SELECT 1;SET c 1;SAVE;DEL c;SELECT 0;SET a 2;FLUSHDB;SET b 3;SAVE",
    );
    assert_eq!(text_of(&first(&mut client, "source")), "snapshot");
    assert_eq!(undo(&mut client), [1, 1]);
    assert_eq!(client.shown("MGET a b"), r#"["1", "3"]"#);
    run(&mut client, "SELECT 1");
    assert_eq!(client.integer("DBSIZE"), 0);
}

#[test]
fn the_rules_of_the_user_and_maxmemory_apply() {
    let server = Server::ochre(AOF);
    let mut client = server.client();
    let mut eve = server.client();
    run(&mut client, "MSET mine 1 yours 2;FLUSHDB;ACL SETUSER eve on >pw ~mine +@all");
    run(&mut eve, "AUTH eve pw");
    let (counts, error) = job(&mut eve, "START");
    assert!(counts == [1, 0, 1] && error.contains("NOPERM"), "{counts:?} {error}");
    run(&mut client, "CONFIG SET maxmemory 1");
    assert!(job(&mut client, "START").1.contains("OOM"));
    run(&mut client, "CONFIG SET maxmemory 0");
    assert_eq!(undo(&mut client), [1, 1]);
}

#[test]
fn a_key_returns_with_its_blessing_and_a_newer_one_gets_none() {
    let server = Server::ochre(AOF);
    let mut client = server.client();
    run(&mut client, "MSET lock 1 newer 1;BLESS SET lock NO-EVICT;BLESS SET newer NO-EVICT");
    run(&mut client, "SELECT 1;SET lock 1;FLUSHALL;SELECT 0;SET newer 2");
    assert_eq!(undo(&mut client), [2, 1]);
    assert_eq!(client.shown("BLESS GET lock"), "[\"NO-EVICT\"]");
    assert_eq!(client.stat("blessed_keys"), 1);
}

#[test]
fn a_replica_can_undo_a_flush_after_its_promotion() {
    let primary = ochre(&[]);
    let replica = ochre(AOF);
    let mut client = primary.client();
    let mut follower = replica.client();
    follower.follow(primary.port());
    follower.await_link();
    // After a full synchronization, the replica's AOF begins anew.
    run(&mut client, "MSET a 1 b 2;WAITAOF 0 1 0;FLUSHALL;SET b 3;WAIT 1 0");
    let id = first(&mut follower, "id").integer().unwrap();
    assert!(follower.shown(&format!("RECOVER START {id}")).contains("READONLY"));
    run(&mut follower, "REPLICAOF NO ONE");
    assert_eq!(undo(&mut follower), [1, 1]);
    assert_eq!(follower.shown("MGET a b"), r#"["1", "3"]"#);
}

#[test]
fn keys_of_a_slot_that_has_left_are_refused() {
    let cluster = Cluster::start_with(&[&Program::Ochre; 2], 2, "appendonly yes");
    let mut client = cluster.0[0].client();
    // These keys are in the slots 3300 and 7365.
    run(&mut client, "SET b 1;SET c 1;FLUSHALL");
    cluster.move_slot(3300, 0, 1);
    let (counts, error) = job(&mut client, "START");
    assert!(counts == [1, 0, 1] && error.starts_with("MOVED 3300"), "{counts:?} {error}");
}

#[test]
fn files_kept_for_undo_can_start_another_server_and_expire_with_recovery_hold() {
    let server = Server::ochre(AOF);
    let mut client = server.client();
    run(&mut client, "SET a 1;FLUSHALL;SET b 2");
    let held = await_files(&mut client);
    let elsewhere = TempDir::new("undo-elsewhere");
    std::fs::write(elsewhere.join("sync.id"), "of a running server").unwrap();
    let copy = elsewhere.server(&["--recover-from", &held]);
    assert!(elsewhere.join("sync.id").exists());
    assert_eq!(copy.client().shown("KEYS *"), r#"["a"]"#);
    let id = first(&mut client, "id").integer().unwrap();
    run(&mut client, &format!("RECOVER FORGET {id}"));
    wait_for("the files are gone", || std::fs::metadata(&held).err());
    assert!(client.shown(&format!("RECOVER START {id}")).contains("No files are held"));
    run(&mut client, "FLUSHDB");
    let held = text_of(&field(&client.line("RECOVER LIST").items().unwrap()[0], "directory"));
    wait_for("the files are held", || std::fs::metadata(&held).ok());
    run(&mut client, "CONFIG SET recovery-hold 1");
    wait_for("the hold has ended", || std::fs::metadata(&held).err());
}

#[test]
fn the_last_batch_of_xargs_belongs_to_the_deletion() {
    let server = Server::ochre(AOF);
    let mut application = server.client();
    run(&mut application, &format!("MSET{}", keys(0..300, " old")));
    run(&mut server.client(), &format!("DEL{}", keys(0..200, "")));
    run(&mut application, "DEL key:201 key:202");
    run(&mut server.client(), "DEL key:200");
    assert_eq!(undo(&mut application), [201, 0]);
}

#[test]
fn a_deletion_is_not_merged_into_an_earlier_one_whose_files_cannot_cover_it() {
    let server = Server::ochre(AOF);
    let mut client = server.client();
    run(&mut client, &format!("MSET{};DEL{}", keys(0..400, " old"), keys(0..100, "")));
    await_files(&mut client);
    run(&mut client, "CONFIG SET appendonly no;CONFIG SET appendonly yes");
    wait_until("the AOF is whole", || client.shown("WAITAOF 1 0 10").contains('1'));
    run(&mut client, &format!("DEL{}", keys(100..250, "")));
    let second = field(&client.line("RECOVER LIST").items().unwrap()[0], "id").integer().unwrap();
    run(&mut client, &format!("RECOVER FORGET {second};DEL{}", keys(250..400, "")));
    assert_eq!(client.line("RECOVER LIST").items().unwrap().len(), 3);
    assert_eq!(undo(&mut client), [100, 0]);
}

#[test]
fn writes_to_other_databases_count_where_they_land() {
    let one = r#""\x00\xc0\x01\x0a\x00\x1e\x2a\x78\xe9\xaf\x99\xa1\x9e""#;
    let server = Server::ochre(AOF);
    let mut client = server.client();
    run(&mut client, "DEBUG SET-SKIP-CHECKSUM-VALIDATION 1");
    run(&mut client, "MSET copied old moved old restored old plain old;FLUSHDB");
    run(&mut client, "SET from new;COPY from copied DB 1;SELECT 2;SET moved new;MOVE moved 0");
    run(&mut client, &format!("SELECT 0;RESTORE restored 0 {one};FLUSHDB;SWAPDB 0 5"));
    run(&mut client, "SET plain elsewhere");
    assert_eq!(undo(&mut client), [2, 2]);
    run(&mut client, "SELECT 5");
    assert_eq!(client.shown("MGET copied moved restored plain"), r#"["old", (nil), (nil), "old"]"#);
}

/// Starts a recovery of `count` keys, and returns when its first RESTORE waits for a pause.
fn paused_recovery(server: &Server, count: usize) -> Client {
    let mut client = server.client();
    run(&mut client, &format!("MSET{};FLUSHALL;CLIENT PAUSE 600000 WRITE", keys(0..count, " old")));
    begin(&mut client, "START");
    await_blocked(&mut client, 1);
    client
}

#[test]
fn a_key_that_is_written_and_deleted_during_the_job_stays_deleted() {
    // On a busy machine, the script must not make the job fail with BUSY.
    let server = Server::ochre(&[AOF, &["--busy-reply-threshold", "600000"]].concat());
    let mut client = paused_recovery(&server, 20_000);
    let script = "for id = 0, 19999 do redis.call('SET', 'key:' .. id, 'new') \
        redis.call('GETDEL', 'key:' .. id) end";
    let commands = format!("CLIENT UNPAUSE\r\nEVAL \"{script}\" 0\r\n");
    client.send_raw(commands.as_bytes());
    assert!(client.reply().error().is_none() && client.reply().error().is_none());
    let ([restored, kept, _], error) = await_job(&mut client);
    assert_eq!((restored + kept, &*error, client.integer("DBSIZE")), (20_000, "", 0));
}

#[test]
fn a_flush_ends_a_running_recovery() {
    let server = Server::ochre(AOF);
    let mut client = paused_recovery(&server, 20_000);
    client.send_raw(b"CLIENT UNPAUSE\r\nFLUSHALL\r\n");
    assert!(client.reply().error().is_none() && client.reply().error().is_none());
    assert!(await_job(&mut client).1.contains("flushed"));
    assert_eq!(client.integer("DBSIZE"), 0);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_recovery_evicts_no_newer_key_and_works_with_renamed_commands() {
    let renamed = ["--rename-command", "RESTORE", "undump", "--maxmemory-policy", "allkeys-lru"];
    let server = Server::ochre(&[AOF, &renamed].concat());
    let mut client = server.client();
    let fill =
        "EVAL \"for id = 1, 10000 do redis.call('SET', ARGV[1] .. id, ('x'):rep(1000)) end\" 0";
    // The AOF's buffers must not shrink between the two readings.
    run(&mut client, &format!("{fill} old;FLUSHALL;{fill} new;WAITAOF 1 0 0"));
    let [used, uncounted] = ["used_memory", "mem_not_counted_for_evict"]
        .map(|name| client.info("memory", name).parse::<u64>().unwrap());
    run(&mut client, &format!("CONFIG SET maxmemory {}", used - uncounted + 7_000_000));
    assert!(job(&mut client, "START").1.contains("Raise maxmemory"));
    assert_eq!(client.info("stats", "evicted_keys"), "0");
    run(&mut client, "CONFIG SET maxmemory 0");
    assert_eq!(undo(&mut client).iter().sum::<i64>(), 10_000);
    assert_eq!(client.integer("DBSIZE"), 20_000);
}
