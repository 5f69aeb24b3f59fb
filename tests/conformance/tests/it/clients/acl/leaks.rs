//! Ways around the ACL, and texts that a client must not get into others' views: R9.3.

use ochre_testkit::{Client, Server, line, sample};

fn user(server: &Server, rules: &str) -> Client {
    let mut client = server.client();
    assert_eq!(client.shown(&format!("ACL SETUSER eve reset on >pw {rules}")), "OK");
    assert_eq!(client.shown("AUTH eve pw"), "OK");
    client
}

#[test]
fn a_selector_for_another_database_grants_no_key_in_the_selected_one() {
    let server = Server::ochre(&[]);
    sample::fill(&mut server.client(), 1);
    let mut eve = user(&server, "db=0 ~ok:* +@all (db=1 ~* +@all)");
    for command in ["FT.SEARCH idx *", "TS.MGET FILTER l=v", "FT.DROPINDEX idx DD"] {
        let reply = eve.shown(command);
        assert!(reply.starts_with("(err)") || reply == "[]", "{command}: {reply}");
    }
    assert_eq!(server.client().integer("EXISTS doc:1"), 1);
}

#[test]
fn a_user_who_may_only_write_reads_nothing() {
    let server = Server::ochre(&[]);
    sample::fill(&mut server.client(), 3);
    let mut eve = user(&server, "%W~* +@all");
    for command in [
        "CMS.INCRBY cms 1 0",
        "TOPK.INCRBY topk 1 1",
        "TOPK.ADD topk 1",
        "XCLAIM stream g c 0 1-1",
        "XAUTOCLAIM stream g c 0 0",
        "ZADD sorted-set XX INCR 0 m1",
    ] {
        assert!(eve.shown(command).starts_with("(err) NOPERM"), "{command}");
    }
    assert_eq!(eve.integer("ZADD sorted-set 0 incr"), 1);
}

#[test]
fn an_index_cannot_take_the_name_of_an_alias() {
    let server = Server::ochre(&[]);
    sample::fill(&mut server.client(), 1);
    assert_eq!(server.client().shown("FT.ALIASADD shop idx"), "OK");
    let mut eve = user(&server, "~eve:* +@all");
    assert!(eve.shown("FT.CREATE shop PREFIX 1 eve: SCHEMA t TEXT").starts_with("(err)"));
    assert!(server.client().shown("FT.SEARCH shop * NOCONTENT").contains("doc:1"));
}

#[test]
fn monitor_shows_no_password() {
    let server = Server::ochre(&[]);
    let mut eve = user(&server, "+@all");
    let mut monitor = server.client();
    monitor.line("MONITOR");
    for name in ["auth", "keys", "setname"] {
        eve.line(&format!("HELLO 2 SETNAME {name} AUTH eve pw"));
        let shown = line::show(&monitor.reply());
        assert!(shown.contains(name) && !shown.contains("pw"), "{shown}");
    }
}

#[test]
fn a_replica_cannot_inject_a_line_into_info() {
    let server = Server::ochre(&[]);
    for address in ["a\r\nrole:slave", "a,port=1"] {
        let reply = line::show(&server.client().cmd(&["REPLCONF", "ip-address", address]));
        assert!(reply.starts_with("(err)"), "{reply}");
    }
    server.client().cmd(&["REPLICAOF", "a\r\nforged:1", "1"]);
    assert!(!crate::support::reply_text(&mut server.client(), &["INFO"]).contains("\nforged"));
}

#[test]
fn broadcast_tracking_names_only_the_keys_that_the_user_may_read() {
    for is_redirected in [false, true] {
        let server = Server::ochre(&[]);
        let mut admin = server.client();
        let mut eve = user(&server, "db=0 ~a:* %W~w:* +@all (db=1 %R~b:*)");
        let mut other = server.client();
        let redirect = format!("REDIRECT {}", other.integer("CLIENT ID"));
        let option = if is_redirected { &redirect } else { "" };
        assert_eq!(eve.shown(&format!("CLIENT TRACKING ON BCAST {option}")), "OK");

        let receiver = if is_redirected { &mut other } else { &mut eve };
        receiver.line("HELLO 3");

        for (commands, names) in [
            ("SET secret 1; SET w:1 1; MSET a:1 1 b:1 1 secret 2", "a:1"),
            ("SELECT 1; MSET a:2 1 b:2 1", "b:2"),
            ("MOVE a:2 0", "a:2"),
            ("ACL SETUSER eve alldbs allkeys; MOVE b:2 0", "b:2"),
            ("ACL SETUSER eve resetkeys ~c:*; MSET a:3 1 c:3 1", "c:3"),
        ] {
            for command in commands.split("; ") {
                assert_eq!(admin.line(command).error(), None, "{command}");
            }
            let push = crate::support::text_of(&receiver.reply());
            assert_eq!(push, format!("invalidate {names}"), "{commands}");
        }
    }
}
