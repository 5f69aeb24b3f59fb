//! Backups into a directory, and restoring from them. Backups into S3 are in `buckets`.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Program, Server, TempDir};

use crate::persistence::save_format::{fill, stop};

pub(crate) fn backup_field(client: &mut Client, name: &str) -> String {
    client.info("persistence", &format!("backup_{name}"))
}

/// Waits for a backup that was taken after this moment of the server's clock; returns its URL.
pub(crate) fn await_backup(client: &mut Client) -> String {
    let now: i64 = {
        let reply = client.shown("TIME");
        reply.trim_start_matches("[\"").split('"').next().unwrap().parse().unwrap()
    };
    wait_for("a backup", || {
        let last: i64 = backup_field(client, "last_time").parse().unwrap();
        (last > now).then(|| backup_field(client, "last_url"))
    })
}

fn names(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Starts a server that must fail, and returns its output.
pub(crate) fn fails_to_start(prefix: &[String], dir: &TempDir, url: &str) -> String {
    let binary = Program::Ochre.find().unwrap();
    let binary = binary.to_str().unwrap();
    let mut words = prefix.iter().map(String::as_str).chain([binary]);
    let mut child = Command::new(words.next().unwrap())
        .args(words)
        .args(["--port", "0", "--unixsocket", "socket", "--restore-url", url, "--dir"])
        .arg(dir.path())
        .current_dir(dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut text = String::new();
    child.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1), "{text}");
    assert!(!dir.path().join("dump.rdb").exists(), "nothing half is left: {text}");
    assert!(names(dir.path()).iter().all(|name| !name.starts_with("temp-")), "{text}");
    text
}

#[test]
fn a_replica_takes_no_backup_before_it_has_synchronized() {
    simulate!();
    let backups = TempDir::new("backup-of-replica");
    let url = format!("file://{}", backups.path().display());
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "5"]);
    primary.client().line("SET k v");

    let port = primary.port().to_string();
    let replica = Server::ochre(&["--replicaof", "127.0.0.1", &port, "--backup-url", &url]);
    wait_until("a backup", || !backup_field(&mut replica.client(), "last_url").is_empty());

    let restored = Server::ochre(&["--restore-url", &url]);
    assert_eq!(restored.client().shown("GET k"), "\"v\"");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_backup_in_a_directory_can_be_restored() {
    simulate!();
    let work = TempDir::new("backup-work");
    let backups = TempDir::new("backup-directory");
    let dir = backups.path().join("of/this/server");
    fs::create_dir_all(&dir).unwrap();
    // Create backups from the same hour and from other periods, plus unrelated files.
    let old = |stamp: &str| format!("ochre-00000000-{stamp}Z.rdb");
    let [a, b, c, d, e, f] = [
        "20200101T000000",
        "20200101T003000",
        "20200108T120000",
        "20200115T120000",
        "20200115T121000",
        "20200115T130000",
    ]
    .map(old);
    let foreign = ["dump.rdb".to_owned(), "ochre-notes.txt".to_owned()];
    for name in [&a, &b, &c, &d, &e, &f].into_iter().chain(&foreign) {
        fs::write(dir.join(name), "x").unwrap();
    }
    let url = format!("file://{}", dir.display());
    let mut server = work.server(&[]);
    let mut client = server.client();
    fill(&mut client);
    let expected = client.digest();
    assert_eq!(backup_field(&mut client, "enabled"), "0");
    // CONFIG SET may not change the destination, unless that was enabled at startup.
    let refused = client.cmd(&["CONFIG", "SET", "backup-url", &url]);
    assert!(format!("{refused:?}").contains("Error"), "{refused:?}");
    stop(server);

    server = work.server(&["--enable-protected-configs", "yes"]);
    let mut client = server.client();
    fill(&mut client);
    for (name, value) in [("last", "1"), ("hourly", "3"), ("daily", "2"), ("weekly", "3")] {
        assert_eq!(client.shown(&format!("CONFIG SET backup-keep-{name} {value}")), "OK");
    }
    // This week has no backup yet, so one is due.
    assert_eq!(client.shown("CONFIG SET backup-schedule weekly"), "OK");
    assert_eq!(client.shown(&format!("CONFIG SET backup-url {url}")), "OK");
    wait_until("the first backup and its clean-up", || {
        backup_field(&mut client, "in_progress") == "0" && names(&dir).len() == 6
    });
    let now = names(&dir);
    for name in [&c, &e, &f].into_iter().chain(&foreign) {
        assert!(now.contains(name), "{name}: {now:?}");
    }
    let newest = now.iter().rfind(|name| name.starts_with("ochre-") && name.ends_with(".rdb"));
    let newest = newest.unwrap();
    assert!(!newest.starts_with("ochre-00000000"), "{newest}");
    assert_eq!(backup_field(&mut client, "enabled"), "1");
    assert_eq!(backup_field(&mut client, "last_status"), "ok");
    assert_eq!(backup_field(&mut client, "last_url"), format!("{url}/{newest}"));
    let size = fs::metadata(dir.join(newest)).unwrap().len().to_string();
    assert_eq!(backup_field(&mut client, "last_size"), size);
    let last: i64 = backup_field(&mut client, "last_time").parse().unwrap();
    let next = wait_for("the time of the next backup", || {
        backup_field(&mut client, "next_time").parse::<i64>().ok().filter(|next| *next > last)
    });
    assert!(next - last <= 7 * 24 * 3600 && (next + 3 * 86_400) % 604_800 == 0);
    // Backups do not count as RDB saves.
    assert_eq!(client.info("persistence", "rdb_saves"), "0");
    assert_eq!(client.shown("SAVE"), "OK");
    fs::remove_file(work.path().join("dump.rdb")).unwrap();

    // Shorten the schedule, and make a change that the next backup must contain.
    assert_eq!(client.shown("CONFIG SET backup-schedule 1"), "OK");
    await_backup(&mut client);
    client.cmd(&["SET", "more", "x"]);
    let changed = client.digest();
    assert_ne!(changed, expected);
    await_backup(&mut client);
    stop(server);

    // A new server restores the newest backup.
    let fresh = TempDir::new("backup-fresh");
    let server = fresh.server(&["--restore-url", &format!("{url}/")]);
    assert_eq!(server.client().digest(), changed);
    assert_eq!(server.client().integer("FCALL one 0"), 1);
    assert!(fresh.path().join("dump.rdb").exists());
    server.client().cmd(&["SET", "own", "x"]);
    let own = server.client().digest();
    assert_eq!(server.client().shown("SAVE"), "OK");
    stop(server);
    // A local data file takes precedence over the backup.
    let server = fresh.server(&["--restore-url", &url]);
    assert_eq!(server.client().digest(), own);
    assert!(server.log().contains("Starting from dump.rdb; ignoring restore-url"));
    stop(server);

    // With an append-only file the backup is its base.
    let fresh = TempDir::new("backup-aof");
    let options = ["--restore-url", &url, "--appendonly", "yes"];
    let server = fresh.server(&options);
    assert_eq!(server.client().digest(), changed);
    server.client().cmd(&["SET", "own", "x"]);
    wait_until("the AOF has a base of its own", || server.log().contains("AOF rewrite finished"));
    stop(server);
    let server = fresh.server(&options);
    assert_eq!(server.client().digest(), own);
    assert!(server.log().contains("appendonly.aof.manifest; ignoring restore-url"));
    assert!(server.log().contains("The AOF ends at replication ID"), "{}", server.log());
}

#[test]
fn a_replica_takes_no_backup_while_it_is_cut_off() {
    simulate!();
    let backups = TempDir::new("backup-cut-off");
    let url = format!("file://{}", backups.path().display());
    let mut primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    primary.client().ok("SET k v");
    let replica = Server::ochre(&["--backup-url", &url, "--backup-schedule", "1"]);
    let mut client = replica.client();
    client.follow(primary.port());
    client.await_link();
    await_backup(&mut client);

    primary.kill();
    wait_until("the link is down", || !client.is_linked());
    wait_until("no backup runs", || backup_field(&mut client, "in_progress") == "0");
    let before = names(backups.path());
    ochre_testkit::time::sleep(std::time::Duration::from_secs(5));
    assert_eq!(names(backups.path()), before);
}

#[test]
fn the_last_backup_before_a_mistake_outlives_the_next_ones() {
    simulate!();
    let backups = TempDir::new("backup-mistake");
    let url = format!("file://{}", backups.path().display());
    let server = Server::ochre(&["--backup-url", &url, "--backup-schedule", "2"]);
    let mut client = server.client();
    client.ok("SET k v");
    let good = await_backup(&mut client);
    client.ok("FLUSHALL");
    for _ in 0..3 {
        await_backup(&mut client);
    }
    assert_eq!(Server::ochre(&["--restore-url", &good]).client().shown("GET k"), "\"v\"");
}

#[test]
fn a_url_with_a_password_is_refused_because_the_log_would_show_it() {
    let server = Server::ochre(&["--enable-protected-configs", "yes"]);
    let mut client = server.client();
    let reply = client.shown("CONFIG SET backup-url s3://key:se/cret@bucket/prefix");
    assert!(reply.contains("takes no password") && !reply.contains("se/cret"), "{reply}");
    client.ok("CONFIG SET restore-url file:///backups/a:b@c");
}

#[test]
fn a_broken_backup_is_not_restored() {
    simulate!();
    let backups = TempDir::new("backup-broken");
    let url = format!("file://{}", backups.path().display());
    // Without compression, the file's middle byte belongs to the value.
    let options = ["--backup-schedule", "weekly", "--rdbcompression", "no"];
    let server = Server::ochre(&[&options[..], &["--enable-protected-configs", "yes"]].concat());
    let mut client = server.client();
    client.cmd(&["SET", "key", &"value ".repeat(1000)]);
    assert_eq!(client.shown(&format!("CONFIG SET backup-url {url}")), "OK");
    wait_until("a backup", || backup_field(&mut client, "last_size") != "0");
    stop(server);
    let name = names(backups.path()).first().unwrap().clone();
    let good = backups.path().join(&name);
    let bytes = fs::read(&good).unwrap();
    let mut broken = bytes.clone();
    let middle = broken.len() / 2;
    broken[middle] ^= 1;
    // Add two newer backups: one corrupted and one truncated.
    let [newer, newest] = ["21000101T000000", "21000102T000000"]
        .map(|stamp| backups.path().join(format!("ochre-00000000-{stamp}Z.rdb")));
    fs::write(&newer, &broken).unwrap();
    fs::write(&newest, &bytes[..bytes.len() - 3]).unwrap();

    let fresh = TempDir::new("backup-broken-fresh");
    let server = fresh.server(&["--restore-url", &url]);
    assert_eq!(server.client().integer("EXISTS key"), 1);
    let log = server.log();
    assert_eq!(log.matches("Skipping corrupt backup").count(), 2, "{log}");
    assert!(log.contains(&format!("Restored {name}")), "{log}");
    stop(server);

    // There is no fallback if the broken backup is named explicitly or is the only one.
    let fresh = TempDir::new("backup-broken-named");
    let named = format!("file://{}", newer.display());
    let text = fails_to_start(&[], &fresh, &named);
    assert!(text.contains("Fatal error restoring from"), "{text}");
    assert!(text.contains("checksum") || text.contains("CRC"), "{text}");
    fs::remove_file(&good).unwrap();
    let text = fails_to_start(&[], &fresh, &url);
    assert!(text.contains("all 2 backups are corrupt"), "{text}");
    let text = fails_to_start(&[], &fresh, "file:///no/such/directory");
    assert!(text.contains("there is no backup"), "{text}");
    let text = fails_to_start(&[], &fresh, "ftp://host/x");
    assert!(text.contains("is no destination for backups"), "{text}");
}

#[test]
fn failures_are_shown_and_tried_again() {
    simulate!();
    let backups = TempDir::new("backup-failure");
    // A file occupies the backup directory's path.
    let place = backups.path().join("place");
    fs::write(&place, "x").unwrap();
    let url = format!("file://{}/inside", place.display());
    let mut server = Server::ochre(&["--backup-url", &url, "--backup-schedule", "1"]);
    let mut client = server.client();
    wait_until("a failure", || backup_field(&mut client, "last_status") == "err");
    assert!(!backup_field(&mut client, "last_error").is_empty());
    assert_eq!(backup_field(&mut client, "last_time"), "0");
    fs::remove_file(&place).unwrap();
    wait_until("a backup", || {
        backup_field(&mut client, "last_status") == "ok"
            && backup_field(&mut client, "last_time") != "0"
    });
    assert!(server.log().contains("Backup failed: "));
    assert!(server.is_alive());
    assert!(names(server.dir()).iter().all(|name| !name.starts_with("temp-backup")));
}

#[test]
fn schedules_are_checked() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for good in ["hourly", "DAILY", "weekly", "1", "31536000"] {
        assert_eq!(client.shown(&format!("CONFIG SET backup-schedule {good}")), "OK");
        let shown = client.shown("CONFIG GET backup-schedule");
        assert_eq!(shown, format!("[\"backup-schedule\", \"{good}\"]"));
    }
    for bad in ["0", "-1", "31536001", "yearly", "''", "1.5", "every"] {
        let shown = client.shown(&format!("CONFIG SET backup-schedule {bad}"));
        assert!(shown.starts_with("(err)") && shown.contains("hourly"), "{bad}: {shown}");
    }
    assert!(client.shown("CONFIG SET restore-url x").starts_with("(err)"));
}

/// R9.6
#[test]
fn a_restore_with_an_id_happens_only_once() {
    simulate!();
    let backups = TempDir::new("restore-once");
    let source = backups.server(&[]);
    source.client().ok("SET old v");
    source.client().ok("SAVE");
    let url = format!("file://{}", backups.join("dump.rdb").display());
    let keys_after_start = |dir: &TempDir, id| {
        dir.server(&["--restore-url", &url, "--restore-id", id]).client().integer("DBSIZE")
    };

    let first = TempDir::new("first");
    assert_eq!(keys_after_start(&first, "monday"), 1);
    assert!(!first.join("restore.pending").exists());
    assert_eq!(keys_after_start(&TempDir::new("lost"), "monday"), 0);
    assert_eq!(keys_after_start(&TempDir::new("again"), "tuesday"), 1);

    // A crash has come between the marker and the data.
    let crashed = TempDir::new("crashed");
    fs::write(crashed.join("restore.pending"), "").unwrap();
    assert_eq!(keys_after_start(&crashed, "monday"), 1);

    // The directive was added to a server that has data.
    let server = first.server(&["--restore-url", &url, "--restore-id", "friday"]);
    ochre_testkit::raw::wait_until("it says so", || server.log().contains("Nothing was restored"));
    assert_eq!(keys_after_start(&TempDir::new("later"), "friday"), 0);

    // The retention has removed the backup.
    fs::remove_file(backups.join("dump.rdb")).unwrap();
    assert_eq!(keys_after_start(&TempDir::new("late"), "monday"), 0);
}

/// R9.6
#[test]
fn a_server_that_has_lost_its_files_makes_no_backup_until_its_first_write() {
    simulate!();
    let backups = TempDir::new("kept");
    let url = format!("file://{}", backups.join("all").display());
    let start = || Server::ochre(&["--backup-url", &url, "--backup-schedule", "1"]);
    let newest = |server: &Server| server.client().info("persistence", "backup_last_url");

    let mut first = start();
    first.client().ok("SET k v");
    ochre_testkit::raw::wait_until("it has a backup", || !newest(&first).is_empty());
    first.kill();

    let empty = start();
    ochre_testkit::time::sleep(std::time::Duration::from_secs(2));
    let good = newest(&empty);
    ochre_testkit::time::sleep(std::time::Duration::from_secs(10));
    assert_eq!(newest(&empty), good);

    empty.client().ok("SET other v");
    ochre_testkit::raw::wait_until("it has a new one", || newest(&empty) != good);
}
