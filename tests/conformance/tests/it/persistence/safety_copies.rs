//! Copies of the data: who may read them, and listing and erasing them.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Program, Server, TempDir};

use super::backups::backup_field;

const AOF: [&str; 2] = ["--appendonly", "yes"];
const SECRET: &str = "a-secret-value";

/// All files below a directory.
fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn with_secret(dir: &Path) -> Vec<PathBuf> {
    let has_it =
        |path: &PathBuf| String::from_utf8_lossy(&fs::read(path).unwrap()).contains(SECRET);
    files(dir).into_iter().filter(has_it).collect()
}

fn rewrite(server: &Server) {
    let done = || server.log().matches("AOF rewrite finished").count();
    let before = done();
    wait_until("a rewrite begins", || server.client().line("BGREWRITEAOF").error().is_none());
    wait_until("the rewrite ends", || done() > before);
}

/// Makes each kind of copy of the secret: by a start, a flush, a backup and a full synchronization.
fn make_copies(dir: &TempDir) -> Server {
    let increment = files(&dir.join("appendonlydir"));
    let increment = increment.iter().find(|it| it.to_string_lossy().ends_with(".incr.aof"));
    let mut file = fs::File::options().append(true).open(increment.unwrap()).unwrap();
    write!(file, "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$99\r\n{SECRET}").unwrap();

    let url = format!("file://{}", dir.join("backups").display());
    let server = dir.server(&["--appendonly", "yes", "--backup-url", &url]);
    let mut client = server.client();
    wait_until("a backup", || backup_field(&mut client, "last_size") != "0");
    rewrite(&server);
    client.ok("FLUSHALL");
    client.ok(&format!("SET k {SECRET}"));
    client.ok("SAVE");

    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    client.follow(primary.port());
    client.await_link();
    client.ok("REPLICAOF NO ONE");
    rewrite(&server);
    server
}

fn directory_with_secret() -> TempDir {
    let dir = TempDir::new("copies");
    let mut server = dir.server(&AOF);
    server.client().ok(&format!("SET k {SECRET}"));
    server.client().ok("SAVE");
    server.kill();
    dir
}

/// Whether the permissions keep all but the owner from a file in `top`.
fn is_private(path: &Path, top: &Path) -> bool {
    let is_closed = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o077 == 0;
    path.ancestors().take_while(|path| *path != top).any(is_closed)
}

#[test]
fn no_copy_or_replacement_is_more_open_than_its_original() {
    for closes_directory in [true, false] {
        let dir = directory_with_secret();
        let close = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
        close(&dir.join("dump.rdb"), 0o600).unwrap();
        if closes_directory {
            close(&dir.join("appendonlydir"), 0o700).unwrap();
        } else {
            files(&dir.join("appendonlydir")).iter().for_each(|it| close(it, 0o600).unwrap());
        }

        let server = make_copies(&dir);
        server.client().ok(&format!("SET k {SECRET}"));
        server.client().ok("SAVE");
        let copies = with_secret(dir.path());
        assert!(copies.len() >= 6, "{copies:?}");
        for path in copies {
            assert!(is_private(&path, dir.path()), "{path:?}");
        }
    }
}

#[test]
fn a_first_aof_is_no_more_open_than_the_snapshot_or_backup_that_it_is_made_from() {
    let dir = directory_with_secret();
    fs::remove_dir_all(dir.join("appendonlydir")).unwrap();
    fs::set_permissions(dir.join("dump.rdb"), Permissions::from_mode(0o600)).unwrap();
    let url = format!("file://{}", dir.join("dump.rdb").display());

    for dir in [&TempDir::new("restored"), &dir] {
        let mut server = dir.server(&["--appendonly", "yes", "--restore-url", &url]);
        server.client().ok(&format!("SET again {SECRET}"));
        server.kill();
        let files = with_secret(dir.path());
        assert!(
            !files.is_empty() && files.iter().all(|it| is_private(it, dir.path())),
            "{files:?}"
        );
    }
}

#[test]
fn a_new_file_follows_the_umask() {
    let dir = TempDir::new("umask");
    let umask = ["sh", "-c", "umask 022 && exec \"$0\" \"$@\""];
    let server = dir.run_behind(&umask, &Program::Ochre, &AOF);
    server.client().ok("SAVE");
    for path in files(dir.path()) {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644, "{path:?}");
    }
}

#[test]
fn one_command_lists_all_copies_and_another_erases_them() {
    let dir = directory_with_secret();
    let server = make_copies(&dir);
    fs::remove_dir_all(dir.join("backups")).unwrap();
    fs::write(dir.join("other.rdb.before-resync"), "of another server").unwrap();
    let run = |option: &str| {
        let mut command = Command::new(Program::Ochre.find().unwrap());
        let output = command.arg("--dir").arg(dir.path()).arg(option).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    let listed = run("--list-copies");
    for name in ["dump.rdb.before-resync", ".cut-at-", "ochre-recovery/dump.rdb."] {
        assert!(listed.contains(name), "{name}: {listed}");
    }
    assert_eq!(run("--list-copies"), listed);

    run("--erase-copies");
    assert_eq!(with_secret(dir.path()), [""; 0].map(PathBuf::from));
    assert_eq!(run("--list-copies"), "Safety copies found: 0\n");
    assert!(dir.join("other.rdb.before-resync").exists());

    server.client().ok("SET after 1");
    drop(server);
    assert_eq!(dir.server(&AOF).client().shown("KEYS *"), "[\"after\"]");
}
