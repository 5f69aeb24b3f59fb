//! The directory of the append-only file: its manifest, file names, permissions and rewrites.

use std::os::unix::fs::PermissionsExt;

use ochre_testkit::generator::Connection;
use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, Program, Server};

use crate::support::{debug_server, reply_text, text_of};

fn loaded(server: &Server) -> Client {
    let mut client = server.client();
    wait_until("the server to be loaded", || text_of(&client.cmd(&["PING"])) == "PONG");
    client
}

fn aof_dir(server: &Server) -> std::path::PathBuf {
    server.dir().join("appendonlydir")
}

/// Startup recovers from a crash between writing the first manifest and moving the legacy AOF.
#[test]
fn an_interrupted_migration_of_an_old_append_only_file_resumes() {
    let dir = std::env::temp_dir().join(format!("ochre-take-over-{}", std::process::id()));
    drop(std::fs::remove_dir_all(&dir));
    std::fs::create_dir_all(dir.join("appendonlydir")).unwrap();
    std::fs::write(dir.join("appendonly.aof"), "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n")
        .unwrap();
    let manifest = dir.join("appendonlydir/appendonly.aof.manifest");
    std::fs::write(&manifest, "file appendonly.aof seq 1 type b\n").unwrap();
    let server = debug_server(&["--appendonly", "yes", "--dir", dir.to_str().unwrap()]);
    assert_eq!(reply_text(&mut loaded(&server), &["GET", "k"]), "v");
    let left = std::fs::read_to_string(dir.join("appendonly.aof")).unwrap();
    assert!(left.contains("The data has moved"), "{left}");
    assert!(dir.join("appendonlydir/appendonly.aof").exists());
    drop(server);
    drop(std::fs::remove_dir_all(&dir));
}

/// A name that needs quoting in the manifest is found again.
#[test]
fn a_file_name_with_line_ends_survives_a_restart() {
    let dir = std::env::temp_dir().join(format!("ochre-odd-name-{}", std::process::id()));
    drop(std::fs::remove_dir_all(&dir));
    std::fs::create_dir_all(&dir).unwrap();
    let options = [
        "--appendonly",
        "yes",
        "--appendfilename",
        " a\nb \t'.aof",
        "--dir",
        dir.to_str().unwrap(),
    ];
    let mut first = debug_server(&options);
    assert_eq!(reply_text(&mut first.client(), &["SET", "k", "v"]), "OK");
    first.kill();
    drop(first);
    let second = debug_server(&options);
    assert_eq!(reply_text(&mut loaded(&second), &["GET", "k"]), "v");
    drop(second);
    drop(std::fs::remove_dir_all(&dir));
}

/// Writes a manifest and starts a server on it, which must refuse it and say why.
fn refused_manifest(manifest: &str) -> String {
    let dir = std::env::temp_dir().join(format!(
        "ochre-manifest-{}-{:x}",
        std::process::id(),
        manifest
            .bytes()
            .fold(7_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte)))
    ));
    drop(std::fs::remove_dir_all(&dir));
    std::fs::create_dir_all(dir.join("appendonlydir")).unwrap();
    std::fs::write(dir.join("appendonlydir/appendonly.aof.manifest"), manifest).unwrap();
    let log = dir.join("log");
    let program = ochre_testkit::Program::Ochre.find().unwrap();
    let status = std::process::Command::new(program)
        .args([
            "--port",
            "0",
            "--unixsocket",
            dir.join("socket").to_str().unwrap(),
            "--appendonly",
            "yes",
            "--dir",
            dir.to_str().unwrap(),
            "--logfile",
        ])
        .arg(&log)
        .status()
        .unwrap();
    assert!(!status.success());
    let text = std::fs::read_to_string(&log).unwrap();
    drop(std::fs::remove_dir_all(&dir));
    text
}

#[test]
fn a_damaged_manifest_is_refused_with_the_message_of_redis() {
    simulate!();
    for (manifest, words) in [
        ("", "Found an empty AOF manifest"),
        ("file a seq 1 type i\n\nfile b seq 2 type i\n", "Invalid AOF manifest file format"),
        ("file a seq 1 type x\n", "Unknown AOF file type"),
        ("file a seq 1 type b\nfile b seq 2 type b\n", "Found duplicate base file information"),
        ("file a seq 2 type i\nfile b seq 1 type i\n", "Found a non-monotonic sequence number"),
    ] {
        let log = refused_manifest(manifest);
        assert!(log.contains(words), "{manifest:?}: {log}");
    }
}

/// BGREWRITEAOF while `appendonly` is off writes a base and switches nothing on; DEBUG LOADAOF reads it.
/// The thread of the cancelled rewrite ends a moment after CONFIG SET has replied.
#[test]
fn a_cancelled_rewrite_does_not_refuse_the_next() {
    let server = debug_server(&["--rdb-key-save-delay", "1000000"]);
    let mut client = server.client();
    client.line("DEBUG POPULATE 100");
    client.line("CONFIG SET appendonly yes");
    wait_until("the rewrite", || client.info("persistence", "aof_rewrite_in_progress") == "1");

    let lines = ["CONFIG SET appendonly no", "BGREWRITEAOF"].map(ochre_testkit::line::words);
    assert_eq!(client.pipeline(&lines)[1].error(), None);
}

#[test]
fn a_rewrite_leaves_the_append_only_file_off() {
    let server = debug_server(&["--appendonly", "no", "--save", ""]);
    let mut client = server.client();
    client.cmd(&["SET", "k", "v"]);
    client.cmd(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || {
        let log = server.log();
        assert!(!log.contains("AOF rewrite failed"), "{log}");
        log.contains("Background AOF rewrite finished successfully")
    });
    assert_eq!(client.info("persistence", "aof_enabled"), "0");
    let manifest =
        std::fs::read_to_string(aof_dir(&server).join("appendonly.aof.manifest")).unwrap();
    assert_eq!(manifest, "file appendonly.aof.1.base.rdb seq 1 type b\n");
    client.cmd(&["SET", "later", "v"]);
    assert_eq!(reply_text(&mut client, &["DEBUG", "LOADAOF"]), "OK");
    assert_eq!(client.shown("EXISTS k later"), client.shown("EXISTS k"));
    // Enabling the AOF continues from that base. Disabling it aborts a running rewrite.
    assert_eq!(reply_text(&mut client, &["CONFIG", "SET", "appendonly", "yes"]), "OK");
    wait_until("the first rewrite", || {
        client.info("persistence", "aof_rewrite_in_progress") == "0"
    });
    assert_eq!(client.info("persistence", "aof_enabled"), "1");
    assert_eq!(reply_text(&mut client, &["CONFIG", "SET", "rdb-key-save-delay", "10000000"]), "OK");
    client.cmd(&["BGREWRITEAOF"]);
    assert_eq!(client.info("persistence", "aof_rewrite_in_progress"), "1");
    assert_eq!(reply_text(&mut client, &["CONFIG", "SET", "appendonly", "no"]), "OK");
    wait_until("the rewrite to be given up", || {
        client.info("persistence", "aof_rewrite_in_progress") == "0"
    });
}

/// Files replaced by a rewrite stay in the manifest until their deletion is enabled.
#[test]
fn replaced_files_are_kept_on_demand() {
    let server = debug_server(&["--appendonly", "yes", "--aof-disable-auto-gc", "yes"]);
    let mut client = server.client();
    let rewrites = |client: &mut Client| {
        client.cmd(&["BGREWRITEAOF"]);
        wait_until("the rewrite", || {
            let scheduled = client.info("persistence", "aof_rewrite_scheduled");
            let running = client.info("persistence", "aof_rewrite_in_progress");
            scheduled == "0" && running == "0"
        });
    };
    rewrites(&mut client);
    rewrites(&mut client);
    let dir = server.dir().join("appendonlydir");
    let manifest = || std::fs::read_to_string(dir.join("appendonly.aof.manifest")).unwrap();
    let lines: Vec<String> = manifest().lines().map(|line| line[5..].to_owned()).collect();
    let expected = [
        "appendonly.aof.3.base.rdb seq 3 type b",
        "appendonly.aof.2.incr.aof seq 2 type h",
        "appendonly.aof.2.base.rdb seq 2 type h",
        "appendonly.aof.1.incr.aof seq 1 type h",
        "appendonly.aof.1.base.rdb seq 1 type h",
        "appendonly.aof.3.incr.aof seq 3 type i",
    ];
    assert_eq!(lines, expected);
    assert!(dir.join("appendonly.aof.1.incr.aof").exists());
    client.cmd(&["CONFIG", "SET", "aof-disable-auto-gc", "no"]);
    assert_eq!(manifest().lines().count(), 2);
    assert!(!dir.join("appendonly.aof.1.incr.aof").exists());
}

#[test]
fn the_aof_directory_is_writable_for_its_owner_only() {
    let no_umask = ["sh", "-c", "umask 0; exec \"$@\"", "sh"];
    let server = Server::start_behind(&no_umask, &Program::Ochre, &["--appendonly", "yes"]);
    let dir = wait_for("the directory", || server.dir().join("appendonlydir").metadata().ok());
    assert_eq!(dir.permissions().mode() & 0o022, 0);
}

#[test]
fn a_base_without_a_snapshot_has_only_commands_and_all_data() {
    let dir = ochre_testkit::TempDir::new("commands");
    let options =
        ["--appendonly", "yes", "--aof-use-rdb-preamble", "no", "--enable-debug-command", "yes"];
    let mut server = dir.server(&options);
    let mut client = server.client();
    ochre_testkit::sample::fill(&mut client, 200);
    for command in [
        "FUNCTION LOAD \"#!lua name=l\\nredis.register_function('f', function() return 1 end)\"",
        "EXPIRE list 5000",
        "HEXPIRE hash 5000 FIELDS 1 7",
        "XADD empty MAXLEN 0 5 f v",
        "COPY stream holed",
        "XDEL holed 1-1",
        "COPY set other DB 3",
    ] {
        assert!(client.line(command).error().is_none(), "{command}");
    }
    let look = |client: &mut ochre_testkit::Client| {
        [
            "DEBUG DIGEST",
            "XPENDING stream g",
            "XPENDING holed g",
            "XINFO STREAM empty",
            "FCALL f 0",
            "FT.SEARCH idx a LIMIT 0 0",
        ]
        .map(|command| client.shown(command))
    };
    let before = look(&mut client);
    client.line("BGREWRITEAOF");
    ochre_testkit::raw::wait_until("the rewrite ends", || {
        server.log().contains("rewrite finished successfully")
    });
    let base = std::fs::read(dir.join("appendonlydir/appendonly.aof.2.base.aof")).unwrap();
    let text = String::from_utf8_lossy(&base);
    assert!(
        ["RPUSH", "ZADD", "XCLAIM", "RESTORE"].iter().all(|name| text.contains(name))
            && !text.contains("REDIS0")
    );
    server.kill();
    let server = dir.server(&options);
    assert_eq!(look(&mut server.client()), before);
    assert!(!server.log().contains("no checksum"), "{}", server.log());
}
