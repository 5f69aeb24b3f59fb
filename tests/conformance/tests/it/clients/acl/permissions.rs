//! Enforcement of ACLs: commands, keys, channels, databases, logins and the log of refusals.

use ochre_testkit::line::show;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, NO_PASSWORD, Server};

use crate::peers::personality::same;

/// Redis 8.8 does not check the keys of a transaction again at EXEC. Ochre does in every mode.
#[test]
fn command_and_key_permissions_match_redis_and_valkey() {
    same(
        &[],
        r#"
        ACL SETUSER a on nopass +get +set +mget +strlen +select +multi +exec +discard +eval +copy ~k* %R~r*
        a: AUTH a x
        a: ACL WHOAMI
        a: GET k
        a: GET x
        a: GET r
        a: SET r 1
        a: SET k 1
        a: SET r 1 GET
        a: COPY r k
        a: COPY k r
        a: MGET k x y
        a: PING
        a: GET
        a: NOSUCH
        a: CONFIG
        a: CONFIG GET x
        a: CONFIG NOSUCH
        a: SUBSCRIBE x
        a: DEBUG SEGFAULT
        a: EVAL "return redis.pcall('get', 'x')" 0
        a: EVAL "return redis.pcall('ping')" 0
        a: EVAL "return redis.acl_check_cmd('get', 'x')" 0
        a: EVAL "return redis.acl_check_cmd('get', 'k')" 0
        a: MULTI
        a: PING
        a: GET x
        a: GET k
        a: EXEC
        a: MULTI
        a: GET k
        ACL SETUSER a -get
        a: EXEC
        -a: MULTI
        -a: SET k 1
        ACL SETUSER a resetkeys
        -a: EXEC
        ACL SETUSER a ~k* +publish &*
        a: MULTI
        a: PUBLISH x y
        ACL SETUSER a resetchannels
        a: EXEC
        a: MULTI
        ACL SETUSER a -exec +get
        a: EXEC
        a: DISCARD
        ACL LOG 1
        ACL SETUSER s on nopass (+sort ~k) (+sort_ro ~k ~x*)
        s: AUTH s s
        s: SORT k BY x*
        s: SORT k GET x*
        s: SORT_RO k GET #
        s: SORT k BY nosort
        s: SORT k STORE y
        ACL SETUSER s (+sort ~k %W~*)
        s: SORT k BY x*
        ACL SETUSER s (+sort ~k %R~*)
        s: SORT k BY x* GET y*
        ACL SETUSER d on nopass +select|0 +config|get +debug|object
        d: AUTH d x
        d: SELECT 0
        d: SELECT 1
        d: CONFIG GET none
        d: CONFIG SET x y
        ACL SETUSER e on nopass (+mget ~key) (+mget ~key ~other) +select
        e: AUTH e e
        e: MGET key other
        e: MGET other some
        ACL LOG 1
        "#,
    );
}

#[test]
fn channel_permissions_match_redis_and_valkey() {
    same(
        &[],
        r#"
        ACL SETUSER e on nopass +@all ~* resetchannels &foo &bar*
        e: AUTH e e
        e: PUBLISH foo x
        e: PUBLISH zap x
        e: SPUBLISH zap x
        e: SPUBLISH bar1 x
        e: PSUBSCRIBE bar
        e: SUBSCRIBE foo zz
        e: SSUBSCRIBE zz
        e: PSUBSCRIBE bar*
        e: PSUBSCRIBE foo
        e: SUBSCRIBE barz
        ACL SETUSER e &more
        e: PING
        ACL SETUSER e resetchannels &foo &barz &bar*
        e: PING
        ACL SETUSER e resetchannels &foo
        e: PING
        ACL SETUSER p on nopass +@all allchannels
        p: AUTH p p
        p: SSUBSCRIBE any
        ACL SETUSER p resetchannels
        p: PING
        "#,
    );
}

#[test]
fn auth_matches_redis_and_valkey() {
    same(
        &NO_PASSWORD,
        r#"
        AUTH x
        AUTH a b c
        AUTH none x
        AUTH default anything
        ACL SETUSER f on >p +acl|whoami +client|id
        f: AUTH f q
        f: AUTH f p
        f: ACL WHOAMI
        f: CLIENT LIST
        f: HELLO 2 AUTH f q
        f: HELLO 9 AUTH f p
        f: RESET
        f: ACL WHOAMI
        f: AUTH f p
        ACL SETUSER f off
        f: ACL WHOAMI
        f: AUTH f p
        g: PING
        ACL SETUSER default >p
        g: PING
        AUTH x
        AUTH p
        ACL SETUSER f on
        h: PING
        h: AUTH f p
        h: RESET
        h: PING
        h: HELLO 3
        h: HELLO 2 AUTH none p
        h: AUTH f p
        h: AUTH default p
        h: PING
        ACL SETUSER default nopass
        i: PING
        CONFIG SET requirepass secret
        ACL GETUSER default
        j: PING
        j: AUTH p
        j: AUTH secret
        CONFIG SET requirepass ""
        ACL GETUSER default
        CLIENT KILL USER nosuch
        CLIENT KILL USER f
        f: PING
        ACL SETUSER k on nopass +@all
        k: AUTH k k
        ACL DELUSER k
        k: PING
        k: PING
        ACL SETUSER k on nopass +acl|deluser +acl|whoami
        l: AUTH k k
        l: ACL DELUSER k
        l: PING
        "#,
    );
}

#[test]
fn acl_dryrun_matches_redis_and_valkey() {
    same(
        &[],
        r#"
        SET k v
        ACL SETUSER u +@all -@dangerous -client|id %R~read* %W~write* %RW~rw* &chan
        ACL DRYRUN none get k
        ACL DRYRUN u nosuch
        ACL DRYRUN u config nosuch
        ACL DRYRUN u config
        ACL DRYRUN u get
        ACL DRYRUN u get a b
        ACL DRYRUN u
        ACL DRYRUN u get read
        ACL DRYRUN u get write
        ACL DRYRUN u config get x
        ACL DRYRUN u client id
        ACL DRYRUN u debug object x
        ACL DRYRUN u exists write
        ACL DRYRUN u exists nothing
        ACL DRYRUN u object encoding write
        ACL DRYRUN u memory usage nothing
        ACL DRYRUN u set read v
        ACL DRYRUN u set write v
        ACL DRYRUN u set write v get
        ACL DRYRUN u bitfield read get u4 0
        ACL DRYRUN u bitfield read set u4 0 1
        ACL DRYRUN u sort read store write
        ACL DRYRUN u sort read store read
        ACL DRYRUN u eval x 1 read
        ACL DRYRUN u eval_ro x 1 read
        ACL DRYRUN u eval x 0 read
        ACL DRYRUN u eval x -1 read
        ACL DRYRUN u eval x 3 rw read
        ACL DRYRUN u georadius read1 1 1 1 m storedist write
        ACL DRYRUN u georadius read1 1 1 1 m storedist read2
        ACL DRYRUN u sintercard 2 read write
        ACL DRYRUN u publish chan x
        ACL DRYRUN u spublish other x
        ACL DRYRUN u sunsubscribe other
        ACL DRYRUN u psubscribe ch*
        ACL DRYRUN u auth x
        ACL DRYRUN u blpop rw read 0
        ACL DRYRUN u lmove read write left left
        ACL DRYRUN u xread streams read other 0 0
        ACL DRYRUN u zunionstore write 2 read read
        ACL DRYRUN u zunionstore read 2 read read
        ACL DRYRUN u smove rw write m
        ACL DRYRUN u getdel read
        ACL DRYRUN u getex write
        ACL DRYRUN u incr rw
        ACL DRYRUN u incr write
        ACL DRYRUN u append write x
        ACL DRYRUN u pfcount write
        ACL DRYRUN u hset write f v
        ACL DRYRUN u watch nothing
        "#,
    );
}

#[test]
fn database_permissions_match_valkey() {
    same(
        &[],
        r#"
        V ACL SETUSER a on nopass +@all ~* &* db=0,1
        V ACL GETUSER a
        V ACL SETUSER a db=2,0,2
        V ACL LIST
        V ACL SETUSER a DB=3 (db=5 +get) (alldbs +ping)
        V ACL GETUSER a
        V ACL SETUSER a resetdbs
        V ACL LIST
        V ACL SETUSER a db=
        V ACL SETUSER a db=1,x
        V ACL SETUSER a db=1,,2
        V ACL SETUSER a db=-1
        V ACL SETUSER a db=99999999999
        V ACL SETUSER a clearselectors db=0,1
        V a: AUTH a x
        V a: GET k
        V a: SELECT 1
        V a: SELECT 2
        V a: SWAPDB 0 1
        V a: SWAPDB 0 3
        V a: COPY k k2 DB 1
        V a: COPY k k2 DB 3
        V a: MOVE k 3
        V a: FLUSHALL
        V a: FLUSHDB
        V a: EVAL "return redis.pcall('select', 3)" 0
        V a: MULTI
        V a: SELECT 3
        V a: EXEC
        V a: MULTI
        V a: GET k
        V ACL SETUSER a resetdbs db=3
        V a: EXEC
        V a: PING
        V a: DBSIZE
        V a: OBJECT HELP
        V a: WATCH k
        V a: UNWATCH
        V a: SELECT 3
        V a: DBSIZE
        V ACL DRYRUN a get k
        V ACL DRYRUN a select 4
        V ACL DRYRUN a move k 4
        V ACL DRYRUN a copy a b DB 4
        V ACL DRYRUN a publish x y
        V ACL DRYRUN a eval x 0
        V ACL DRYRUN a config get x
        V ACL DRYRUN a swapdb 3 4
        V ACL DRYRUN a flushall
        V ACL LOG 2
        "#,
    );
}

#[test]
fn acl_log_matches_redis_and_valkey() {
    same(
        &[],
        r#"
        ACL LOG
        ACL SETUSER a on nopass +get ~k +eval +multi +exec +client
        a: AUTH a x
        a: GET x
        a: GET x
        a: PING
        a: GET x
        a: CONFIG GET x
        a: MULTI
        a: PING
        a: EXEC
        a: EVAL "return redis.pcall('ping')" 0
        a: EVAL "return redis.pcall('get', 'y')" 0
        a: AUTH b x
        a: auth b x
        a: HELLO 2 AUTH b x
        ACL LOG
        ACL LOG 2
        ACL LOG 0
        CONFIG SET acllog-max-len 3
        a: GET z
        ACL LOG
        ACL LOG RESET
        ACL LOG
        CONFIG SET acllog-max-len 0
        a: GET z
        ACL LOG
        "#,
    );
}

/// An ACL change applies on all event loops by the time ACL SETUSER replies.
#[test]
fn an_acl_change_applies_to_all_event_loops_at_once() {
    let server = Server::ochre(&["--io-threads", "4"]);
    let mut operator = server.client();
    operator.line("ACL SETUSER u on nopass +get ~*");
    let mut others: Vec<Client> = (0..8).map(|_| server.client()).collect();
    for client in &mut others {
        assert_eq!(client.shown("AUTH u u"), "OK");
    }
    for round in 0..50 {
        let (rule, refused) = if round % 2 == 0 { ("-get", true) } else { ("+get", false) };
        operator.line(&format!("ACL SETUSER u {rule}"));
        for client in &mut others {
            assert_eq!(client.shown("GET k").contains("NOPERM"), refused, "round {round}");
        }
    }
    operator.line("ACL DELUSER u");
    for client in &mut others {
        let answer = client.try_cmd(&["GET", "k"]);
        assert!(answer.is_err() || show(&answer.unwrap()).contains("NOAUTH"));
    }
}

#[test]
fn a_blocked_client_is_not_served_after_it_loses_its_permission() {
    let server = Server::ochre(&["--io-threads", "2"]);
    let mut admin = server.client();
    let mut first = server.client();
    let mut second = server.client();
    admin.line("ACL SETUSER u on nopass +@all allkeys");
    first.line("AUTH u x");
    first.send(&["BLPOP", "list", "0"]);
    wait_until("one waits", || admin.info("clients", "blocked_clients") == "1");
    second.send(&["BLPOP", "list", "0"]);
    wait_until("two wait", || admin.info("clients", "blocked_clients") == "2");
    admin.line("ACL SETUSER u resetkeys");
    admin.line("RPUSH list x");
    assert_eq!(show(&first.reply()), "(err) NOPERM No permissions to access a key");
    assert_eq!(show(&second.reply()), r#"["list", "x"]"#);
}

#[test]
fn a_login_ends_subscriptions_that_the_new_user_may_not_have() {
    let server = Server::ochre(&[]);
    let mut admin = server.client();
    let mut subscriber = server.client();
    assert_eq!(admin.shown("ACL SETUSER bob on nopass resetchannels +@all"), "OK");
    subscriber.send_raw(b"HELLO 3\r\nSUBSCRIBE news\r\n");
    let mut await_receivers = |count: i64| {
        ochre_testkit::raw::wait_until("the number of subscribers", || {
            admin.integer("PUBLISH news x") == count
        });
    };
    await_receivers(1);
    subscriber.send(&["AUTH", "bob", "x"]);
    await_receivers(0);
}
