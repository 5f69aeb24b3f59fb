//! PING, ECHO, HELLO, AUTH, RESET, QUIT, SELECT, and the ways to connect: R2.1.

use ochre_testkit::oracle::{Norm, Pair, Resp};
use ochre_testkit::tier::skip;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, Value};

use crate::{check, redis7_pair};

#[test]
fn ping_echo_and_unknown_commands_match_redis() {
    check(
        r#"
        PING
        PING hello
        PING a b
        ECHO hi
        ECHO
        ECHO a b
        NOSUCH
        NOSUCH a b
        NOSUCH <a*200> <b*200>
        <X*200>
        "NO SUCH" x
        ""
        nosuch "line\r\nbreak"
        TIME x
        ~size TIME
        LOLWUT VERSION x
        ~kind LOLWUT
        ~kind LOLWUT VERSION 5 1 1 1
        RESET
        RESET x
        "#,
    );
}

#[test]
fn hello_matches_redis() {
    let mut pair = redis7_pair(&[]);
    pair.restart(Resp::Two, "hello");
    // The map names the server and its version, which differ; its shape may not.
    for args in [&["HELLO"][..], &["HELLO", "2"], &["HELLO", "3"], &["HELLO", "3", "SETNAME", "me"]]
    {
        pair.run(args, &[Norm::Size]);
    }
    pair.script(
        r#"
        CLIENT GETNAME
        HELLO 1
        HELLO 4
        HELLO x
        HELLO 3 foo
        HELLO 3 SETNAME
        HELLO 3 SETNAME "a b"
        ~size HELLO 3 AUTH default wrong
        ~code HELLO 3 AUTH nobody pass
        HELLO 3 AUTH default
        ~size HELLO 2
        GET none
        BLPOP none 0.01
        "#,
    );
    let (ours, _) = pair.client("a");
    let reply = ours.line("HELLO 3");
    let Value::Map(fields) = reply else { panic!("HELLO 3 gave no map") };
    let names: Vec<_> = fields.iter().filter_map(|(k, _)| k.bytes()).collect();
    let expected = ["server", "version", "proto", "id", "mode", "role", "modules"];
    assert_eq!(names, expected.map(str::as_bytes));
    pair.finish();
}

#[test]
fn nulls_in_both_protocols_match_redis() {
    check(
        r#"
        GET none
        BLPOP none 0.01
        LPOP none
        LPOP none 1
        ZSCORE none a
        LPOS none a
        RANDOMKEY
        SPOP none
        ZRANK none a
        OBJECT ENCODING none
        HMGET none a
        ZMSCORE none a b
        SRANDMEMBER none 3
        "#,
    );
}

#[test]
fn requirepass_and_auth_match_redis() {
    let mut pair = redis7_pair(&["--requirepass", "secret"]);
    pair.script(
        r#"
        PING
        GET k
        SET k v
        NOSUCH =?> (err) NOAUTH Authentication required.
        MULTI
        ECHO x
        ~code HELLO 3
        AUTH wrong
        AUTH a b c
        AUTH
        AUTH nobody secret
        AUTH secret
        PING
        AUTH default secret
        AUTH default wrong
        PING
        RESET
        PING
        ~size HELLO 3 AUTH default secret
        PING
        CONFIG SET requirepass other
        PING
        b: PING
        b: AUTH secret
        b: AUTH other
        CONFIG SET requirepass ""
        c: PING
        c: AUTH anything
        "#,
    );
    pair.finish();
}

#[test]
fn reset_forgets_the_session() {
    check(
        r#"
        SELECT 3
        CLIENT SETNAME me
        MULTI
        RESET
        CLIENT GETNAME
        EXEC
        SET in0 v
        SELECT 0
        EXISTS in0
        WATCH k
        RESET
        b: SET k 1
        MULTI
        PING
        EXEC
        "#,
    );
}

#[test]
fn quit_answers_and_closes() {
    for program in Program::ochre_and(&[Program::Redis7]) {
        let server = Server::start(&program, &[]);
        let mut client = server.client();
        client.send_raw(b"SET k v\r\nQUIT\r\nGET k\r\n");
        assert_eq!(client.until_closed(), b"+OK\r\n+OK\r\n", "{program:?}");
    }
}

#[test]
fn a_unix_socket_serves_clients() {
    let server = Server::ochre(
        &[&NO_PASSWORD[..], &["--unixsocket", "ochre.sock", "--unixsocketperm", "700"]].concat(),
    );
    let path = server.dir().join("ochre.sock");
    let mut client = Client::connect_unix(&path);
    assert_eq!(client.shown("SET k v"), "OK");
    assert_eq!(server.client().shown("GET k"), "\"v\"");
}

#[test]
fn an_ipv6_address_serves_clients() {
    let server = Server::ochre(&[&NO_PASSWORD[..], &["--bind", "127.0.0.1", "::1"]].concat());
    match std::net::TcpStream::connect(("::1", server.port())) {
        Ok(mut stream) => {
            use std::io::{Read, Write};
            stream.write_all(b"PING\r\n").unwrap();
            let mut reply = [0; 7];
            stream.read_exact(&mut reply).unwrap();
            assert_eq!(&reply, b"+PONG\r\n");
        }
        Err(error) => {
            // Some containers have no IPv6 at all; a listener that is merely missing must fail.
            let own = std::net::TcpListener::bind(("::1", 0));
            assert!(own.is_err(), "::1 exists, but the server refuses: {error}");
            skip("this machine has no ::1");
        }
    }
}

#[test]
fn a_client_beyond_maxclients_is_refused() {
    for program in Program::ochre_and(&[Program::Redis7]) {
        let server = Server::start(&program, &["--maxclients", "3"]);
        let mut clients: Vec<_> = (0..3).map(|_| server.client()).collect();
        for client in &mut clients {
            // The startup probe may still be closing its connection.
            let answer = client.try_cmd(&["PING"]);
            if answer.is_err() {
                *client = server.client();
                client.cmd(&["PING"]);
            }
        }
        let mut fourth = server.client();
        assert_eq!(fourth.until_closed(), b"-ERR max number of clients reached\r\n");
        clients.pop();
        ochre_testkit::raw::wait_for("there is room again", || {
            server.client().try_cmd(&["PING"]).ok().filter(|v| v.error().is_none())
        });
    }
}

#[test]
fn protected_mode_admits_loopback() {
    let server = Server::ochre(&["--protected-mode", "yes"]);
    assert_eq!(server.client().shown("PING"), "PONG");
}

#[test]
fn many_connections_are_served_at_once() {
    let server = Server::ochre(&["--io-threads", "2"]);
    let mut clients: Vec<_> = (0..600).map(|_| server.client()).collect();
    for (i, client) in clients.iter_mut().enumerate() {
        client.send(&["SET", &format!("k{i}"), &i.to_string()]);
        client.send(&["GET", &format!("k{i}")]);
    }
    for (i, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.reply(), Value::Status(b"OK".to_vec()));
        assert_eq!(client.reply(), Value::Bulk(i.to_string().into_bytes()));
    }
    let connected = clients[0].info("clients", "connected_clients");
    assert_eq!(connected, "600");
}

#[test]
fn idle_clients_are_closed_after_the_timeout() {
    simulate!();
    let server = Server::ochre(&["--timeout", "1"]);
    let mut idle = server.client();
    idle.cmd(&["PING"]);
    let mut blocked = server.client();
    blocked.send(&["BLPOP", "q", "0"]);
    assert_eq!(idle.until_closed(), b"");
    server.client().line("RPUSH q v");
    assert_eq!(blocked.reply().items().map(<[Value]>::len), Some(2));
}

#[test]
fn two_servers_run_on_one_host() {
    // R2.2: by port, with separate data.
    let a = Server::ochre(&[]);
    let b = Server::ochre(&[]);
    a.client().line("SET k a");
    b.client().line("SET k b");
    assert_eq!(a.client().shown("GET k"), "\"a\"");
    assert_eq!(b.client().shown("GET k"), "\"b\"");
}

#[test]
fn shutdown_ends_the_process() {
    for how in ["SHUTDOWN NOSAVE", "SHUTDOWN", "SHUTDOWN NOW", "SHUTDOWN FORCE NOSAVE"] {
        let mut server = Server::ochre(&[]);
        let mut client = server.client();
        client.send(&ochre_testkit::line::words(how));
        assert_eq!(client.until_closed(), b"", "{how}");
        assert_eq!(server.await_exit(), Some(0), "{how}");
    }
    let mut pair = Pair::recorded(&Program::Redis7, &[], &[]);
    pair.script("SHUTDOWN foo\nSHUTDOWN SAVE NOSAVE\nSHUTDOWN ABORT\nSHUTDOWN NOSAVE ABORT");
    pair.finish();
}

#[test]
fn replies_before_authentication_match_redis() {
    for program in Program::ochre_and(&[Program::Redis7]) {
        let server = Server::start(&program, &["--requirepass", "secret"]);
        let raw = |bytes: &[u8]| {
            let mut client = server.client();
            // The server may close before all is sent.
            let _ = client.try_send_raw(bytes);
            String::from_utf8_lossy(&client.until_closed()).into_owned()
        };
        assert_eq!(raw(b"*11\r\n"), "-ERR Protocol error: unauthenticated multibulk length\r\n");
        assert_eq!(
            raw(b"*1\r\n$16385\r\n"),
            "-ERR Protocol error: unauthenticated bulk length\r\n"
        );
        let mut client = server.client();
        client.send(&["ECHO", &"x".repeat(16384)]);
        assert_eq!(client.reply().error(), Some(&b"NOAUTH Authentication required."[..]));
    }

    let mut pair = redis7_pair(&["--requirepass", "secret"]);
    pair.script(
        r#"
        a: GET k
        b: AUTH secret
        b: CONFIG SET requirepass ""
        a: SET k v
        a: GET k
        "#,
    );
    pair.finish();
}
