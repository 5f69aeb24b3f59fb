//! Shutdown by command and by signal: R2.4.

use std::fs;

use ochre_testkit::Server;
use ochre_testkit::child::signal;
use ochre_testkit::raw::wait_until;

#[test]
fn pending_replies_are_sent_before_the_exit() {
    let mut server = Server::ochre(&["--io-threads", "2"]);
    let mut client = server.client();
    client.cmd(&["SET", "k", &"v".repeat(300_000)]);
    let mut waiting = server.client();
    waiting.send(&["GET", "k"]);
    waiting.reply();
    for _ in 0..20 {
        client.send(&["GET", "k"]);
    }
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(client.until_closed().len(), 20 * (300_000 + 11));
    assert_eq!(server.await_exit(), Some(0));
    assert_eq!(waiting.until_closed(), b"");
}

#[test]
fn a_second_interrupt_ends_the_process_at_once() {
    let mut server = Server::ochre(&["--enable-debug-command", "yes", "--io-threads", "1"]);
    let mut client = server.client();
    // Block the event loop, so that the first signal cannot complete the shutdown.
    client.send(&["DEBUG", "SLEEP", "60"]);
    wait_until("the loop sleeps", || {
        let mut probe = server.client();
        probe.timeout(std::time::Duration::from_millis(100));
        probe.try_cmd(&["PING"]).is_err()
    });
    signal(server.pid(), "-HUP");
    signal(server.pid(), "-INT");
    wait_until("it is noted", || server.log().contains("Received SIGINT"));
    assert!(server.is_alive());
    signal(server.pid(), "-INT");
    assert_eq!(server.await_exit(), Some(1));
    assert!(server.log().contains("You insist... exiting now."));
}

#[test]
fn a_signal_that_asks_for_a_snapshot_does_not_lose_data() {
    let mut server = Server::ochre(&["--shutdown-on-sigterm", "save"]);
    // A directory in the file's place: the snapshot fails.
    fs::create_dir(server.dir().join("dump.rdb")).unwrap();
    signal(server.pid(), "-TERM");
    wait_until("it is noted", || server.log().contains("can't exit"));
    let mut client = server.client();
    assert_eq!(client.shown("PING"), "PONG");
    client.line("CONFIG SET shutdown-on-sigterm nosave");
    signal(server.pid(), "-TERM");
    assert_eq!(server.await_exit(), Some(0));
}

#[test]
fn only_a_second_interrupt_gives_up_the_final_save() {
    for (interrupts, code) in [(1, 0), (2, 1)] {
        let mut server = Server::ochre(&["--save", "3600 1", "--rdb-key-save-delay", "100000000"]);
        let mut client = server.client();
        let mut other = server.client();
        client.line("SET k v");
        client.send(&["SHUTDOWN"]);
        let unfinished = server.dir().join(format!("temp-{}.rdb", server.pid()));
        wait_until("it saves", || unfinished.exists());
        let interrupt = || signal(server.pid(), "-INT");
        interrupt();
        wait_until("it is handled", || server.log().contains("Received SIGINT"));
        match interrupts {
            1 => other.send(&["CONFIG", "SET", "rdb-key-save-delay", "0"]),
            _ => interrupt(),
        }
        assert_eq!(server.await_exit(), Some(code));
        assert_eq!(server.dir().join("dump.rdb").exists(), code == 0);
        for entry in std::fs::read_dir(server.dir()).unwrap() {
            let name = entry.unwrap().file_name();
            assert!(!name.to_string_lossy().starts_with("temp-"), "{name:?}");
        }
    }
}
