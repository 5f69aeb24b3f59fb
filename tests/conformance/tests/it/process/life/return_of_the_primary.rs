//! The primary fails, its replica is promoted, and the old primary comes back as a replica and
//! takes over again: with the shared password, and with a user who may only replicate.

use ochre_testkit::{Client, Server, TempDir, Value};

use super::{ADMIN, FILES, Setup, connect, fill, start};
use crate::replication::replica::{same, write};

const SETUPS: [Setup<'_>; 2] = [
    Setup {
        name: "one password",
        options: &["--requirepass", "pw", "--masterauth", "pw"],
        later: &[],
        login: Some(("default", "pw")),
    },
    Setup {
        name: "a user for replicas",
        #[rustfmt::skip]
        options: &[
            "--user", "admin", "on", ">secret", "~*", "&*", "+@all",
            "--user", "replica", "on", ">other", "+psync", "+replconf", "+ping",
            "--user", "default", "off",
            "--masteruser", "replica", "--masterauth", "other",
        ],
        later: &[],
        login: ADMIN,
    },
];

fn promote(client: &mut Client) {
    assert_eq!(client.cmd(&["REPLICAOF", "NO", "ONE"]), Value::Status(b"OK".to_vec()));
}

fn go_through(setup: &Setup<'_>, options: &[&str]) {
    let dirs = [TempDir::new("primary"), TempDir::new("replica")];
    let begin = |at: usize| -> (Server, Client) {
        let server = start(&dirs[at], setup, options, false);
        let client = connect(&server, setup);
        (server, client)
    };
    let (mut primary, mut a) = begin(0);
    let (replica, mut b) = begin(1);
    fill(&mut a, setup);
    b.follow(primary.port());
    write(&mut a, 1, 300);
    same(&mut a, &mut [&mut b]);
    primary.kill();
    promote(&mut b);
    write(&mut b, 2, 300);
    // The old primary loads its data and becomes a replica.
    let (primary, mut a) = begin(0);
    a.follow(replica.port());
    same(&mut b, &mut [&mut a]);
    write(&mut b, 3, 100);
    same(&mut b, &mut [&mut a]);
    // Switch back while the other server is still running.
    promote(&mut a);
    b.follow(primary.port());
    write(&mut a, 4, 100);
    same(&mut a, &mut [&mut b]);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_failed_primary_returns_as_a_replica_with_passwords() {
    for (setup, (_, options)) in SETUPS.iter().zip([FILES[0], FILES[1]]) {
        go_through(setup, options);
    }
}
