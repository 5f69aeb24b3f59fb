//! TTLs of set members.

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server};

use super::{check, check_alone, restart};
use crate::support::debug_server;

#[test]
fn members_get_and_lose_ttls() {
    check_alone(
        r#"
        SADDEX s EX 1000 MEMBERS 2 a b ==> (int) 1
        SADD s a c ==> (int) 1
        STTL s MEMBERS 3 a c none ==> [(int) 1000, (int) -1, (int) -2]
        SADDEX s KEEPTTL MEMBERS 1 a ==> (int) 0
        SADDEX s MNX EX 5 MEMBERS 2 a new ==> (int) 0
        SADDEX s MXX EX 5 MEMBERS 2 a new ==> (int) 0
        SADDEX none MXX MEMBERS 1 a ==> (int) 0
        SADDEX s MEMBERS 1 b ==> (int) 1
        SEXPIRE s 2000 NX MEMBERS 3 a b none ==> [(int) 0, (int) 1, (int) -2]
        SEXPIRE s 1500 GT MEMBERS 3 a b c ==> [(int) 1, (int) 0, (int) 0]
        SPEXPIREAT s 4000000000001 LT MEMBERS 2 a c ==> [(int) 0, (int) 1]
        SEXPIRETIME s MEMBERS 1 c ==> [(int) 4000000001]
        SPEXPIRETIME s MEMBERS 1 c ==> [(int) 4000000000001]
        SPERSIST s MEMBERS 3 c c none ==> [(int) 1, (int) -1, (int) -2]
        SMOVE s other a ==> (int) 1
        STTL other MEMBERS 1 a ==> [(int) 1500]
        SEXPIRE s 0 MEMBERS 1 b ==> [(int) 2]
        SADDEX s PXAT 1 MEMBERS 1 c ==> (int) 1
        EXISTS s none ==> (int) 0
        SPTTL s MEMBERS 2 a b ==> [(int) -2, (int) -2]
        SADDEX s EX 1 PX 1 MEMBERS 1 a ==> (err) ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified
        HSET h a 1
        STTL h MEMBERS 1 a ==> (err) WRONGTYPE Operation against a key holding the wrong kind of value
        HTTL other FIELDS 1 a ==> (err) WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
}

#[test]
fn a_stored_result_has_the_ttls_of_its_sources() {
    check_alone(
        r#"
        SADDEX one EX 1000 MEMBERS 3 a b only
        SADDEX two EX 2000 MEMBERS 1 a
        SADD two b
        SUNIONSTORE out one two ==> (int) 3
        STTL out MEMBERS 2 a b ==> [(int) 2000, (int) 1000]
        SINTERSTORE out one two ==> (int) 2
        STTL out MEMBERS 2 a b ==> [(int) 1000, (int) 1000]
        SDIFFSTORE out one two ==> (int) 1
        STTL out MEMBERS 1 only ==> [(int) 1000]
        "#,
    );
}

/// Gives `s` the member `live`, and `count` members that have expired but are still stored.
fn fill_with_expired(client: &mut Client, count: usize) {
    let members = String::from_iter((0..count).map(|id| format!(" {id}")));
    check(client, "DEBUG SET-ACTIVE-EXPIRE 0\nSADD s live");
    check(client, &format!("SADDEX s PX 1 MEMBERS {count}{members}"));
    wait_until("the members have expired", || client.integer("SISMEMBER s 0") == 0);
}

#[test]
fn an_expired_member_is_in_no_reply() {
    for count in [3, 1000] {
        let server = debug_server(&[]);
        let mut client = server.client();
        fill_with_expired(&mut client, count);
        assert_eq!(client.integer("SCARD s"), 1 + count as i64);
        check(
            &mut client,
            r#"
            SADD other 0 1 live
            SMEMBERS s ==> ["live"]
            SMISMEMBER s 1 live ==> [(int) 0, (int) 1]
            SRANDMEMBER s ==> "live"
            SRANDMEMBER s 5 ==> ["live"]
            SRANDMEMBER s -2 ==> ["live", "live"]
            SSCAN s 0 COUNT 5000 ==> ["0", ["live"]]
            SORT s ALPHA ==> ["live"]
            SINTER other s ==> ["live"]
            SINTERCARD 2 s other ==> (int) 1
            SUNION s none ==> ["live"]
            SDIFFSTORE out other s ==> (int) 2
            SMOVE s other 1 ==> (int) 0
            SREM s 2 ==> (int) 0
            SADD s 0 ==> (int) 1
            STTL s MEMBERS 1 0 ==> [(int) -1]
            SREM s 0 ==> (int) 1
            SPOP s 5 ==> ["live"]
            SPOP s ==> (nil)
            "#,
        );
    }
}

#[test]
fn members_expire_by_themselves_on_a_primary_and_its_replica() {
    let [primary, replica] = [(); 2].map(|()| debug_server(&["--repl-diskless-sync-delay", "0"]));
    let (mut client, mut copy) = (primary.client(), replica.client());
    fill_with_expired(&mut client, 1000);
    copy.follow(primary.port());
    copy.await_link();
    check(&mut copy, r#"SMEMBERS s ==> ["live"]"#);

    check(&mut client, "SADDEX gone PX 1 MEMBERS 1 a\nDEBUG SET-ACTIVE-EXPIRE 1");
    for server in [&mut client, &mut copy] {
        wait_until("only one member is stored", || {
            server.integer("SCARD s") == 1 && server.integer("DBSIZE") == 1
        });
    }
}

fn rdb_version(server: &Server) -> String {
    server.client().ok("SAVE");
    let file = std::fs::read(server.dir().join("dump.rdb")).unwrap();
    String::from_utf8_lossy(&file[..9]).into_owned()
}

#[test]
fn a_restart_keeps_ttls_and_revives_no_member() {
    let with_commands = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];
    for options in [&[][..], &with_commands[..2], &with_commands] {
        let mut server = debug_server(options);
        let mut client = server.client();
        fill_with_expired(&mut client, 1000);
        check(&mut client, "SADDEX s PXAT 4000000000000 MEMBERS 1 later\nSAVE\nBGREWRITEAOF");
        wait_until("the rewrite has ended", || {
            client.info("persistence", "aof_rewrite_in_progress") == "0"
        });

        let again = restart(&mut server, options);
        check(
            &mut again.client(),
            r#"
            SORT s ALPHA ==> ["later", "live"]
            SPEXPIRETIME s MEMBERS 2 later live ==> [(int) 4000000000000, (int) -1]
            "#,
        );
    }
}

#[test]
fn only_a_file_with_a_new_feature_has_the_new_version() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    check(&mut client, "SADD s a");
    let usual = rdb_version(&server);

    for (with, without) in [
        ("SEXPIRE s 1000 MEMBERS 1 a", "SPERSIST s MEMBERS 1 a"),
        ("BLESS SET s NO-EVICT", "BLESS CLEAR s NO-EVICT"),
    ] {
        check(&mut client, with);
        assert_eq!(rdb_version(&server), "REDIS0017");
        check(&mut client, without);
        assert_eq!(rdb_version(&server), usual);
    }
}

#[test]
fn a_key_keeps_its_ttl_everywhere_when_its_last_subkey_expires_and_returns() {
    let writes = [
        ("SADDEX k PX 1 MEMBERS 1 a", "SADD k a"),
        ("SADDEX k PX 1 MEMBERS 1 a", "SADDEX k EX 1000 MEMBERS 2 a b"),
        ("SADDEX k PX 1 MEMBERS 1 a", "SADDEX k KEEPTTL MEMBERS 1 a"),
        ("SADDEX k PX 1 MEMBERS 1 a", "SADD other a\nSMOVE other k a"),
        ("HSETEX k PX 1 FIELDS 1 a 1", "HSET k a 2"),
        ("HSETEX k PX 1 FIELDS 1 a 1", "HSETNX k a 2"),
        ("HSETEX k PX 1 FIELDS 1 a 1", "HINCRBY k a 2"),
        ("HSETEX k PX 1 FIELDS 1 a 1", "HINCRBYFLOAT k a 2"),
        ("HSETEX k PX 1 FIELDS 1 a 1", "HSETEX k KEEPTTL FIELDS 2 a 2 a 3"),
        ("HSETEX k PX 1 FIELDS 1 a 1", "HSETEX k FNX EX 1000 FIELDS 1 a 2"),
    ];
    let options = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
    let [mut primary, replica] = [&options[..], &[]].map(debug_server);
    let (mut client, mut copy) = (primary.client(), replica.client());
    copy.follow(primary.port());
    copy.await_link();
    client.ok("DEBUG SET-ACTIVE-EXPIRE 0");

    for (db, (first, second)) in writes.iter().enumerate() {
        let lasting = "EXPIREAT k 4000000000\nBLESS SET k NO-EVICT";
        check(&mut client, &format!("SELECT {db}\nMULTI\n{first}\n{lasting}\nEXEC"));
        let read = if first.starts_with('S') { "SISMEMBER k a" } else { "HEXISTS k a" };
        wait_until("the subkey has expired", || client.integer(read) == 0);
        check(&mut client, second);
    }
    check(&mut client, "WAIT 1 0 ==> (int) 1");

    let again = restart(&mut primary, &options);
    for client in [&mut copy, &mut again.client()] {
        for db in 0..writes.len() {
            let expected = "EXPIRETIME k ==> (int) 4000000000\nBLESS GET k ==> [\"NO-EVICT\"]";
            check(client, &format!("SELECT {db}\n{expected}"));
        }
    }
}
