//! Runs one job on one of the two programs, and measures it.
//!
//! The steps are: build the shapes, fill the cache, synchronize the replica, run the clients with the
//! event beside them, and wait until the event has ended and the replica has caught up. The link is
//! slow only while the clients run. In a group, the fault begins with the event, and ends after the clients.
//!
//! Peak memory is the group's anonymous memory, sampled every few milliseconds. The kernel's own peak
//! would include the page cache, and that of a process would miss the copies that a fork causes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::channel;
use std::thread::{self, ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::Result;
use ochre_net::tls::{Connector, Options};
use ochre_testkit::{ControlGroup, Value, free_port, line};

use super::clients::{Load, Tally};
use super::group;
use super::job::{Event, Fault, Job};
use super::link::Link;
use super::node::{Node, Side};
use super::tape::{BALANCE, Corpus, Tapes};
use super::verdict::Outcome;
use crate::tls::Certificate;

/// A job with all that its runs share.
pub(super) struct Input<'a> {
    pub(super) job: &'a Job,
    tapes: Tapes,
    certificate: &'a Certificate,
    has_groups: bool,
}

impl<'a> Input<'a> {
    pub(super) fn new(job: &'a Job, corpus: &Corpus, certificate: &'a Certificate) -> Self {
        Self { job, tapes: Tapes::new(job, corpus), certificate, has_groups: true }
    }

    /// The servers get no control groups, so the run needs no root.
    pub(super) fn without_groups(self) -> Self {
        Self { has_groups: false, ..self }
    }
}

/// Runs a job. An error is a fault of the machine or of this program, never of the server.
pub(super) fn run(input: &Input<'_>, side: Side<'_>) -> Result<Outcome> {
    let started = Instant::now();
    let job = input.job;
    let start = |group_bytes, port, peers: &[u16]| {
        let group = input.has_groups.then(|| ControlGroup::try_new(group_bytes)).transpose()?;
        Node::start(job, side, group, input.certificate, port, peers)
    };

    let fault = job.fault.filter(|_| matches!(side, Side::Ochre(_)));
    let ports = Vec::from_iter((0..if fault.is_some() { 3 } else { 1 }).map(|_| free_port()));
    let peers = if fault.is_some() { &ports[..] } else { &[] };
    let nodes =
        ports.iter().map(|port| start(job.primary_group_bytes(job.maxmemory), *port, peers));
    let mut nodes = nodes.collect::<Result<Vec<_>>>()?;
    if job.has_any_replica() {
        nodes.push(start(job.replica_group_bytes(job.maxmemory), free_port(), &[])?);
    }
    let link = job.link_rate.map(|_| Link::to(nodes[0].public_port)).transpose()?;
    let run = Run { job, tapes: &input.tapes, side, nodes, primary: 0.into(), fault, link };

    let has_ended = AtomicBool::new(false);
    let mut outcome = thread::scope(|scope| {
        let peaks = scope.spawn(|| run.watch_memory(&has_ended));
        let lag = scope.spawn(|| run.watch_lag(&has_ended));
        let outcome = {
            // The scope would wait for the two threads for ever after a panic.
            let _ending = SetOnDrop(&has_ended);
            run.steps()
        };
        let [peak_bytes, replica_peak_bytes] = joined(peaks);
        let lag_bytes = joined(lag);
        outcome.map(|it| Outcome { peak_bytes, replica_peak_bytes, lag_bytes, ..it })
    })?;

    for node in &run.nodes {
        let role = if node.port == run.primary().port { "primary" } else { "replica" };
        let is_killed = node.group.as_ref().is_some_and(|group| group.oom_kills() > 0);
        outcome.killed.extend(is_killed.then_some(role));
        outcome.has_crashed |= !is_killed && !node.is_alive();
        outcome.notes.extend(node.warnings().iter().map(|line| format!("{role}: {line}")));
    }
    outcome.time = started.elapsed();
    Ok(outcome)
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

fn joined<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The servers of one run.
struct Run<'a> {
    job: &'a Job,
    tapes: &'a Tapes,
    side: Side<'a>,
    /// The nodes of the group, or else the primary and its replica, which is an empty primary until it is attached.
    nodes: Vec<Node<'a>>,
    /// The index of the node that takes the writes.
    primary: AtomicUsize,
    fault: Option<Fault>,
    link: Option<Link>,
}

impl Run<'_> {
    fn primary(&self) -> &Node<'_> {
        &self.nodes[self.primary.load(Relaxed)]
    }

    fn replica(&self) -> Option<&Node<'_>> {
        self.nodes.last().filter(|_| self.job.has_any_replica())
    }

    /// Waits until another node than `except` leads the group. Returns false if none does.
    fn find_leader(&self, except: Option<usize>, outcome: &mut Outcome) -> bool {
        let leader = group::await_leader(&self.nodes, except);
        self.primary.store(leader.unwrap_or(self.primary.load(Relaxed)), Relaxed);
        outcome.unfinished.extend(leader.is_none().then_some("the election"));
        leader.is_some()
    }

    fn steps(&self) -> Result<Outcome> {
        let mut outcome = Outcome::default();
        if self.fault.is_some() && !self.find_leader(None, &mut outcome) {
            return Ok(outcome);
        }
        outcome.tally = Tally { replies: 0, ..self.load_data()? };
        let victim =
            self.fault.map(|fault| (fault, group::victim(fault, self.primary.load(Relaxed))));
        let first_syncs =
            if victim.is_some() { self.primary().info("stats").number("sync_full") } else { None };
        if self.job.has_replica {
            self.attach_replica();
            self.await_replica(&mut outcome);
        }

        let cpu_before = self.primary().cpu_ns();
        self.set_link_rate(self.job.link_rate);
        self.work(victim, &mut outcome)?;
        self.set_link_rate(None);
        self.await_replica(&mut outcome);
        if let Some((fault, index)) = victim {
            let is_back = group::heal(fault, &self.nodes[index]);
            if !is_back || !group::await_agreement(&self.nodes, self.primary.load(Relaxed)) {
                outcome.unfinished.insert("the return of the failed node");
            }
        }

        outcome.is_torn = self
            .nodes
            .iter()
            .filter_map(|node| node.ask(&format!("HMGET {BALANCE} debit credit")))
            .any(|reply| reply.items().is_some_and(|counts| counts[0] != counts[1]));
        outcome.data_bytes = self.primary().info("memory").number("used_memory").unwrap_or(0);
        if self.primary().ask("PING").is_none() {
            outcome.unfinished.insert("PING");
        }
        self.add_counters(&mut outcome);
        if self.fault != Some(Fault::KillLeader) {
            outcome.cpu_ns = outcome.cpu_ns.saturating_sub(cpu_before);
            outcome.full_syncs = outcome.full_syncs.saturating_sub(first_syncs.unwrap_or(0));
        }
        Ok(outcome)
    }

    /// Adds the counters that a restart resets.
    fn add_counters(&self, outcome: &mut Outcome) {
        outcome.cpu_ns += self.primary().cpu_ns();
        let stats = self.primary().info("stats");
        outcome.full_syncs += stats.number("sync_full").unwrap_or(0);
        outcome.evicted_keys += stats.number("evicted_keys").unwrap_or(0);
    }

    fn load_data(&self) -> Result<Tally> {
        let Tapes { setup, strings, fill_count, .. } = self.tapes;
        let mut tally = Load::bulk(self.primary().port, setup, setup.len()).run(None)?;
        tally.add(Load::bulk(self.primary().port, strings, *fill_count).run(None)?);
        Ok(tally)
    }

    /// Runs the clients, the event, and the fault of a `victim`.
    fn work(&self, victim: Option<(Fault, usize)>, outcome: &mut Outcome) -> Result<()> {
        let job = self.job;
        let connector =
            job.has_tls.then(|| Connector::insecure(&Options::default())).transpose()?;
        let load = Load {
            port: self.primary().public_port,
            tls: connector.as_ref().map(|it| &it.made),
            tape: &self.tapes.work,
            first: 0,
            requests: job.requests,
            clients: job.clients,
            pipeline: job.pipeline,
            bad_clients: &job.bad_clients,
            spread: job.spread(),
        };

        // A restart closes all connections, so each half of the requests has its own clients.
        if job.event == Some(Event::Restart) {
            let half = Load { requests: job.requests / 2, spread: load.spread / 2, ..load };
            outcome.add_work(half.run(None)?);
            self.event(outcome)?;
            outcome.add_work(Load { first: half.requests, ..half }.run(None)?);
            return Ok(());
        }

        let (at_a_third, signal) = channel();
        let tally = thread::scope(|scope| {
            let clients = scope.spawn(|| load.run(Some(at_a_third)));
            // The signal is the end of the channel.
            let _ = signal.recv();
            if victim.is_some_and(|(fault, index)| !group::strike(fault, &self.nodes[index])) {
                outcome.unfinished.insert("the restart");
            }
            self.event(outcome).and(joined(clients))
        })?;

        let Some((Fault::KillLeader, index)) = victim else {
            outcome.add_work(tally);
            return Ok(());
        };
        // The kill has closed all connections, so the next leader gets new clients for the rest.
        outcome.add_work(Tally { closed: 0, ..tally });
        if self.find_leader(Some(index), outcome) {
            let (port, first) = (self.primary().port, job.requests / 3);
            outcome
                .add_work(Load { port, first, requests: job.requests - first, ..load }.run(None)?);
        }
        Ok(())
    }

    /// Causes the job's event, and waits for its end.
    fn event(&self, outcome: &mut Outcome) -> Result<()> {
        let Some(event) = self.job.event else { return Ok(()) };
        let has_ended = match (event, self.side) {
            (Event::Import, _) => self.import(outcome)?,
            (Event::Restart, _) => {
                self.add_counters(outcome);
                self.primary().restart()
            }
            (Event::NewReplica, _) => self.attach_replica(),
            (Event::Save, _) => self.save("BGSAVE", "rdb_last_bgsave_status", outcome),
            (Event::Rewrite, _) => self.save("BGREWRITEAOF", "aof_last_bgrewrite_status", outcome),
            (Event::Undo, Side::Ochre(_)) => self.undo(outcome),
            (Event::Undo, Side::Redis(_)) => {
                // Redis gets its data back from a client, so that both servers hold the same.
                self.order("FLUSHALL", outcome);
                outcome.tally.add(Tally { replies: 0, ..self.load_data()? });
                true
            }
            (Event::IndexBuild, Side::Ochre(_)) => self.build_index(outcome),
            (Event::IndexBuild, Side::Redis(_)) => true,
            (Event::HigherLimit, _) => self.raise_limit()?,
            (Event::LowerLimit, _) => self.set_maxmemory(self.job.maxmemory / 4 * 3),
        };
        if !has_ended {
            outcome.unfinished.insert("the event");
        }
        Ok(())
    }

    /// Sends a command of an event. A refusal is only noted, because it may be the documented answer
    /// to a lack of memory, or to a snapshot that happens to run.
    fn order(&self, command: &str, outcome: &mut Outcome) -> Option<Value> {
        let reply = self.primary().ask(command)?;
        if reply.error().is_none() {
            return Some(reply);
        }
        outcome.notes.push(format!("{command}: {}", line::show(&reply)));
        None
    }

    fn import(&self, outcome: &mut Outcome) -> Result<bool> {
        let strings = &self.tapes.strings;
        let mut load = Load::bulk(self.primary().port, strings, strings.len());
        if let Some(rate) = self.job.link_rate {
            // The clients may take half of the link.
            let bytes = strings.len() * strings.request_bytes();
            load.spread = Duration::from_secs_f64(2.5 * bytes as f64 / rate as f64);
        }
        outcome.tally.add(Tally { replies: 0, ..load.run(None)? });
        Ok(true)
    }

    fn save(&self, command: &str, status: &str, outcome: &mut Outcome) -> bool {
        self.order(command, outcome);
        let running =
            ["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"];
        let has_ended = self.primary().wait_until(|| {
            let info = self.primary().info("persistence");
            running.iter().all(|name| info.number(name) == Some(0))
        });

        if self.primary().info("persistence").field(status) == Some("err") {
            outcome.tally.errors.insert(format!("failed {command}"), 1);
        }
        has_ended
    }

    fn undo(&self, outcome: &mut Outcome) -> bool {
        let of_deletion = |name| {
            let deletions = self.primary().ask("RECOVER LIST")?;
            field(deletions.items()?.first()?, name).cloned()
        };
        self.order("FLUSHALL", outcome);
        // The flush of an empty server is not listed.
        let Some(Value::Integer(id)) = of_deletion("id") else { return true };
        if self.order(&format!("RECOVER START {id}"), outcome).is_none() {
            return true;
        }

        let of_job =
            |name| Some(field(&of_deletion("job")?, name)?.bytes()?.escape_ascii().to_string());
        let has_ended =
            self.primary().wait_until(|| of_job("state").is_some_and(|it| it != "running"));
        let error = of_job("error").filter(|error| !error.is_empty());
        outcome.notes.extend(error.map(|error| format!("RECOVER: {error}")));
        has_ended
    }

    fn build_index(&self, outcome: &mut Outcome) -> bool {
        let create = "FT.CREATE docs PREFIX 1 doc: SCHEMA body TEXT number NUMERIC SORTABLE";
        if self.order(create, outcome).is_some() {
            // A query first indexes all documents.
            self.order("FT.SEARCH docs server LIMIT 0 10", outcome);
        }
        true
    }

    fn raise_limit(&self) -> Result<bool> {
        let maxmemory = 2 * self.job.maxmemory;
        let others =
            if self.fault.is_some() { Job::primary_group_bytes } else { Job::replica_group_bytes };
        let limits = [Job::primary_group_bytes, others, others];
        for (group, bytes) in self.nodes.iter().filter_map(|node| node.group.as_ref()).zip(limits) {
            group.try_set_limit(bytes(self.job, maxmemory))?;
        }
        Ok(self.set_maxmemory(maxmemory))
    }

    fn set_maxmemory(&self, bytes: u64) -> bool {
        // A node that has failed cannot answer, and as a follower it ignores the limit.
        let victim = self.fault.map(|fault| group::victim(fault, self.primary.load(Relaxed)));
        let mut nodes = self.nodes.iter().enumerate().filter(|(index, _)| Some(*index) != victim);
        nodes.all(|(_, node)| is_ok(node.ask(&format!("CONFIG SET maxmemory {bytes}"))))
    }

    fn set_link_rate(&self, rate: Option<u64>) {
        if let Some(link) = &self.link {
            link.set_rate(rate);
        }
    }

    fn attach_replica(&self) -> bool {
        let port = self.link.as_ref().map_or(self.primary().public_port, Link::port);
        self.replica()
            .iter()
            .all(|replica| is_ok(replica.ask(&format!("REPLICAOF 127.0.0.1 {port}"))))
    }

    fn await_replica(&self, outcome: &mut Outcome) {
        let Some(replica) = self.replica() else { return };
        if !self.primary().wait_until(|| !replica.is_alive() || self.lag_bytes() == Some(0)) {
            outcome.unfinished.insert("the replica's synchronization");
        }
    }

    /// The bytes of the stream that the replica has yet to apply; `None` while its link is down.
    fn lag_bytes(&self) -> Option<u64> {
        // In this order, a late reply cannot make the lag look larger than it is.
        let written = self.primary().info("replication").number("master_repl_offset")?;
        let info = self.replica()?.info("replication");
        let applied = info.number("slave_repl_offset")?;
        (info.field("master_link_status")? == "up").then(|| written.saturating_sub(applied))
    }

    fn watch_lag(&self, has_ended: &AtomicBool) -> u64 {
        let mut largest = 0;
        while self.replica().is_some() && !has_ended.load(Relaxed) {
            largest = largest.max(self.lag_bytes().unwrap_or(0));
            sleep(Duration::from_millis(50));
        }
        largest
    }

    /// Returns the peak of the primary, and the highest one of the others.
    fn watch_memory(&self, has_ended: &AtomicBool) -> [u64; 2] {
        let mut peaks = [0; 2];
        while !has_ended.load(Relaxed) {
            for node in &self.nodes {
                let peak = &mut peaks[usize::from(node.port != self.primary().port)];
                *peak = node.group.as_ref().map_or(0, ControlGroup::anonymous_bytes).max(*peak);
            }
            sleep(Duration::from_millis(4));
        }
        peaks
    }
}

fn is_ok(reply: Option<Value>) -> bool {
    reply.is_some_and(|reply| reply.error().is_none())
}

/// A field of a map in RESP2.
fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    map.items()?.chunks(2).find(|pair| pair[0].bytes() == Some(name.as_bytes()))?.get(1)
}
