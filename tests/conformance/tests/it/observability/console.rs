//! Attacks on the console, without a browser.

use std::io::Write;

use ochre_testkit::{NO_PASSWORD, Server, line, login, push_command};

use super::{Response, connect, exchange, get, open_port, response};
use crate::clients::tls::setup::{Setup, TlsClient};

/// The headers that the console's own page sends.
const OWN: &str = "Host: localhost:1\r\nOrigin: http://localhost:1\r\nOchre-Console: 1\r\n";

/// A browser's view of one server.
struct Page {
    port: u16,
    cookie: String,
    /// The half of the token that the page keeps.
    secret: String,
}

impl Page {
    fn open(server: &Server) -> Page {
        Page {
            port: open_port(&mut server.client(), "console-port"),
            cookie: String::new(),
            secret: "none".into(),
        }
    }

    /// Sends commands, one on each line.
    fn post_with(&self, headers: &str, action: &str, commands: &str) -> Response {
        let mut body = Vec::new();
        for command in commands.lines() {
            push_command(&mut body, &line::words(command));
        }
        let headers =
            headers.replace("Ochre-Console: 1", &format!("Ochre-Console: {}", self.secret));
        let cookie = &self.cookie;
        let length = body.len();
        let head = format!(
            "POST /api/{action} HTTP/1.1\r\n{headers}Cookie: {cookie}\r\nContent-Length: {length}\r\n\r\n"
        );
        exchange(self.port, &[head.as_bytes(), &body].concat())
    }

    fn post(&self, action: &str, commands: &str) -> Response {
        self.post_with(OWN, action, commands)
    }

    fn log_in(&mut self, words: &str) {
        let Response { head, body, .. } = self.post("login", words);
        self.secret = body.trim().into();
        let cookie = head.lines().find_map(|line| line.strip_prefix("Set-Cookie: "));
        let (cookie, attributes) = cookie.and_then(|it| it.split_once(';')).expect(&head);
        assert!(attributes.contains("HttpOnly") && attributes.contains("SameSite=Strict"));
        self.cookie = cookie.into();
    }
}

fn logged_in() -> (Server, Page) {
    let server = Server::ochre(&[]);
    let mut page = Page::open(&server);
    let (user, password) = login(server.port()).unwrap();
    page.log_in(&format!("{user} {password}"));
    (server, page)
}

#[test]
fn the_log_names_the_address_and_the_page_forbids_foreign_code() {
    let (server, page) = logged_in();
    assert!(server.log().contains(&format!("http://127.0.0.1:{}/", page.port)), "{}", server.log());
    let index = get(page.port, "/");
    assert!(index.status == 200 && index.body.contains("<script"));
    assert!(index.head.contains("default-src") && index.head.contains("frame-ancestors 'none'"));
    assert!(!index.head.contains("unsafe-"));
    assert_eq!(get(page.port, "/../../etc/passwd").status, 404);
}

#[test]
fn another_origin_or_host_gets_nothing() {
    let (server, page) = logged_in();
    assert_eq!(page.post("allow-changes", "").status, 200);
    for headers in [
        "Host: localhost:1\r\nOrigin: http://evil.example\r\nOchre-Console: 1\r\n",
        "Host: localhost:1\r\nOrigin: http://localhost:2\r\nOchre-Console: 1\r\n",
        "Host: localhost:1\r\nOrigin: null\r\nOchre-Console: 1\r\n",
        "Host: localhost:1\r\nOrigin: http://localhost:1\r\n",
        "Host: localhost:1\r\nOchre-Console: 1\r\n",
        "Host: evil.example\r\nOrigin: http://evil.example\r\nOchre-Console: 1\r\n",
    ] {
        assert_eq!(page.post_with(headers, "commands", "SET k v").status, 403, "{headers}");
    }
    assert_eq!(server.client().integer("EXISTS k"), 0);
    server.client().line("CONFIG SET console-hosts db.example");
    let listed = "Host: db.example\r\nOrigin: https://db.example\r\nOchre-Console: 1\r\n";
    assert_eq!(page.post_with(listed, "commands", "SET k v").status, 200);
    assert_eq!(server.client().integer("EXISTS k"), 1);
}

#[test]
fn a_cookie_ends_with_its_user() {
    let (server, mut page) = logged_in();
    let mut admin = server.client();
    for change in ["ACL DELUSER eve", "ACL SETUSER eve off", "ACL SETUSER eve resetpass >other"] {
        admin.line("ACL SETUSER eve reset on >pw ~mine:* +@all");
        page.log_in("eve pw");
        let body = page.post("commands", "GET mine:1\nGET yours").body;
        assert!(body.starts_with("_\r\n") && body.contains("-NOPERM"), "{body}");
        admin.line(change);
        assert_eq!(page.post("commands", "GET mine:1").status, 401, "{change}");
        admin.line("ACL SETUSER eve reset on >pw ~mine:* +@all");
        assert_eq!(page.post("commands", "GET mine:1").status, 401, "{change}");
    }
    page.log_in("eve pw");
    assert_eq!(page.post("logout", "").status, 200);
    assert_eq!(page.post("commands", "PING").status, 401);
}

#[test]
fn a_service_on_another_port_cannot_use_the_cookie() {
    let (_server, page) = logged_in();
    let thief = Page { port: page.port, cookie: page.cookie.clone(), secret: "1".into() };
    assert_eq!(thief.post("commands", "PING").status, 401);
    assert_eq!(page.post("commands", "PING").status, 200);
}

#[test]
fn many_logins_of_one_user_end_no_session_of_another() {
    let (server, admin) = logged_in();
    server.client().line("ACL SETUSER eve on >pw");
    let mut eve = Page { port: admin.port, cookie: String::new(), secret: "none".into() };
    for _ in 0..300 {
        eve.log_in("eve pw");
    }
    assert_eq!(admin.post("commands", "PING").status, 200);
}

#[test]
fn a_browser_behind_a_proxy_is_not_local() {
    let server = Server::ochre(&["--enable-debug-command", "local"]);
    let mut page = Page::open(&server);
    let (user, password) = login(server.port()).unwrap();
    page.log_in(&format!("{user} {password}"));
    page.post("allow-changes", "");
    assert!(page.post("commands", "DEBUG SLEEP 0").body.starts_with("+OK"));
    let forwarded = format!("{OWN}X-Forwarded-For: 192.0.2.1\r\n");
    let body = page.post_with(&forwarded, "commands", "DEBUG SLEEP 0").body;
    assert!(body.contains("DEBUG command not allowed"), "{body}");
}

#[test]
fn writes_need_allow_changes_and_no_command_switches_the_user() {
    let (server, page) = logged_in();
    for command in ["SET k v", "flushall", "EVAL_RO 1 0", "CONFIG SET hz 5", "ACL LOG reset"] {
        assert_eq!(page.post("commands", &format!("PING\n{command}")).status, 423, "{command}");
    }
    page.post("allow-changes", "");
    for command in ["AUTH default sesame", "HELLO 3", "RESET", "PSYNC ? -1"] {
        assert_eq!(page.post("commands", command).status, 403, "{command}");
    }
    assert_eq!(page.post("commands", "SET k v\nFLUSHDB").status, 200);
    assert!(server.client().shown("RECOVER LIST").contains(r#""name", "console""#));
    page.post("forbid-changes", "");
    assert_eq!(page.post("commands", "SET k v").status, 423);
    assert_eq!(page.post("commands", "MULTI\nSET k v\nEXEC").status, 423);
    assert_eq!(page.post("commands", "MULTI\nGET k\nEXEC").status, 200);
}

#[test]
fn guessing_passwords_is_slowed_and_logged() {
    let (server, page) = logged_in();
    let statuses = Vec::from_iter((0..11).map(|_| page.post("login", "default wrong").status));
    assert_eq!(statuses, [[403; 10].as_slice(), &[429]].concat());
    assert_eq!(page.post("login", "default sesame").status, 429);
    assert_eq!(server.client().info("stats", "acl_access_denied_auth"), "10");
    assert!(server.client().shown("ACL LOG").contains(r#""reason", "auth""#));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn slow_and_huge_requests_block_no_other_client() {
    let (_server, page) = logged_in();
    let mut slow = Vec::from_iter((0..200).map(|_| connect(page.port)));
    // The server may have closed the oldest ones already.
    for stream in &mut slow {
        drop(stream.write_all(b"POST /api/login HTTP/1.1\r\nHo"));
    }
    assert!(page.post("commands", "PING").body.contains("+PONG"));
    let huge = format!("POST /api/login HTTP/1.1\r\n{OWN}Content-Length: 9999999999\r\n\r\n");
    assert_eq!(exchange(page.port, huge.as_bytes()).status, 413);
    let mut endless = connect(page.port);
    drop(endless.write_all(format!("GET / HTTP/1.1\r\nA: {}", "a".repeat(40_000)).as_bytes()));
    assert_eq!(response(endless).status, 431);
    assert_eq!(exchange(page.port, b"FLUSHALL\r\n\r\n").status, 400);
    let ended = std::io::Read::read_to_end(slow.last_mut().unwrap(), &mut Vec::new());
    assert!(ended.is_ok(), "a request that never ends is closed: {ended:?}");
}

#[test]
fn there_is_no_way_round_protected_mode() {
    let server = Server::ochre(&NO_PASSWORD);
    let mut page = Page::open(&server);
    page.log_in("default ''");
    assert_eq!(page.post("commands", "PING").status, 200);
    let proxied = format!("{OWN}X-Forwarded-For: 192.0.2.1\r\n");
    let remote = "Host: 192.0.2.1\r\nOrigin: http://192.0.2.1\r\nOchre-Console: 1\r\n";
    for headers in [&proxied, remote] {
        assert_eq!(page.post_with(headers, "commands", "PING").status, 403);
    }
    let refusal = server.client().shown("CONFIG SET console-bind 0.0.0.0");
    assert!(refusal.contains("needs console-tls"), "{refusal}");
    assert_eq!(get(page.port, "/").status, 200);
}

#[test]
fn the_console_speaks_tls() {
    let setup = Setup::new("console");
    let server = setup.server(&["--tls-auth-clients", "no", "--console-tls", "yes"]);
    assert_eq!(server.plain.client().shown("CONFIG SET tls-port 0"), "OK");
    let port = Page::open(&server.plain).port;
    let mut browser = TlsClient::connect(port, &setup.client_config(None)).unwrap();
    browser.talk(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", b"HTTP/1.1 200");
    browser.until(b"</html>");
    let refusal = server.plain.client().shown("CONFIG SET console-bind 0.0.0.0");
    assert!(refusal.contains("needs a password"), "{refusal}");
}
