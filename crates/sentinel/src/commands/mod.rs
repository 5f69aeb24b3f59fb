//! The SENTINEL command, and the sentinel versions of INFO, ROLE and PUBLISH.
//!
//! The caller has checked the subcommand and its arity. Outputs are executed before the reply is
//! sent, so a vote is persisted before it is announced.

mod help;
mod set;
mod show;

use ochre_base::glob::{Case, matches};
use ochre_base::num::parse_i64;
use ochre_resp::Reply;

use crate::election;
use crate::failover;
use crate::hello;
use crate::machine::Sentinel;
use crate::output::Level;
use crate::primary::{Cause, Primary};

pub(crate) const NO_SUCH: &str = "ERR No such master with that name";

/// Converts an argument to a string. Invalid UTF-8 yields a single replacement character.
pub(crate) fn text(arg: &[u8]) -> &str {
    std::str::from_utf8(arg).unwrap_or("\u{fffd}")
}

impl Sentinel {
    /// Runs a subcommand: `args` are `SENTINEL`, its name and its arguments.
    pub fn command(&mut self, args: &[&[u8]], reply: &mut Reply<'_>) {
        let name = args.get(1).map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match (text(&name), args.get(2..).unwrap_or_default()) {
            ("help", _) => help::help(reply),
            ("masters" | "primaries", _) => self.show_primaries(reply),
            ("master" | "primary", [name]) => self.with(name, reply, Sentinel::show_primary),
            ("slaves" | "replicas", [name]) => self.with(name, reply, Sentinel::show_replicas),
            ("sentinels", [name]) => self.with(name, reply, Sentinel::show_sentinels),
            ("get-master-addr-by-name" | "get-primary-addr-by-name", [name]) => {
                self.address(text(name), reply);
            }
            ("is-master-down-by-addr" | "is-primary-down-by-addr", [host, port, epoch, run_id]) => {
                self.is_down(text(host), port, epoch, text(run_id), reply);
            }
            ("ckquorum", [name]) => self.with(name, reply, |_, primary, reply| {
                check_quorum(primary, reply);
            }),
            ("failover", [name, rest @ ..]) => self.failover(text(name), rest, reply),
            ("reset", [pattern]) => reply.integer(self.reset(pattern)),
            ("remove", [name]) => self.remove(text(name), reply),
            ("monitor", [name, host, port, quorum]) => {
                self.monitor_command(text(name), text(host), port, quorum, reply);
            }
            ("set", [name, options @ ..]) => self.set_command(text(name), options, reply),
            ("config", rest) => self.config_command(rest, reply),
            ("debug", rest) => self.debug_command(rest, reply),
            ("myid", _) => reply.bulk(&self.core.globals.myid),
            ("flushconfig", _) => {
                self.core.persist();
                reply.ok();
            }
            ("pending-scripts", _) => self.show_scripts(reply),
            ("info-cache", names) => self.show_info_cache(names, reply),
            ("simulate-failure", kinds) => self.simulate(kinds, reply),
            _ => {
                let shown = String::from_utf8_lossy(args.get(1).copied().unwrap_or_default());
                reply.error(format!("ERR unknown subcommand '{shown}'. Try SENTINEL HELP."));
            }
        }
    }

    fn with(
        &self,
        name: &[u8],
        reply: &mut Reply<'_>,
        show: impl Fn(&Self, &Primary, &mut Reply<'_>),
    ) {
        match self.primaries.get(text(name)) {
            Some(primary) => show(self, primary, reply),
            None => reply.error(NO_SUCH),
        }
    }

    fn address(&self, name: &str, reply: &mut Reply<'_>) {
        match self.primaries.get(name) {
            Some(primary) => {
                let addr = primary.current_addr();
                reply.array(2);
                reply.bulk(self.core.shown(addr));
                reply.bulk(addr.port.to_string());
            }
            None => reply.null_array(),
        }
    }

    /// Replies whether this sentinel considers a primary down, and votes if asked to.
    fn is_down(
        &mut self,
        host: &str,
        port: &[u8],
        epoch: &[u8],
        run_id: &str,
        reply: &mut Reply<'_>,
    ) {
        const NO_INTEGER: &str = "ERR value is not an integer or out of range";
        let Some(port) = parse_i64(port) else { return reply.error(NO_INTEGER) };
        let Some(epoch) = parse_i64(epoch) else { return reply.error(NO_INTEGER) };
        let port = u16::try_from(port).unwrap_or(0);
        let epoch = u64::try_from(epoch).unwrap_or(0);

        let core = &mut self.core;
        let is_known = self
            .primaries
            .values()
            .any(|it| it.node.addr.host == host && it.node.addr.port == port);
        let asked = if is_known { None } else { core.addr(host, port) };
        let is_it = |primary: &&mut Primary| {
            let addr = &primary.node.addr;
            addr.port == port
                && (addr.host == host || asked.as_ref().is_some_and(|asked| asked.ip == addr.ip))
        };

        let mut down = false;
        let mut leader = "*".to_owned();
        let mut leader_epoch = 0;
        if let Some(primary) = self.primaries.values_mut().find(is_it) {
            down = core.tilt_since.is_none() && primary.node.is_down();
            if run_id != "*" && run_id.len() <= crate::TEXT_MAX {
                let (voted, at) = election::vote(core, primary, epoch, run_id);
                if !voted.is_empty() {
                    leader = voted;
                    leader_epoch = at;
                }
            }
        }

        reply.array(3);
        reply.integer(i64::from(down));
        reply.bulk(leader);
        reply.integer(i64::try_from(leader_epoch).unwrap_or(i64::MAX));
    }

    fn failover(&mut self, name: &str, rest: &[&[u8]], reply: &mut Reply<'_>) {
        let Some(primary) = self.primaries.get_mut(name) else {
            reply.error(NO_SUCH);
            return;
        };
        let cause = match rest {
            [] if failover::answers(&self.core, primary) => Cause::Coordinated,
            [] => Cause::Forced,
            [word] if word.eq_ignore_ascii_case(b"coordinated") => Cause::Coordinated,
            _ => {
                reply.error("ERR Unknown failover option specified");
                return;
            }
        };

        if primary.is_failing_over() {
            reply.error("INPROG Failover already in progress");
            return;
        }
        let no_replica = failover::best_replica(&self.core, primary).is_none();
        let no_primary = cause == Cause::Coordinated && !self.core.is_open(primary.node.link);
        if no_replica || no_primary {
            reply.error("NOGOODSLAVE No suitable replica to promote");
            return;
        }

        let log = format!("Executing user requested FAILOVER of '{name}'");
        self.core.event(Level::Debug, "", log, None);
        failover::start(&mut self.core, primary, cause);
        primary.failover.may_force = rest.is_empty();
        reply.ok();
    }

    /// Resets the primaries whose names match `pattern`. Returns their number.
    fn reset(&mut self, pattern: &[u8]) -> i64 {
        let mut count = 0;
        for (name, primary) in &mut self.primaries {
            if matches(pattern, name.as_bytes(), Case::Sensitive) {
                let to = primary.current_addr().clone();
                if !to.is_same(&primary.node.addr) {
                    // The promotion was already announced under this epoch and cannot be undone.
                    hello::announce_switch(&mut self.core, primary, &to);
                    primary.node.addr = to;
                }
                self.core.reset_primary(primary);
                count += 1;
            }
        }
        if count > 0 {
            self.core.persist();
        }
        count
    }

    fn remove(&mut self, name: &str, reply: &mut Reply<'_>) {
        let Some(primary) = self.primaries.remove(name) else {
            reply.error(NO_SUCH);
            return;
        };
        let text = self.core.describe_primary(&primary);
        self.core.event(Level::Warning, "-monitor", text, None);
        self.core.release_node(&primary.node);
        for replica in primary.replicas.values() {
            self.core.release_node(&replica.node);
        }
        for peer in primary.sentinels.values() {
            self.core.release_node(&peer.node);
        }
        self.core.persist();
        reply.ok();
    }

    fn simulate(&mut self, kinds: &[&[u8]], reply: &mut Reply<'_>) {
        for kind in kinds {
            match text(&kind.to_ascii_lowercase()) {
                "crash-after-election" => self.core.simulated.after_election = true,
                "crash-after-promotion" => self.core.simulated.after_promotion = true,
                "help" => {
                    reply.array(2);
                    reply.bulk("crash-after-election");
                    reply.bulk("crash-after-promotion");
                    return;
                }
                _ => {
                    reply.error("ERR Unknown failure simulation specified");
                    return;
                }
            }
        }
        reply.ok();
    }

    /// Handles PUBLISH, which accepts only hello messages.
    pub fn publish(&mut self, channel: &[u8], message: &[u8], reply: &mut Reply<'_>) {
        if channel != crate::HELLO_CHANNEL.as_bytes() {
            reply.error("ERR Only HELLO messages are accepted by Sentinel instances.");
            return;
        }
        hello::receive(&mut self.core, &mut self.primaries, text(message));
        reply.integer(1);
    }

    /// Writes the reply to ROLE.
    pub fn role(&self, reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk("sentinel");
        reply.array(self.primaries.len());
        for name in self.primaries.keys() {
            reply.bulk(name);
        }
    }

    /// The state that INFO and the metrics show.
    pub fn status(&self) -> Status {
        let watched = |primary: &Primary| Watched {
            name: primary.name.clone(),
            state: match (primary.odown_since, primary.node.is_down()) {
                (Some(_), _) => "odown",
                (None, true) => "sdown",
                (None, false) => "ok",
            },
            address: format!("{}:{}", self.core.shown(&primary.node.addr), primary.node.addr.port),
            replicas: primary.replicas.len(),
            sentinels: primary.sentinels.len() + 1,
        };
        let simulated = &self.core.simulated;
        let refusing = self.core.links.values().find(|link| link.is_refused && link.is_open());
        Status {
            tilt_ms: self.tilt_ms(),
            running_scripts: self.scripts().running(),
            queued_scripts: self.scripts().jobs().len(),
            simulated_failures: u32::from(simulated.after_election)
                + 2 * u32::from(simulated.after_promotion),
            primaries: self.primaries.values().map(watched).collect(),
            refused_by: refusing
                .map(|it| format!("{}:{}", self.core.shown(&it.addr), it.addr.port)),
        }
    }
}

/// A sentinel's state.
#[derive(Debug)]
pub struct Status {
    /// The time spent in TILT mode so far, in milliseconds.
    pub tilt_ms: Option<i64>,
    /// Number of running scripts.
    pub running_scripts: usize,
    /// Number of running and waiting scripts.
    pub queued_scripts: usize,
    /// The bits of SENTINEL SIMULATE-FAILURE.
    pub simulated_failures: u32,
    /// The watched primaries.
    pub primaries: Vec<Watched>,
    /// The address of a server or sentinel that refuses this sentinel's login, if there is one.
    pub refused_by: Option<String>,
}

/// A watched primary.
#[derive(Debug)]
pub struct Watched {
    /// The name under which the primary is monitored.
    pub name: String,
    /// `ok`, `sdown` or `odown`.
    pub state: &'static str,
    /// The primary's host and port.
    pub address: String,
    /// Number of known replicas of the primary.
    pub replicas: usize,
    /// Number of known sentinels of the primary, this one included.
    pub sentinels: usize,
}

fn check_quorum(primary: &Primary, reply: &mut Reply<'_>) {
    let voters = primary.sentinels.len() + 1;
    let usable = 1 + primary.sentinels.values().filter(|peer| !peer.node.is_down()).count();
    let lacks_quorum = usable < primary.options.quorum as usize;
    let lacks_majority = usable < voters / 2 + 1;
    if !lacks_quorum && !lacks_majority {
        reply.status(format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        ));
        return;
    }
    let mut reasons = Vec::new();
    if lacks_quorum {
        reasons
            .push("Not enough available Sentinels to reach the specified quorum for this master");
    }
    if lacks_majority {
        reasons
            .push("Not enough available Sentinels to reach the majority and authorize a failover");
    }
    reply.error(format!("NOQUORUM {usable} usable Sentinels. {}", reasons.join(". ")));
}
