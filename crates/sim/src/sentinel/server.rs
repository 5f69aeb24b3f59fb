//! A model of the server behavior that sentinels observe: role, INFO, PING, the hello channel,
//! REPLICAOF, and replication by offsets.
//!
//! The model replies in real protocol bytes. A restart keeps its data and the role saved by CONFIG
//! REWRITE.
//!
//! Data is a list of `(term, end)` spans. `term` uniquely identifies one server's period as
//! primary, and `end` is the offset after its last write. A replica holds a prefix of its primary's
//! history, or copies it in full.

use std::collections::{BTreeMap, BTreeSet};

use ochre_base::rng::Rng;

use crate::Time;
use crate::net::ConnId;

/// The index of a server's primary, if any.
pub type Follows = Option<usize>;

/// The side effect of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// No side effect.
    None,
    /// The server received REPLICAOF.
    Role,
    /// Publish this message to subscribers.
    Publish(Vec<u8>),
    /// Close the server's other connections.
    KillClients,
}

/// A FAILOVER TO in progress. Writes pause until the target catches up, and then the roles swap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handover {
    /// The target server.
    pub to: usize,
    /// The deadline for the target to catch up.
    pub until: Time,
    /// Whether this server has become a replica.
    pub demoted: bool,
}

/// A model of a server as sentinels see it.
#[derive(Debug, Clone)]
pub struct Server {
    /// The run ID, regenerated at each start.
    pub run_id: String,
    /// The current primary.
    pub follows: Follows,
    /// The primary in the configuration file.
    written: Follows,
    /// `replica-priority`
    pub priority: u32,
    /// The server's writes as `(term, end)` spans, in ascending order of offset.
    pub history: Vec<(u64, u64)>,
    /// The current term, if the server is a primary.
    term: Option<u64>,
    /// The FAILOVER in progress, if any.
    pub handover: Option<Handover>,
    /// Whether the replication link is up.
    pub link_up: bool,
    /// Time at which the replication link went down.
    pub link_down_at: Time,
    /// The server has restarted without its data, and has kept its role since.
    pub has_lost_data: bool,
    /// Time until which a replica keeps its data instead of syncing with a primary that has
    /// restarted empty.
    pub holds_until: Option<Time>,
    /// Connections that listen to hello messages.
    pub listeners: BTreeSet<ConnId>,
    /// Requests between MULTI and EXEC, by connection.
    queued: BTreeMap<ConnId, Vec<Vec<Vec<u8>>>>,
}

/// The address of a server.
pub fn server_ip(index: usize) -> String {
    format!("10.0.0.{}", index + 1)
}

/// The index of the server at an address.
pub fn server_at(ip: &str) -> Option<usize> {
    ip.strip_prefix("10.0.0.")?.parse::<usize>().ok()?.checked_sub(1)
}

/// The port of servers.
pub const SERVER_PORT: u16 = 6379;

impl Server {
    /// Creates a replica of `follows`, or a primary for `None`.
    pub fn new(follows: Follows, priority: u32, rng: &mut Rng) -> Self {
        let mut server = Self {
            run_id: String::new(),
            follows,
            written: follows,
            priority,
            history: Vec::new(),
            term: None,
            handover: None,
            link_up: false,
            link_down_at: 0,
            has_lost_data: false,
            holds_until: None,
            listeners: BTreeSet::new(),
            queued: BTreeMap::new(),
        };
        server.restart(rng, 0);
        server
    }

    /// Restarts the server with the role in its configuration file.
    pub fn restart(&mut self, rng: &mut Rng, now: Time) {
        self.run_id =
            format!("{:040x}", u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64()));
        self.follows = self.written;
        self.handover = None;
        self.link_up = false;
        self.link_down_at = now;
        self.listeners.clear();
        self.queued.clear();
    }

    /// Drops all data, as a crash without persistence does.
    pub fn lose_data(&mut self) {
        self.history = Vec::new();
        self.term = None;
        self.has_lost_data = true;
    }

    /// Discards the state of a closed connection.
    pub fn hung_up(&mut self, conn: ConnId) {
        self.listeners.remove(&conn);
        self.queued.remove(&conn);
    }

    /// The replication offset.
    pub fn offset(&self) -> u64 {
        self.history.last().map_or(0, |(_, end)| *end)
    }

    /// Whether the server has a write, identified by its term and end offset.
    pub fn has(&self, write: (u64, u64)) -> bool {
        self.history.iter().any(|(term, end)| *term == write.0 && *end >= write.1)
    }

    /// Appends a write as a primary. `fresh` is an unused term number.
    pub fn write(&mut self, bytes: u64, fresh: u64) {
        let term = *self.term.get_or_insert(fresh);
        let end = self.offset() + bytes;
        match self.history.last_mut() {
            Some((last, known)) if *last == term => *known = end,
            _ => self.history.push((term, end)),
        }
    }

    /// Copies the primary's history.
    pub fn copy(&mut self, primary: &[(u64, u64)]) {
        if self.history != primary {
            primary.clone_into(&mut self.history);
        }
    }

    /// Switches to the primary `follows`, or becomes a primary for `None`.
    pub fn turn(&mut self, follows: Follows, now: Time) {
        self.term = None;
        if follows != self.follows {
            self.has_lost_data = false;
            self.holds_until = None;
            self.follows = follows;
            self.link_up = false;
            self.link_down_at = now;
        }
    }

    /// Records that the link to its primary is up or down.
    pub fn set_link(&mut self, up: bool, now: Time) {
        if self.link_up && !up {
            self.link_down_at = now;
        }
        self.link_up = up;
    }

    /// Answers a request. `replicas` are the servers that follow this one with their link up.
    pub fn request(
        &mut self,
        conn: ConnId,
        args: &[Vec<u8>],
        replicas: &[usize],
        now: Time,
        out: &mut Vec<u8>,
    ) -> Effect {
        let name = args.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match (name.as_slice(), self.queued.get_mut(&conn)) {
            (b"exec", _) => {
                let requests = self.queued.remove(&conn).unwrap_or_default();
                let mut effect = Effect::None;
                out.extend_from_slice(format!("*{}\r\n", requests.len()).as_bytes());
                for args in requests {
                    match self.request(conn, &args, replicas, now, out) {
                        Effect::None => {}
                        other => effect = other,
                    }
                }
                return effect;
            }
            (b"multi", _) => {
                self.queued.insert(conn, Vec::new());
            }
            (_, Some(queued)) => {
                queued.push(args.to_vec());
                out.extend_from_slice(b"+QUEUED\r\n");
                return Effect::None;
            }
            (b"ping", _) => {
                out.extend_from_slice(b"+PONG\r\n");
                return Effect::None;
            }
            (b"info", _) => {
                let text = self.info(replicas, now);
                out.extend_from_slice(format!("${}\r\n{text}\r\n", text.len()).as_bytes());
                return Effect::None;
            }
            (b"publish", _) => {
                out.extend_from_slice(b":1\r\n");
                return Effect::Publish(args.get(2).cloned().unwrap_or_default());
            }
            (b"subscribe", _) => {
                self.listeners.insert(conn);
                out.extend_from_slice(
                    b"*3\r\n$9\r\nsubscribe\r\n$18\r\n__sentinel__:hello\r\n:1\r\n",
                );
                return Effect::None;
            }
            (b"slaveof" | b"replicaof", _) if self.handover.is_some() => {
                out.extend_from_slice(b"-ERR REPLICAOF not allowed while failing over.\r\n");
                return Effect::None;
            }
            (b"failover", _) => {
                self.failover(args, replicas, now, out);
                return Effect::Role;
            }
            (b"slaveof" | b"replicaof", _) => {
                out.extend_from_slice(b"+OK\r\n");
                self.follow(args, now);
                return Effect::Role;
            }
            (b"config", _) => self.written = self.follows,
            (b"client", _) if args.get(1).is_some_and(|verb| verb == b"KILL") => {
                out.extend_from_slice(b":0\r\n");
                return Effect::KillClients;
            }
            _ => {}
        }
        out.extend_from_slice(b"+OK\r\n");
        Effect::None
    }

    fn follow(&mut self, args: &[Vec<u8>], now: Time) {
        let host = args.get(1).map(|host| String::from_utf8_lossy(host).into_owned());
        self.turn(host.and_then(|host| server_at(&host)), now);
    }

    /// `FAILOVER TO host port TIMEOUT ms` and `FAILOVER ABORT`.
    fn failover(&mut self, args: &[Vec<u8>], replicas: &[usize], now: Time, out: &mut Vec<u8>) {
        let text = |at: usize| args.get(at).map(|arg| String::from_utf8_lossy(arg).into_owned());
        if args.len() == 2 {
            // A server that was already demoted becomes a primary again.
            if let Some(Handover { demoted: true, .. }) = self.handover.take() {
                self.turn(None, now);
            }
            out.extend_from_slice(b"+OK\r\n");
            return;
        }
        let to = text(2).and_then(|host| server_at(&host)).filter(|to| replicas.contains(to));
        let timeout = text(5).and_then(|ms| ms.parse::<Time>().ok());
        match (to, timeout) {
            (Some(to), Some(timeout)) if self.follows.is_none() && self.handover.is_none() => {
                self.handover = Some(Handover { to, until: now + timeout, demoted: false });
                out.extend_from_slice(b"+OK\r\n");
            }
            _ => out.extend_from_slice(b"-ERR FAILOVER cannot begin.\r\n"),
        }
    }

    fn info(&self, replicas: &[usize], now: Time) -> String {
        let mut text = format!("run_id:{}\r\n", self.run_id);
        match self.follows {
            None => {
                let offset = self.offset();
                text.push_str(&format!("role:master\r\nmaster_repl_offset:{offset}\r\n"));
                for (at, replica) in replicas.iter().enumerate() {
                    let ip = server_ip(*replica);
                    text.push_str(&format!("slave{at}:ip={ip},port=6379,state=online\r\n"));
                }
            }
            Some(primary) => {
                let status = if self.link_up { "up" } else { "down" };
                let down = if self.link_up { 0 } else { (now - self.link_down_at) / 1000 };
                text.push_str(&format!(
                    "role:slave\r\nmaster_host:{}\r\nmaster_port:6379\r\n\
                     master_link_status:{status}\r\nmaster_link_down_since_seconds:{down}\r\n\
                     slave_repl_offset:{}\r\nslave_priority:{}\r\n",
                    server_ip(primary),
                    self.offset(),
                    self.priority
                ));
                if self.holds_until.is_some_and(|until| now < until) {
                    text.push_str("master_lost_history:yes\r\n");
                }
            }
        }
        text
    }
}
