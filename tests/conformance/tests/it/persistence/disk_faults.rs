//! Files that a power cut or a broken volume has left behind: R4.1, R4.3.

use std::io::Write;

use ochre_testkit::TempDir;

#[test]
fn an_aof_that_ends_in_zeros_counts_as_truncated() {
    for torn in ["", "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nne", "*1\r\n$5\r\nMULTI\r\n"] {
        let dir = TempDir::new("zeros");
        let mut server = dir.server(&["--appendonly", "yes"]);
        assert_eq!(server.client().shown("SET k old"), "OK");
        server.kill();
        let path = dir.join("appendonlydir/appendonly.aof.1.incr.aof");
        let length = path.metadata().unwrap().len();
        let mut file = std::fs::OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(&[torn.as_bytes(), &[0; 3 << 20]].concat()).unwrap();
        let server = dir.server(&["--appendonly", "yes"]);
        assert_eq!(server.client().shown("GET k"), "\"old\"");
        assert_eq!(path.metadata().unwrap().len(), length);
    }
}

/// A link to itself cannot be looked up, even by root.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_data_file_that_cannot_be_looked_up_prevents_startup() {
    for (name, append_only) in [
        ("dump.rdb", "no"),
        ("dump.rdb", "yes"),
        ("appendonly.aof", "yes"),
        ("appendonlydir/appendonly.aof.manifest", "yes"),
    ] {
        let dir = TempDir::new("loop");
        std::fs::create_dir(dir.join("appendonlydir")).unwrap();
        std::os::unix::fs::symlink(dir.join(name), dir.join(name)).unwrap();
        let mut command = std::process::Command::new("timeout");
        command.arg("30").arg(ochre_testkit::Program::Ochre.find().unwrap());
        command.args(["--port", "0", "--unixsocket", "socket", "--appendonly", append_only]);
        let ended = command.current_dir(dir.path()).output().unwrap();
        let log = String::from_utf8_lossy(&ended.stdout);
        assert_eq!(ended.status.code(), Some(1), "{name}: {log}");
        assert!(log.contains("Too many levels of symbolic links"), "{log}");
    }
}
