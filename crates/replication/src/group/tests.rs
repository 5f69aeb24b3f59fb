//! Random histories of the real state machines, on a model of the log and the links: R5.11.
//!
//! Any node may be promoted at any time. Messages are late or lost, routes fail in one direction,
//! clocks drift by 5 %, and nodes restart with all, some or none of their data. A history takes
//! milliseconds, so it reaches sequences that the simulation of whole servers rarely does.

use std::rc::Rc;

use ochre_base::cases;

use super::*;

const STEPS: usize = 4000;

/// A write, or a membership. Each has a number of its own, so it names the whole log up to it.
#[derive(Debug, Clone)]
struct Entry {
    number: usize,
    /// The newest membership up to this entry.
    membership: Rc<Membership>,
}

#[derive(Debug, Clone, Copy)]
struct Link {
    to: usize,
    status: Status,
    term: u64,
    /// The value of [`Node::epoch`] on the other side.
    epoch: u64,
}

struct Node {
    machine: Machine,
    log: Vec<Entry>,
    primary: Option<usize>,
    role_version: u64,
    /// Counts the changes that disconnect this node's replicas.
    epoch: u64,
    link: Option<Link>,
    snapshot: Option<Vec<Entry>>,
    /// The speed of the clock, in percent.
    speed: i64,
}

enum Body {
    Request { request: Request, sent_at: BootTime },
    Response { request: Request, sent_at: BootTime, response: Response },
    Acknowledgement { link: Link, offset: u64 },
}

struct Message {
    from: usize,
    to: usize,
    body: Body,
}

struct World {
    rng: Rng,
    config: Config,
    now_ms: Millis,
    nodes: Vec<Node>,
    messages: Vec<Message>,
    /// The routes that hold vote requests, heartbeats and acknowledgements back, and those that hold
    /// data back.
    blocked: Vec<[usize; 2]>,
    stalled: Vec<[usize; 2]>,
    entries: usize,
    /// Writes fail on some nodes.
    has_divergence: bool,
    /// The longest log that a leader has committed.
    committed: Vec<Entry>,
    led_terms: Vec<u64>,
    /// The highest term of each ID.
    highest_terms: BTreeMap<NodeId, u64>,
}

type Verdict = Result<(), &'static str>;

fn require(holds: bool, violation: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(violation) }
}

fn address(node: usize) -> Address {
    Address { host: String::new(), port: node as u16 }
}

fn is_prefix(part: &[Entry], whole: &[Entry]) -> bool {
    part.last()
        .is_none_or(|last| whole.get(part.len() - 1).is_some_and(|it| it.number == last.number))
}

fn membership_of(log: &[Entry]) -> Option<Membership> {
    log.last().map(|entry| (*entry.membership).clone())
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let config = Config {
            min_sync_replicas: if seed.is_multiple_of(8) { 2 } else { 1 },
            timeout_ms: 900,
            ..Config::default()
        };
        let mut nodes = Vec::new();
        for index in 0..config.members() + rng.below(3) as usize {
            let mut machine = Machine::new(config, rng.next_u64());
            machine.start(None);
            nodes.push(Node {
                machine,
                log: Vec::new(),
                primary: (index > 0).then_some(0),
                role_version: 0,
                epoch: 0,
                link: None,
                snapshot: None,
                speed: 95 + rng.below(11) as i64,
            });
        }
        Self {
            rng,
            config,
            now_ms: 0,
            nodes,
            messages: Vec::new(),
            blocked: Vec::new(),
            stalled: Vec::new(),
            entries: 0,
            has_divergence: seed.is_multiple_of(4),
            committed: Vec::new(),
            led_terms: Vec::new(),
            highest_terms: BTreeMap::new(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.rng.below(limit as u64) as usize
    }

    fn machine(&mut self, at: usize) -> &mut Machine {
        let node = &mut self.nodes[at];
        node.machine.observe(Facts {
            now: BootTime::from_millis(self.now_ms * node.speed / 100),
            is_primary: node.primary.is_none(),
            role_version: node.role_version,
            offset: node.log.len() as u64,
        });
        &mut node.machine
    }

    fn set_primary(&mut self, at: usize, primary: Option<usize>) {
        let node = &mut self.nodes[at];
        if node.primary != primary && primary != Some(at) {
            node.primary = primary;
            node.role_version += 1;
            node.link = None;
        }
    }

    fn append(&mut self, at: usize, membership: Membership) -> u64 {
        self.entries += 1;
        let log = &mut self.nodes[at].log;
        log.push(Entry { number: self.entries, membership: membership.into() });
        log.len() as u64
    }

    /// Does what the threads of a primary do.
    fn lead(&mut self, at: usize) -> Verdict {
        let mut replicas = Vec::new();
        for (index, node) in self.nodes.iter().enumerate() {
            if let Some(link) = node.link.filter(|it| node.primary == Some(at) && it.to == at) {
                replicas.push(ConnectedReplica {
                    status: link.status,
                    address: address(index),
                    primary_address: address(at),
                    offset: node.log.len() as u64,
                });
            }
        }
        self.machine(at).tick(&replicas);
        // A second bootstrap needs so many empty nodes that the guarantee does not cover it.
        let may_write = self.entries == 0 || !self.nodes[at].log.is_empty();
        if let Some(membership) = self.machine(at).proposal(&replicas).filter(|_| may_write) {
            if self.machine(at).leadership().is_none() {
                require(!self.led_terms.contains(&membership.term), "a term has two leaders")?;
                self.led_terms.push(membership.term);
                self.nodes[at].epoch += 1;
                self.nodes[at].link = None;
            }
            let offset = self.append(at, membership.clone());
            self.machine(at).appended(membership, offset);
        } else if self.machine(at).has_lease() && self.below(4) == 0 {
            self.append(at, membership_of(&self.nodes[at].log).unwrap());
        }
        let machine = self.machine(at);
        machine.record_own_ack(machine.me.current_term, machine.facts.offset);
        let sent_at = machine.facts.now;
        let Some(request) = machine.request(address(at)) else { return Ok(()) };
        let due = machine.peers().filter(|it| !machine.delays_heartbeat(it));
        for to in Vec::from_iter(due.map(|it| usize::from(it.port))) {
            self.send(at, to, Body::Request { request: request.clone(), sent_at });
        }
        Ok(())
    }

    fn connect(&mut self, at: usize, to: usize) -> Option<Link> {
        let status = self.machine(at).status()?;
        let is_catching_up = self.nodes[at].primary.is_none();
        let handshake =
            Handshake { status, address: address(at), is_catching_up, has_our_writes: true };
        let grant = self.machine(to).admit(Some(&handshake)).ok()??;
        let link = Link { to, status, term: grant.term, epoch: self.nodes[to].epoch };
        self.machine(at).open_link(Some(grant)).then_some(link)
    }

    /// Does what the link to a primary does.
    fn follow(&mut self, at: usize) -> Option<()> {
        if self.nodes[at].snapshot.is_some() {
            return (self.below(8) == 0).then(|| self.finish_load(at));
        }
        if let Some(leader) = self.machine(at).take_new_leader() {
            self.set_primary(at, Some(leader.port.into()));
        }
        let source = self.machine(at).catch_up_source().map(|it| usize::from(it.port));
        let to =
            self.nodes[at].primary.or(source).filter(|to| !self.blocked.contains(&[*to, at]))?;
        let old =
            self.nodes[at].link.take().filter(|it| it.to == to && it.epoch == self.nodes[to].epoch);
        let link = old
            .filter(|it| self.machine(at).may_follow(it.term))
            .or_else(|| self.connect(at, to))?;
        self.nodes[at].link = Some(link);
        let ours = self.nodes[at].log.len();
        let theirs = self.nodes[to].log.len();
        if self.stalled.contains(&[to, at]) {
            return None;
        }
        // A snapshot takes its time.
        let is_diverged = self.machine(at).is_diverged();
        if is_diverged && self.below(30) > 0 {
            return None;
        }
        if is_diverged
            || !is_prefix(&self.nodes[at].log, &self.nodes[to].log)
            || self.below(200) == 0
        {
            // A snapshot may have been taken some time ago.
            let cut = theirs.saturating_sub(self.below(3));
            let snapshot = self.nodes[to].log[..cut].to_vec();
            if self.machine(at).begin_load(membership_of(&snapshot).as_ref(), cut as u64) {
                self.nodes[at].snapshot = Some(snapshot);
                self.nodes[at].epoch += 1;
            }
            return None;
        }
        if theirs > ours {
            let end = theirs - self.below(theirs - ours);
            let entries = self.nodes[to].log[ours..end].to_vec();
            self.machine(at).adopt(membership_of(&entries));
            self.nodes[at].log.extend(entries);
        }
        let offset = self.nodes[at].log.len() as u64;
        if self.machine(at).acknowledge(link.status.id, link.term, offset) {
            self.send(at, to, Body::Acknowledgement { link, offset });
        }
        Some(())
    }

    fn finish_load(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.log = node.snapshot.take().unwrap();
        node.machine.adopt(membership_of(&node.log));
        node.machine.end_load(true);
    }

    fn send(&mut self, from: usize, to: usize, body: Body) {
        let message = Message { from, to, body };
        if self.blocked.contains(&[from, to]) || self.below(8) == 0 {
            // Only some of the late messages ever arrive.
            let lost = self.below(64);
            self.messages.push(message);
            if lost < self.messages.len() {
                self.messages.swap_remove(lost);
            }
            return;
        }
        self.deliver(message);
    }

    fn deliver(&mut self, Message { from, to, body }: Message) {
        let machine = self.machine(to);
        match body {
            Body::Request { request, sent_at } => {
                let response = machine.handle_request(&request).unwrap();
                self.send(to, from, Body::Response { request, sent_at, response });
            }
            Body::Response { request, sent_at, response } => {
                machine.handle_response(&address(from), &request, sent_at, response);
            }
            Body::Acknowledgement { link, offset } => {
                machine.record_ack(link.status.id, link.term, offset);
            }
        }
    }

    /// Restarts a node with the first `kept` entries of its log.
    fn restart(&mut self, at: usize, kept: usize) {
        let is_unclean = self.below(4) == 0;
        let stored = self.machine(at).retire();
        let stored = stored.map(|it| Identity { is_unclean: it.is_unclean || is_unclean, ..it });
        let node = &mut self.nodes[at];
        node.log.truncate(kept);
        node.link = None;
        node.snapshot = None;
        node.epoch += 1;
        node.machine = Machine::new(self.config, self.rng.next_u64());
        node.machine.adopt(membership_of(&node.log));
        let machine = self.machine(at);
        machine.start(stored.filter(|it| machine.may_keep(it)));
    }

    fn some_routes(&mut self) -> Vec<[usize; 2]> {
        let count = self.nodes.len();
        let side = self.rng.next_u64();
        let routes = (0..count * count).map(|route| [route / count, route % count]);
        match self.below(3) {
            0 => Vec::new(),
            1 => routes.filter(|[from, to]| side >> from & 1 != side >> to & 1).collect(),
            _ => routes.filter(|_| self.below(3) == 0).collect(),
        }
    }

    fn strike(&mut self, at: usize) {
        let other = self.below(self.nodes.len());
        let node = &mut self.nodes[other];
        let is_applying = node.primary.is_some() && node.snapshot.is_none() && !node.log.is_empty();
        if self.has_divergence && is_applying && self.rng.below(3) == 0 {
            node.machine.diverge();
            node.epoch += 1;
        }

        match self.below(24) {
            0..=6 => self.blocked = self.some_routes(),
            7..=9 => self.stalled = self.some_routes(),
            10..=13 => self.set_primary(at, None),
            14..=15 => self.set_primary(at, Some(other)),
            16..=19 => self.elect(at),
            20..=22 => self.restart(at, usize::MAX),
            _ => {
                let kept = self.below(2) * self.below(self.nodes[at].log.len() + 1);
                self.restart(at, kept);
            }
        }
    }

    /// Makes a node the primary of all that reach it.
    fn elect(&mut self, at: usize) {
        self.set_primary(at, None);
        for other in 0..self.nodes.len() {
            if !self.blocked.contains(&[other, at]) {
                self.set_primary(other, Some(at));
            }
        }
    }

    fn step(&mut self) -> Verdict {
        self.now_ms += self.below(50) as Millis;
        let at = self.below(self.nodes.len());
        self.follow(at);
        self.lead(at)?;
        let late = self.below(256);
        if self.messages.get(late).is_some_and(|it| !self.blocked.contains(&[it.from, it.to])) {
            let message = self.messages.swap_remove(late);
            self.deliver(message);
        }
        (0..self.nodes.len()).try_for_each(|at| self.check(at))
    }

    fn check(&mut self, at: usize) -> Verdict {
        self.machine(at).check_invariants();
        let me = self.machine(at).me;
        let Node { machine, log, .. } = &self.nodes[at];
        let earlier = self.highest_terms.insert(me.id, me.current_term);
        require(earlier <= Some(me.current_term), "an ID has forgotten a vote")?;
        require(
            machine.is_loading || machine.is_diverged || machine.position() >= me.acknowledged,
            "an ID has lost data",
        )?;
        let Some(leadership) = machine.leadership() else { return Ok(()) };
        let prefix = &log[..leadership.commit_offset as usize];
        if is_prefix(&self.committed, prefix) {
            self.committed.extend_from_slice(&prefix[self.committed.len()..]);
        }
        require(is_prefix(prefix, &self.committed), "a write is lost")?;
        let is_newest = self.committed.last().is_none_or(|it| it.membership.term < leadership.term);
        require(!is_newest || is_prefix(&self.committed, log), "a new leader lacks a write")?;
        require(!machine.has_lease() || is_prefix(&self.committed, log), "a read is stale")
    }

    /// Ends the faults. If a majority has kept its IDs, the group must become whole again.
    fn recover(&mut self) -> Verdict {
        self.blocked.clear();
        self.stalled.clear();
        let mut primary = self.below(self.nodes.len());
        for step in 1..=STEPS {
            // The electors replace only a diverged primary. Any other must recover by itself.
            let machine = self.machine(primary);
            if step % 500 == 0 && machine.is_diverged() && machine.is_cut_off() {
                primary = (primary + 1) % self.nodes.len();
            }

            self.elect(primary);
            self.step()?;
            if self.machine(primary).is_complete() {
                return Ok(());
            }
        }
        let newest = self.nodes.iter().map(|it| &it.machine).max_by_key(|it| it.position());
        // No node may have the data that a diverged member has acknowledged.
        let highest = newest.map(Machine::position).filter(|it| it.is_known());
        let is_alive = |member: &Member| {
            let mut all = self.nodes.iter().map(|it| it.machine.me);
            all.any(|it| it.id == member.id && Some(it.acknowledged) <= highest)
        };
        let has_quorum =
            newest.and_then(Machine::membership).is_some_and(|it| it.has_quorum(is_alive));
        require(!has_quorum, "a majority does not recover")
    }

    fn run(&mut self) -> Verdict {
        let calm = 10 + self.below(100);
        for _ in 0..STEPS {
            let lines = self.nodes.iter().map(|it| it.machine.log_lines.len()).sum::<usize>();
            self.step()?;
            // A vote or a membership is the best moment for a fault.
            let is_eventful =
                self.nodes.iter().map(|it| it.machine.log_lines.len()).sum::<usize>() > lines;
            if !self.committed.is_empty() && self.below(if is_eventful { 3 } else { calm }) == 0 {
                let at = self.below(self.nodes.len());
                self.strike(at);
            }
        }
        self.recover()
    }
}

/// The first seed whose history breaks a rule, and that rule.
fn search(mut seeds: std::ops::Range<u64>) -> Option<(u64, &'static str)> {
    seeds.find_map(|seed| Some((seed, World::new(seed).run().err()?)))
}

#[test]
fn no_history_loses_a_write_and_a_majority_always_recovers() {
    let seed = std::env::var("OCHRE_SEED").ok().and_then(|text| text.parse::<u32>().ok());
    let first = u64::from(seed.unwrap_or(0));
    assert_eq!(
        search(first..first + if seed.is_some() { 20_000 } else { cases::count(300) }),
        None
    );
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
#[cfg(debug_assertions)]
fn random_histories_find_each_planted_bug() {
    const PLANTED: &[&str] = &[
        "ByOffset",
        "AckAfterVote",
        "VoteTwice",
        "NoCatchUp",
        "OlderSnapshot",
        "VoteUnknown",
        "KeepId",
        "ForgetVote",
        "SwapAtOnce",
        "ChangeEarly",
        "FirstUncommitted",
        "NoLease",
        "VoteInLease",
    ];
    for bug in PLANTED {
        let found = ochre_base::plant::with(bug, || search(0..3000));
        println!("{bug}: {found:?}");
        let (seed, _) = found.unwrap_or_else(|| panic!("{bug} was not found"));
        assert_eq!(search(seed..seed + 1), None);
    }
}

#[test]
fn a_bootstrap_takes_no_id_that_has_ended_since_its_handshake() {
    let mut world = World::new(1);
    world.nodes.truncate(3);
    world.lead(0).unwrap();
    world.follow(1).unwrap();
    world.follow(2).unwrap();
    let old_link = world.nodes[2].link;
    world.nodes[2].machine = Machine::new(world.config, 7);
    world.machine(2).start(None);
    for (link, is_bootstrapped) in [(old_link, false), (world.connect(2, 0), true)] {
        world.nodes[2].link = link;
        for _ in 0..100 {
            world.now_ms += 50;
            world.lead(0).unwrap();
        }
        assert_eq!(membership_of(&world.nodes[0].log).is_some(), is_bootstrapped);
    }
}

#[test]
fn a_candidate_that_keeps_failing_does_not_keep_a_voter_from_its_rival() {
    let mut world = World::new(1);
    for _ in 0..100 {
        world.now_ms += 50;
        world.lead(0).unwrap();
        (1..world.nodes.len()).for_each(|at| world.follow(at).unwrap_or_default());
    }

    let mut gets_vote = |candidate, term| {
        world.now_ms += 300;
        let sender = world.machine(candidate).status().unwrap();
        let kind = RequestKind::Vote { is_catching_up: false, voters: Vec::new() };
        world.machine(2).handle_request(&Request { sender, term, kind }).unwrap().is_granted
    };
    assert!(gets_vote(0, 10));
    assert!(!gets_vote(1, 11));
    assert!(gets_vote(0, 12) && gets_vote(0, 13));
    assert!(gets_vote(1, 14));
}

#[test]
fn the_last_follower_of_a_cut_off_leader_votes_for_a_successor() {
    let mut world = World::new(8);
    world.nodes.truncate(5);
    assert_eq!((0..STEPS).try_for_each(|_| world.step()), Ok(()));
    assert!(world.machine(0).is_complete());

    // The leader reaches only node 1. Node 2 needs that vote, because node 4 is gone.
    let cut = [[0, 2], [0, 3], [0, 4], [1, 4], [2, 4], [3, 4]];
    world.blocked = cut.iter().flat_map(|[a, b]| [[*a, *b], [*b, *a]]).collect();
    world.set_primary(2, None);

    let has_successor = (0..STEPS).any(|_| {
        world.now_ms += 50;
        world.lead(0).and(world.lead(2)).unwrap();
        world.follow(2);
        world.machine(2).leadership().is_some()
    });
    assert!(has_successor);
}

#[test]
fn news_of_another_leader_do_not_restart_the_timeout_of_a_cut_off_primary() {
    let mut world = World::new(1);
    assert_eq!((0..STEPS).try_for_each(|_| world.step()), Ok(()));
    world.machine(0).config.timeout_ms = 10_000;

    let is_cut_off_after = |world: &mut World, time_ms| {
        world.machine(0).tick(&[]);
        world.now_ms += time_ms;
        world.machine(0).is_cut_off()
    };
    assert!(is_cut_off_after(&mut world, 11_000));

    world.machine(0).note_leader(99);
    assert!(!is_cut_off_after(&mut world, 1000));
    assert!(is_cut_off_after(&mut world, 2000));
}

#[test]
fn a_membership_survives_its_text_form() {
    let text = "ochre-membership 0000000000000001 7 0000000000000002@::1:6379 owned=0-5,9-9 given=6-8 \
                move=leaving/n/0000000000000003,2/s/4-5";
    let membership = Membership::parse(text).unwrap();
    assert_eq!(membership.to_string(), text);
    assert_eq!(membership.slots.served().ranges(), [(0, 3), (9, 9)]);
}

#[test]
fn a_malformed_membership_is_refused() {
    for rest in
        ["", " 1 1", " 1 x 2@h:1", " 1 1 2@h", " 1 1 2@h:1 owned=0-16384", " 1 1 2@h:1 move=x"]
    {
        assert_eq!(Membership::parse(&format!("{MARK}{rest}")), None, "{rest}");
    }
}
