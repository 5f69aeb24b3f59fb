//! Power cuts during saves, full synchronizations, backups and restores.

use ochre_disk::testing::TestDisk;
use ochre_testkit::raw::wait_until;

use super::ALWAYS;
use crate::persistence::machine::{Machine, await_idle, await_info, noise};
use crate::persistence::trial::Trial;
use crate::replication::replica::ochre;

#[test]
fn each_kind_of_save_replaces_the_snapshot_whole() {
    let mut trial = Trial::new("--save 3600 1 --recovery-hold 0");
    trial.run(&format!("SET a {}", noise(10_000))).run("SAVE").confirmed();
    trial.run("SET b 2").finish("BGSAVE").confirmed();
    trial.run("FLUSHALL").confirmed();
    trial.run("SET c 3").shut_down().cut_everywhere();
}

/// The replica restarts as a primary, so that it shows what its own disk has.
fn synchronize(options: &str) {
    let primary = ochre(&[]);
    let mut writer = primary.client();
    writer.line("INCR new");
    let mut trial = Trial::new(options);
    let first = trial.run("SET old 1").run("SAVE").confirmed().disk.moment_count();
    trial.client().follow(primary.port());
    trial.client().await_link();
    trial.observe();
    if !options.contains("swapdb") {
        trial.confirmed();
    }
    if options.contains("appendonly") {
        await_info(trial.client(), "aof_rewrites", "1");
        writer.line("INCR new");
        assert_eq!(writer.shown("WAITAOF 0 1 0"), "[(int) 0, (int) 1]");
        trial.observe().confirmed();
    }
    trial.cut_from(first);
}

#[test]
fn a_full_synchronization_leaves_the_old_data_or_the_new() {
    synchronize("");
}

#[test]
fn a_replica_keeps_what_it_has_acknowledged_to_waitaof() {
    synchronize(ALWAYS);
}

#[test]
fn a_diskless_load_never_mixes_the_old_aof_with_the_new_stream() {
    synchronize(&format!("{ALWAYS} --repl-diskless-load swapdb"));
}

#[test]
fn a_promoted_writable_replica_acknowledges_nothing_until_its_aof_has_its_local_writes() {
    let mut trial = Trial::new(&format!("{ALWAYS} --replica-read-only no"));
    let primary = ochre(&[]);
    trial.client().follow(primary.port());
    await_info(trial.client(), "aof_rewrites", "1");
    trial
        .run("SET n 100")
        .run("REPLICAOF NO ONE")
        .run("INCR n")
        .wait_aof()
        .cut_now("after WAITAOF");
}

#[test]
fn a_reported_backup_is_restored_through_any_power_cut() {
    for options in ["", ALWAYS] {
        let mut trial = Trial::new("--enable-protected-configs yes");
        let url = format!("file://{}/backups/daily", trial.machine.dir.path().display());
        trial.run("SET a 1").run(&format!("CONFIG SET backup-url {url}"));
        let client = trial.client();
        wait_until("a backup", || client.info("all", "backup_last_time") != "0");
        await_idle(client);
        let first = trial.confirmed().disk.moment_count();
        trial.machine.options = format!("{options} --restore-url {url}");
        assert!(trial.restart("").state().starts_with("a="));
        // Before it is reported, a backup is whole or has no name.
        let image = trial.disk.image();
        let (path, whole) = image.files().find(|it| it.0.starts_with(&url[7..])).unwrap();
        for outcome in trial.disk.moments().iter().flat_map(|moment| moment.image.power_cuts()) {
            assert!(outcome.image.files().all(|file| file.0 != path || file.1 == whole));
        }
        trial.cut_from(first);
    }
}

#[test]
fn an_erased_copy_does_not_return() {
    let machine = Machine::new("");
    let mut image = machine.empty_image();
    image.put(&machine.dir.join("dump.rdb.before-resync"), b"a secret");
    let disk = TestDisk::new(image);
    machine.run(&disk, "--erase-copies");
    for outcome in disk.image().power_cuts() {
        assert_eq!(outcome.image.files().count(), 0, "{}", outcome.description);
    }
}
