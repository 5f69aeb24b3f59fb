//! The rules that keep other pages and other people out of the console.
//!
//! | attack | rule |
//! |---|---|
//! | A page whose own name leads to this machine (DNS rebinding) | `Host` is an IP address, `localhost`, or listed |
//! | A page of another origin sends a request | The API needs POST, a header of its own, and a matching `Origin` |
//! | A service on another port of this host gets the cookie | The cookie has half of the token. The page keeps the other half, and sends it in its header |
//! | A flood of logins | The user with the most sessions loses one |
//! | A stolen token | A session ends with its user's rules, after 30 idle minutes, and after 12 hours |
//! | Guessed passwords | Ten failures a minute for each address |
//! | A slip of the hand | Changes are allowed for ten minutes at a time |

use std::collections::HashMap;
use std::net::IpAddr;

use ochre_base::clock::SteadyTime;

use crate::http::{Request, Response};

const MINUTE_MS: i64 = 60_000;
const IDLE_MS: i64 = 30 * MINUTE_MS;
const LIFE_MS: i64 = 12 * 60 * MINUTE_MS;
const CHANGES_MS: i64 = 10 * MINUTE_MS;
const SESSIONS_MAX: usize = 256;
const FAILURES_MAX: u32 = 10;
/// Maximum number of addresses whose failed logins are counted. While the table is full, all other
/// addresses must wait too.
const ADDRESSES_MAX: usize = 4096;

/// The host of `host:port`, `[ip]:port` or `host`.
fn without_port(authority: &str) -> &str {
    let cut =
        authority.rsplit_once(':').filter(|(_, port)| port.bytes().all(|it| it.is_ascii_digit()));
    cut.map_or(authority, |(host, _)| host)
}

fn ip_of(host: &str) -> Option<IpAddr> {
    host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host).parse().ok()
}

/// Returns the request's host, unless it is a name that a stranger's DNS could control.
pub fn check_host<'a>(request: &Request<'a>, listed: &str) -> Result<&'a str, Response> {
    let host = without_port(request.header("host").unwrap_or_default());
    let mut names = listed.split_ascii_whitespace().chain(["localhost"]);
    if ip_of(host).is_some() || names.any(|name| name.eq_ignore_ascii_case(host)) {
        Ok(host)
    } else {
        Err(Response::text(403, "This host name is not in the directive console-hosts."))
    }
}

/// Whether a host means the browser's own machine.
pub fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || ip_of(host).is_some_and(|ip| ip.is_loopback())
}

/// Whether a proxy says that it has passed the request on.
pub fn is_forwarded(request: &Request<'_>) -> bool {
    ["forwarded", "x-forwarded-for", "x-real-ip", "via"].iter().any(|name| request.has(name))
}

/// Fails unless the console's own page has sent this request. A proxy may have added TLS.
pub fn check_origin(request: &Request<'_>) -> Result<(), Response> {
    let origin = request.header("origin").and_then(|it| it.split_once("://")).map(|(_, rest)| rest);
    let is_same = origin.is_some() && origin == request.header("host");
    if request.method == "POST" && is_same && request.has("ochre-console") {
        Ok(())
    } else {
        Err(Response::text(403, "The request does not come from the console's page."))
    }
}

/// The session cookie. Its name has the port, because browsers share cookies between ports.
#[derive(Debug)]
pub struct Cookie {
    name: String,
    attributes: &'static str,
}

impl Cookie {
    /// The cookie of the console on `port`.
    pub fn new(port: u16, has_tls: bool) -> Self {
        let attributes = if has_tls {
            "Path=/; HttpOnly; SameSite=Strict; Secure"
        } else {
            "Path=/; HttpOnly; SameSite=Strict"
        };
        Self { name: format!("ochre-{port}"), attributes }
    }

    /// The request's session token: the first half comes from the cookie, the second from a header.
    pub fn token(&self, request: &Request<'_>) -> Option<String> {
        let mut pairs =
            request.header("cookie")?.split(';').filter_map(|it| it.trim().split_once('='));
        let (_, first_half) = pairs.find(|(name, _)| *name == self.name)?;
        Some([first_half, request.header("ochre-console")?].concat())
    }

    /// The response to a login. Its cookie has the first half of the token, its body the second.
    pub fn hand_over(&self, token: &str) -> Response {
        let (first_half, second_half) = token.split_at(token.len() / 2);
        Response::text(200, second_half).with_cookie(self.set(first_half))
    }

    /// The value of `Set-Cookie` that stores a text.
    fn set(&self, text: &str) -> String {
        format!("{}={text}; {}", self.name, self.attributes)
    }

    /// The value of `Set-Cookie` that removes the cookie.
    pub fn clear(&self) -> String {
        format!("{}; Max-Age=0", self.set(""))
    }
}

/// One login.
#[derive(Debug)]
pub struct Session<U> {
    /// The user, as it was at the login.
    pub user: U,
    user_name: Vec<u8>,
    began_ms: SteadyTime,
    used_ms: SteadyTime,
    changes_until_ms: SteadyTime,
}

impl<U> Session<U> {
    /// Begins or ends the time in which commands may change something.
    pub fn allow_changes(&mut self, allowed: bool, now_ms: SteadyTime) {
        self.changes_until_ms = now_ms + if allowed { CHANGES_MS } else { 0 };
    }

    /// The remaining time in which the session may make changes, in milliseconds.
    pub fn changes_left_ms(&self, now_ms: SteadyTime) -> i64 {
        (self.changes_until_ms - now_ms).max(0)
    }
}

/// The sessions, by token.
#[derive(Debug)]
pub struct Sessions<U>(HashMap<String, Session<U>>);

impl<U> Default for Sessions<U> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<U> Sessions<U> {
    /// Begins a session and returns its token. May evict another session to make room.
    pub fn begin(
        &mut self,
        user: U,
        user_name: &[u8],
        random: [u8; 32],
        now_ms: SteadyTime,
    ) -> String {
        if self.0.len() >= SESSIONS_MAX {
            self.make_room();
        }
        let token = String::from_iter(random.map(|byte| format!("{byte:02x}")));
        let session = Session {
            user,
            user_name: user_name.to_vec(),
            began_ms: now_ms,
            used_ms: now_ms,
            changes_until_ms: now_ms,
        };
        self.0.insert(token.clone(), session);
        token
    }

    /// Evicts the longest-idle session of the user with the most sessions.
    fn make_room(&mut self) {
        let mut counts: HashMap<&[u8], usize> = HashMap::new();
        for session in self.0.values() {
            *counts.entry(&session.user_name).or_default() += 1;
        }
        let chosen = self
            .0
            .iter()
            .max_by_key(|(_, it)| (counts[&*it.user_name], std::cmp::Reverse(it.used_ms)));
        if let Some(token) = chosen.map(|(token, _)| token.clone()) {
            self.end(&token);
        }
    }

    /// Looks up the session of a token. Ends the session instead if it has expired or its user has
    /// changed.
    pub fn find(
        &mut self,
        token: &str,
        now_ms: SteadyTime,
        is_current: impl Fn(&U) -> bool,
    ) -> Option<&mut Session<U>> {
        let it = self.0.get(token)?;
        if now_ms - it.used_ms > IDLE_MS || now_ms - it.began_ms > LIFE_MS || !is_current(&it.user)
        {
            self.end(token);
        }
        let session = self.0.get_mut(token)?;
        session.used_ms = now_ms;
        Some(session)
    }

    /// Ends a session.
    pub fn end(&mut self, token: &str) {
        self.0.remove(token);
    }
}

/// Failed logins by host: the time of the first in the current minute, and their number.
#[derive(Debug, Default)]
pub struct Attempts(HashMap<String, (SteadyTime, u32)>);

impl Attempts {
    /// Fails if `addr` has to wait before it tries again.
    pub fn check(&mut self, addr: &str, now_ms: SteadyTime) -> Result<(), Response> {
        self.0.retain(|_, (since_ms, _)| now_ms - *since_ms < MINUTE_MS);
        let failures = self.0.get(without_port(addr)).map(|(_, failures)| *failures);
        if failures.map_or(self.0.len() < ADDRESSES_MAX, |failures| failures < FAILURES_MAX) {
            Ok(())
        } else {
            Err(Response::text(429, "Too many logins have failed. Wait for a minute."))
        }
    }

    /// Counts a failed login.
    pub fn failed(&mut self, addr: &str, now_ms: SteadyTime) {
        self.0.entry(without_port(addr).to_owned()).or_insert((now_ms, 0)).1 += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::{Parsed, parse};

    #[test]
    fn only_addresses_and_listed_names_are_hosts() {
        let is_allowed = |host: &&str| {
            let input = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
            matches!(parse(input.as_bytes(), 0), Parsed::Complete(it) if check_host(&it, "a db.example").is_ok())
        };
        assert!(
            ["localhost", "LOCALHOST:1", "10.0.0.1:80", "[::1]", "[::1]:8", "db.example:1"]
                .iter()
                .all(is_allowed)
        );
        let foreign = [
            "",
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.nip.io:1",
            "localhost:1@x",
            "a\r\nHost: a",
        ];
        assert!(!foreign.iter().any(is_allowed));
    }

    #[test]
    fn a_session_ends_when_it_is_idle_old_or_its_user_has_changed() {
        let mut sessions = Sessions::default();
        let [idle, old, changed] =
            [1, 2, 3].map(|byte| sessions.begin((), b"user", [byte; 32], SteadyTime::ZERO));
        assert!(sessions.find(&idle, SteadyTime::from_millis(IDLE_MS + 1), |()| true).is_none());
        assert!((1..=24).all(|step| {
            sessions.find(&old, SteadyTime::from_millis(step * IDLE_MS), |()| true).is_some()
        }));
        assert!(sessions.find(&old, SteadyTime::from_millis(LIFE_MS + 1), |()| true).is_none());
        let session = sessions.find(&changed, SteadyTime::from_millis(5), |()| true).unwrap();
        assert_eq!(session.changes_left_ms(SteadyTime::from_millis(5)), 0);
        session.allow_changes(true, SteadyTime::from_millis(5));
        assert_eq!(
            [6, CHANGES_MS + 5].map(|ms| session.changes_left_ms(SteadyTime::from_millis(ms))),
            [CHANGES_MS - 1, 0]
        );
        assert!(
            sessions.find(&changed, SteadyTime::from_millis(6), |()| false).is_none()
                && sessions.0.is_empty()
        );
    }

    #[test]
    fn ten_failures_stop_one_host_for_a_minute() {
        let mut attempts = Attempts::default();
        for port in 0..10 {
            assert!(attempts.check("[::1]:1", SteadyTime::ZERO).is_ok());
            attempts.failed(&format!("[::1]:{port}"), SteadyTime::ZERO);
        }
        assert!(
            attempts.check("[::1]:99", SteadyTime::from_millis(MINUTE_MS - 1)).is_err()
                && attempts.check("[::2]:1", SteadyTime::from_millis(1)).is_ok()
        );
        assert!(attempts.check("[::1]:99", SteadyTime::from_millis(MINUTE_MS)).is_ok());
    }
}
