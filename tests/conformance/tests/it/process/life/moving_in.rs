//! Data directories of Redis and Valkey: Ochre takes one over, changes the data, and the peer gets
//! it back.

use ochre_testkit::{Client, Program, Server, TempDir};

use super::FILES;
use crate::persistence::save_format::fill;

/// The compared state: all values of all databases, an expiry, and a function.
fn contents(client: &mut Client) -> String {
    let expiry = client.shown("PEXPIRETIME expires");
    let function = client.shown("FCALL one 0");
    format!("{:?}, {expiry}, {function}", client.digest())
}

/// Shuts a server down cleanly, which saves a snapshot if it has save points.
fn end(mut server: Server) {
    // The connection closes without a reply.
    drop(server.client().try_cmd(&["SHUTDOWN"]));
    assert_eq!(server.await_exit(), Some(0));
}

fn there_and_back(peer: &Program) {
    // "AOF, always" and "AOF, everysec" leave the same files.
    for (files, options) in [FILES[0], FILES[1], FILES[3]] {
        let what = format!("{}, {files}", peer.name());
        let dir = TempDir::new("moving-in");
        let theirs = dir.run(peer, options);
        let mut client = theirs.client();
        fill(&mut client);
        let before = contents(&mut client);
        end(theirs);
        let ours = dir.run(&Program::Ochre, options);
        let mut client = ours.client();
        assert_eq!(contents(&mut client), before, "{what}: taken over");
        for line in ["DEL text", "RPUSH list late", "HSET hash late x", "XADD stream * f v"] {
            let reply = client.shown(line);
            assert!(!reply.starts_with("(err)"), "{what}: {line}: {reply}");
        }
        let changed = contents(&mut client);
        assert_ne!(changed, before, "{what}");
        end(ours);
        let theirs = dir.run(peer, options);
        assert_eq!(contents(&mut theirs.client()), changed, "{what}: given back");
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_directory_of_redis_7_is_taken_over_and_given_back() {
    there_and_back(&Program::Redis7);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_directory_of_redis_8_is_taken_over_and_given_back() {
    there_and_back(&Program::Redis8);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_directory_of_valkey_9_is_taken_over_and_given_back() {
    there_and_back(&Program::Valkey9);
}
