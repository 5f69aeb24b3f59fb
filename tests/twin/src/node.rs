//! One server of a job, with its control group and its directory, which outlive a restart.
//!
//! The kernel may kill the server at any time, so no question to it panics.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use ochre_testkit::raw::TIMEOUT;
use ochre_testkit::{Client, ControlGroup, Program, Server, TempDir, Value, free_port, line};

use super::job::Job;
use crate::measure;
use crate::tls::Certificate;

/// One of the two programs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Side<'a> {
    Ochre(&'a Program),
    Redis(&'a Program),
}

/// A primary, a replica, or a node of a group.
pub(super) struct Node<'a> {
    /// `None` if the server has ended during its start. It is dropped before its group.
    server: Mutex<Option<Server>>,
    pub(super) group: Option<ControlGroup>,
    dir: TempDir,
    program: &'a Program,
    options: Vec<String>,
    pub(super) port: u16,
    /// The port of the job's clients and replicas, which has TLS if the job has.
    pub(super) public_port: u16,
}

impl<'a> Node<'a> {
    /// Starts an empty server with the settings of a job. `peers` are the ports of its group, if it has one.
    pub(super) fn start(
        job: &Job,
        side: Side<'a>,
        group: Option<ControlGroup>,
        certificate: &Certificate,
        port: u16,
        peers: &[u16],
    ) -> Result<Self> {
        let public_port = if job.has_tls { free_port() } else { port };
        let mut options = vec!["--port".to_owned(), port.to_string()];
        for (name, value) in settings(job, side) {
            options.extend([format!("--{name}"), value]);
        }
        if !peers.is_empty() {
            options.push("--group-peers".to_owned());
            options.extend(peers.iter().map(|port| format!("127.0.0.1:{port}")));
        }
        if job.has_tls {
            options.extend(certificate.server_options(public_port));
            options.extend(["--tls-replication", "yes"].map(String::from));
        }

        let (Side::Ochre(program) | Side::Redis(program)) = side;
        let dir = TempDir::new("twin");
        let node =
            Self { server: Mutex::new(None), group, dir, program, options, port, public_port };
        *node.server() = Some(node.spawn());
        node.await_loading();
        Ok(node)
    }

    fn spawn(&self) -> Server {
        let options = Vec::from_iter(self.options.iter().map(String::as_str));
        let prefix = Vec::from_iter(self.group.iter().flat_map(ControlGroup::prefix));
        self.dir.start_behind(&prefix, self.program, &options)
    }

    fn server(&self) -> MutexGuard<'_, Option<Server>> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn await_loading(&self) -> bool {
        self.wait_until(|| self.info("persistence").field("loading") == Some("0"))
    }

    /// Saves, stops and starts the server. Returns false if one of these fails or takes too long.
    pub(super) fn restart(&self) -> bool {
        // Only a refusal has a reply.
        let is_refused = self.ask("SHUTDOWN SAVE").is_some();
        if is_refused || self.wait_until(|| false) || self.is_alive() {
            return false;
        }
        let exit_code = self.server().as_mut().and_then(Server::await_exit);
        if exit_code != Some(0) {
            return false;
        }
        self.start_again()
    }

    /// Ends the server by SIGKILL.
    pub(super) fn kill(&self) {
        self.server().iter_mut().for_each(Server::kill);
    }

    /// Sends a signal such as `-STOP`, unless the server has ended.
    pub(super) fn signal(&self, name: &str) {
        if let Some(server) = self.server().as_mut()
            && server.is_alive()
        {
            server.signal(name);
        }
    }

    /// Starts a server that has ended. Returns false if that fails or takes too long.
    pub(super) fn start_again(&self) -> bool {
        // The start panics if the kernel kills the server before its first reply.
        *self.server() = catch_unwind(AssertUnwindSafe(|| self.spawn())).ok();
        self.await_loading()
    }

    pub(super) fn is_alive(&self) -> bool {
        self.server().as_mut().is_some_and(Server::is_alive)
    }

    /// Waits for a condition. Returns false if the server ends first, or after [`TIMEOUT`].
    pub(super) fn wait_until(&self, mut holds: impl FnMut() -> bool) -> bool {
        let started = Instant::now();
        while self.is_alive() && started.elapsed() < TIMEOUT {
            if holds() {
                return true;
            }
            sleep(Duration::from_millis(20));
        }
        false
    }

    /// Sends a command on a new connection. Returns `None` if there is no reply.
    pub(super) fn ask(&self, command: &str) -> Option<Value> {
        Client::try_connect(self.port).ok()?.try_cmd(&line::words(command)).ok()
    }

    /// A section of INFO, which is empty if there is no reply.
    pub(super) fn info(&self, section: &str) -> Info {
        let reply = self.ask(&format!("INFO {section}"));
        let bytes = reply.as_ref().and_then(Value::bytes).unwrap_or_default();
        Info(String::from_utf8_lossy(bytes).into_owned())
    }

    /// The CPU time of the running process and of its ended children; 0 if it has ended.
    pub(super) fn cpu_ns(&self) -> u64 {
        let Some(pid) = self.server().as_ref().map(Server::pid) else { return 0 };
        measure::cpu_ns(pid).unwrap_or(0) + measure::children_ns_of(pid).unwrap_or(0)
    }

    /// The last warnings in the log.
    pub(super) fn warnings(&self) -> Vec<String> {
        let log = self.server().as_ref().map(Server::log).unwrap_or_default();
        let warnings = log.lines().filter(|line| line.contains(" # ") || line.contains("panicked"));
        // Warnings about the machine's settings are the same in every run.
        let warnings = Vec::from_iter(warnings.filter(|line| !line.contains("WARNING")));
        Vec::from_iter(
            warnings[warnings.len().saturating_sub(3)..].iter().map(|it| (*it).to_owned()),
        )
    }
}

fn settings(job: &Job, side: Side<'_>) -> Vec<(&'static str, String)> {
    let yes_or_no = |is_on| if is_on { "yes" } else { "no" }.to_owned();
    // A group keeps its default.
    let has_aof = job.has_aof || (job.fault.is_some() && matches!(side, Side::Ochre(_)));
    let mut settings = vec![
        ("maxmemory", job.maxmemory.to_string()),
        ("maxmemory-policy", job.policy.to_owned()),
        ("maxmemory-clients", job.clients_limit.to_string()),
        ("appendonly", yes_or_no(has_aof)),
        // A rewrite is an event, so that the seed decides on it.
        ("auto-aof-rewrite-percentage", "0".to_owned()),
        ("repl-diskless-sync-delay", "0".to_owned()),
        ("tcp-backlog", "4096".to_owned()),
    ];

    if job.has_any_replica() {
        settings.push(("client-output-buffer-limit", format!("replica {} 0 0", job.replica_limit)));
        settings.push(("replica-full-sync-buffer-limit", job.sync_buffer_limit.to_string()));
    }
    if let Side::Ochre(_) = side {
        settings.push(("value-compression", yes_or_no(job.has_compression)));
        if job.has_disk {
            settings.push(("maxdisk", (8 * job.maxmemory).to_string()));
        }
        if job.has_four_loops {
            settings.push(("io-threads", "4".to_owned()));
            settings.push(("io-threads-always-active", "yes".to_owned()));
        }
    }
    settings
}

/// A reply to INFO.
pub(super) struct Info(String);

impl Info {
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }
}
