//! Only a user who may change the primary can send a hello message (CVE-2026-125944).

use ochre_testkit::{Client, Program, Server, line};

use super::watch::{Kind, Watcher, eventually, watch};
use super::{fail_over, settled, three};

/// The rights that Redis documents for the user of a sentinel.
const SENTINEL_RULES: &str = "allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite \
    +role +publish +info +client|setname +client|kill +script|kill";

/// A hello that moves the primary `m` to port 1.
const FORGERY: &str = "PUBLISH __sentinel__:hello 127.0.0.1,2,abcd,9,m,127.0.0.1,1,9";

fn as_user(mut client: Client, rules: &str) -> Client {
    assert_eq!(client.shown(&format!("ACL SETUSER eve reset on >pw &* {rules}")), "OK");
    assert_eq!(client.shown("AUTH eve pw"), "OK");
    client
}

#[test]
fn a_hello_on_a_server_needs_the_right_to_replicaof() {
    let server = Server::ochre(&[]);
    let script = r#"EVAL "return redis.call('publish', '__sentinel__:hello', 'x')" 0"#;

    for (rules, is_allowed) in [
        ("", false),
        ("+@all -@dangerous", false),
        ("+replicaof|no", false),
        ("+replicaof", true),
        ("+slaveof", true),
        ("(+slaveof)", true),
    ] {
        let mut eve = as_user(server.client(), &format!("+publish +eval +multi {rules}"));
        assert_eq!(eve.integer("PUBLISH news x"), 0);
        assert_eq!(eve.line(FORGERY).error().is_none(), is_allowed, "{rules}");
        assert_eq!(eve.line(script).error().is_none(), is_allowed, "{rules}");

        eve.line("MULTI");
        assert_eq!(eve.shown(FORGERY) == "QUEUED", is_allowed, "{rules}");
    }
}

#[test]
fn a_hello_on_a_sentinel_needs_the_right_to_sentinel_set() {
    let server = Server::ochre(&[]);
    let watcher = watch(Kind::Ochre, server.port(), 2);

    let mut eve = as_user(watcher.client(), "+publish +sentinel|masters");
    assert!(eve.shown(FORGERY).starts_with("(err) NOPERM"));
    assert_eq!(watcher.primary_port(), server.port());

    let mut eve = as_user(watcher.client(), "+publish +sentinel|set");
    assert_eq!(eve.integer(FORGERY), 1);
    assert_eq!(watcher.primary_port(), 1);
}

#[test]
fn a_replicated_hello_needs_no_right() {
    simulate!();
    let servers = three(&Program::Ochre);
    let mut listener = servers[1].client();
    assert_eq!(listener.shown("ACL SETUSER default -replicaof -slaveof"), "OK");
    listener.line("SUBSCRIBE __sentinel__:hello");

    servers[0].client().line(FORGERY);
    assert!(line::show(&listener.reply()).contains("abcd"));
}

fn fails_over_with_the_documented_user(kind: Kind) {
    let mut servers = three(&Program::Ochre);
    for server in &servers {
        let user = format!("ACL SETUSER watcher on >pw {SENTINEL_RULES}");
        assert_eq!(server.client().shown(&user), "OK");
    }

    let lines = ["sentinel auth-user m watcher", "sentinel auth-pass m pw"];
    let watchers = [(); 3].map(|()| Watcher::new(kind, servers[0].port(), 2, &lines));
    settled(&watchers);

    let promoted = fail_over(&mut servers, &watchers);
    eventually("the new primary takes writes", || {
        servers[promoted].client().try_cmd(&["SET", "k", "w"]).is_ok_and(|it| it.error().is_none())
    });
}

#[test]
fn ochre_sentinels_fail_over_with_the_documented_user() {
    simulate!();
    fails_over_with_the_documented_user(Kind::Ochre);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis8_sentinels_fail_over_with_the_documented_user() {
    fails_over_with_the_documented_user(Kind::Redis8);
}
