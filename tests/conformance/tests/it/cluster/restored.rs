//! A node that starts on data with the keys of other shards.

use std::fs;

use ochre_testkit::TempDir;
use ochre_testkit::raw::wait_until;

use crate::persistence::ignored_files::refusal;

const CLUSTER: [&str; 2] = ["--cluster-enabled", "yes"];
const KEYS: i64 = 100;

/// A directory whose node owns the first quarter of the slots. Another node has the rest.
fn quarter() -> TempDir {
    let dir = TempDir::new("quarter");
    let [own, other] = ["a", "b"].map(|digit| digit.repeat(40));
    let nodes = format!(
        "{own} 127.0.0.1:0@0 myself,master - 0 0 1 connected 0-4095\n\
         {other} :0@0 master,noaddr - 0 0 2 disconnected 4096-16383\n\
         vars currentEpoch 2 lastVoteEpoch 0\n"
    );
    fs::write(dir.join("nodes.conf"), nodes).unwrap();
    dir
}

#[test]
fn a_node_does_not_drop_the_keys_of_a_backup_or_of_another_shard() {
    let source = TempDir::new("all-slots");
    let url = format!("file://{}", source.join("backups").display());
    let server = source.server(&["--cluster-enabled", "yes", "--enable-protected-configs", "yes"]);
    let mut client = server.client();
    client.ok("CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("the cluster is up", || client.line("SET key:0 v").error().is_none());
    for n in 1..KEYS {
        client.ok(&format!("SET key:{n} v"));
    }
    client.ok("SAVE");
    client.ok(&format!("CONFIG SET backup-url {url}"));
    wait_until("a backup", || client.info("persistence", "backup_last_size") != "0");

    for appendonly in ["yes", "no"] {
        let options = [&CLUSTER[..], &["--appendonly", appendonly, "--restore-url", &url]].concat();
        assert!(refusal(quarter().path(), &options).contains("slots that other nodes own"));
    }

    let dir = quarter();
    fs::copy(source.join("dump.rdb"), dir.join("dump.rdb")).unwrap();
    assert!(refusal(dir.path(), &CLUSTER).contains("--skip-unloadable"));
    let mut node = dir.server(&["--cluster-enabled", "yes", "--skip-unloadable"]);
    wait_until("it has saved", || node.log().contains("DB saved on disk"));
    node.kill();
    let node = dir.server(&CLUSTER);
    wait_until("the other keys are gone", || node.client().integer("DBSIZE") < KEYS);

    let copy = format!("file://{}", dir.join("dump.rdb.before-cleanup").display());
    assert_eq!(
        TempDir::new("reader").server(&["--restore-url", &copy]).client().integer("DBSIZE"),
        KEYS
    );
}
