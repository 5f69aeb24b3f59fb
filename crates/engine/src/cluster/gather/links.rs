//! One command's connections to the nodes.
//!
//! A connection returns to the shared idle ones only if no reply is outstanding. Any other is closed,
//! which stops its part and ends its freeze.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::clock::Ticks;
use ochre_base::token;
use ochre_cluster::view::Health;
use ochre_cluster::{NodeId, View};
use ochre_command::wire::{self, MALFORMED};
use ochre_command::{ReplyError, Result};
use ochre_resp::parse::Value;
use ochre_resp::push_command;

use super::message::{PROTOCOL, Request};
use crate::cluster::DISABLED;
use crate::engine::Engine;
use crate::state::coordinators::{Contact, NodeLink};

/// The time limit for connecting, and for each write.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which a waiting coordinator looks at its client and at the node's health.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A connection that was idle for longer is tested before its use.
const FRESH_NS: u64 = 10_000_000;

#[derive(Debug)]
pub(super) struct Links {
    engine: &'static Engine,
    open: BTreeMap<NodeId, Box<dyn NodeLink>>,
    /// The monotonic time at which the command has arrived.
    queued_at_ns: Ticks,
}

impl Drop for Links {
    fn drop(&mut self) {
        let now_ns = self.engine.host.ticks_ns();
        for (node, link) in std::mem::take(&mut self.open) {
            self.with_contact(node, |contact| contact.idle.push((link, now_ns)));
        }
    }
}

impl Links {
    pub(super) fn new(engine: &'static Engine, queued_at_ns: Ticks) -> Self {
        Self { engine, open: BTreeMap::new(), queued_at_ns }
    }

    pub(super) fn view(&self) -> Result<Arc<View>> {
        Ok(self.engine.cluster.handle().ok_or(DISABLED)?.view())
    }

    pub(super) fn is_open(&self, node: &NodeId) -> bool {
        self.open.contains_key(node)
    }

    /// Sends each node its request with `command`, and then reads the answers until a monotonic time.
    pub(super) fn exchange(
        &mut self,
        requests: &[(NodeId, Request)],
        command: &[&[u8]],
        deadline_ns: Ticks,
    ) -> Result<Vec<Vec<u8>>> {
        token::poll()?;
        for (node, _) in requests {
            self.check_health(*node)?;
            if !self.is_open(node) {
                let link = self.connect(*node, deadline_ns)?;
                self.open.insert(*node, link);
            }
        }

        let mut waiting = Vec::new();
        for (node, request) in requests {
            let head: [&[u8]; _] =
                [b"CLUSTER", b"PART", PROTOCOL, node.as_bytes(), &wire::encode(request)];
            let mut link = self.open.remove(node).ok_or(MALFORMED)?;
            self.send(*node, &mut *link, &[&head, command].concat())?;
            waiting.push((*node, link));
        }

        let mut answers = Vec::new();
        for (node, mut link) in waiting {
            answers.push(self.receive(node, &mut *link, deadline_ns)?);
            self.open.insert(node, link);
        }
        Ok(answers)
    }

    fn with_contact<R>(&self, node: NodeId, with: impl FnOnce(&mut Contact) -> R) -> R {
        with(self.engine.cluster.coordinators.contacts.lock().entry(node).or_default())
    }

    /// Fails if the cluster counts a node as failed, or if it was found silent while this command waited.
    fn check_health(&self, node: NodeId) -> Result {
        if self.view()?.node(&node).is_some_and(|it| it.health == Health::Failed) {
            return Err(self.error("CLUSTERDOWN", node, "has failed"));
        }
        if self.with_contact(node, |contact| contact.silent_at_ns) > Some(self.queued_at_ns) {
            return Err(self.silent(node));
        }
        Ok(())
    }

    fn connect(&self, node: NodeId, deadline_ns: Ticks) -> Result<Box<dyn NodeLink>> {
        let host = &self.engine.host;
        while let Some((mut link, used_ns)) = self.with_contact(node, |contact| contact.idle.pop())
        {
            if host.ticks_ns() < used_ns + FRESH_NS
                || matches!(link.receive(Duration::ZERO), Ok(None))
            {
                return Ok(link);
            }
        }

        let link = host.connect_node(self.engine, &node, CONNECT_TIMEOUT);
        let mut link = link.map_err(|why| self.unreachable(node, why))?;

        let login = &self.engine.settings().replica;
        if !login.password.is_empty() {
            let user = if login.user.is_empty() { &b"default"[..] } else { &login.user };
            self.send(node, &mut *link, &[b"AUTH", user, &login.password])?;
            self.receive(node, &mut *link, deadline_ns)?;
        }
        Ok(link)
    }

    fn send(&self, node: NodeId, link: &mut dyn NodeLink, words: &[&[u8]]) -> Result {
        let mut bytes = Vec::new();
        push_command(&mut bytes, words);
        link.send(&bytes).map_err(|why| self.unreachable(node, why))
    }

    fn receive(
        &self,
        node: NodeId,
        link: &mut dyn NodeLink,
        deadline_ns: Ticks,
    ) -> Result<Vec<u8>> {
        loop {
            match link.receive(POLL_INTERVAL).map_err(|why| self.unreachable(node, why))? {
                Some(Value::Bulk(answer) | Value::Status(answer)) => {
                    self.with_contact(node, |contact| {
                        contact.silent_at_ns = None;
                        contact.refusing = None;
                    });
                    return Ok(answer);
                }
                Some(Value::Error(text)) => return Err(self.refused(node, &text)),
                Some(_) => return Err(MALFORMED),
                None => {}
            }

            token::reserve(0)?;
            token::poll()?;
            if self.view()?.node(&node).is_some_and(|it| it.health == Health::Failed) {
                return Err(self.error("CLUSTERDOWN", node, "has failed"));
            }

            let now_ns = self.engine.host.ticks_ns();
            if now_ns > deadline_ns {
                self.with_contact(node, |contact| contact.silent_at_ns = Some(now_ns));
                return Err(self.silent(node));
            }
        }
    }

    /// The client's error for a node's error. One that concerns the node, and not the command, names it.
    fn refused(&self, node: NodeId, text: &[u8]) -> ReplyError {
        let error = ReplyError::new(String::from_utf8_lossy(text));
        match error.code() {
            "NOAUTH" | "WRONGPASS" | "NOPERM" | "DENIED" => {
                let address = self.address(node);
                self.with_contact(node, |contact| contact.refusing = Some(address));

                let advice = "Set masteruser and masterauth to a user with +cluster|part.";
                self.error(
                    "ERR",
                    node,
                    format!("refuses this node with {}. {advice}", error.code()),
                )
            }
            "LOADING" | "BUSY" | "READONLY" | "MASTERDOWN" | "NOSYNCREPLICAS" | "NOREPLICAS"
            | "MISCONF" => self.error("TRYAGAIN", node, format!("answers: {error}")),
            "ERR" if error.0.contains("subcommand") && error.0.contains("'PART'") => self.error(
                "ERR",
                node,
                "cannot take part in this command. All primaries must run Ochre.",
            ),
            _ => error,
        }
    }

    fn silent(&self, node: NodeId) -> ReplyError {
        self.error("TRYAGAIN", node, "has not answered in time")
    }

    fn unreachable(&self, node: NodeId, why: impl Display) -> ReplyError {
        self.error("CLUSTERDOWN", node, format!("cannot be reached: {why}"))
    }

    fn error(&self, code: &str, node: NodeId, what: impl Display) -> ReplyError {
        ReplyError::new(format!("{code} Node {} {what}", self.address(node)))
    }

    fn address(&self, id: NodeId) -> String {
        let view = self.view().ok();
        let Some(node) = view.as_ref().and_then(|view| view.node(&id)) else {
            return id.to_string();
        };
        format!("{}:{}", node.ip, if node.port == 0 { node.tls_port } else { node.port })
    }
}
