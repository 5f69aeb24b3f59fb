//! The job that a seed chooses.
//!
//! Each dimension is drawn alone. Sizes are spread evenly over their logarithm, and the two ends of a
//! range are more frequent. Most such draws would kill any server, so the job is then cut until Redis
//! has a chance. The seed also chooses the order of the cuts, so that every extreme survives in some
//! seeds.
//!
//! The work is a fixed number of requests, which follows from an estimate of their cost.

use std::fmt;
use std::time::Duration;

use ochre_base::rng::Rng;

use super::MB;
use super::shapes::{Extent, Operation, SHAPES, Shape, command_count, value_count};

/// The `maxmemory` whose control group has 64 MB, rounded up.
const MAXMEMORY_MIN: u64 = 37 * MB;
const MAXMEMORY_MAX: u64 = 512 * MB;
/// That of the usual cache. Three larger nodes would not be full before the clients give up.
const GROUP_MAXMEMORY_MAX: u64 = 192 * MB;
const VALUE_BYTES_MIN: u64 = 16;
pub(super) const VALUE_BYTES_MAX: u64 = 32 * MB;

/// The largest transaction, or command with very many arguments.
const REQUEST_BYTES_MAX: u64 = 30 * MB;
/// The most repetitions of a command in a transaction, or of a command's words.
const REPEATS_MAX: u64 = 200_000;
/// Lua cannot pass many more arguments on.
const SCRIPT_REPEATS_MAX: u64 = 2000;

/// The first seed with `maxdisk`.
const DISK_SEEDS: u64 = 1_000_000;

/// The cost of a job, and of its parts. The unit is the time for moving one byte.
const JOB_COST: u64 = 500 * MB;
const COMMAND_COST: u64 = 700;
const ROUND_TRIP_COST: u64 = 14_000;

/// The time over which the clients spread their requests, if the link to the replicas is slow.
const SLOW_LINK_SECONDS: u64 = 4;

/// Everything that happens to one server, or to a group that stands for one.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Job {
    pub(super) seed: u64,
    pub(super) maxmemory: u64,
    pub(super) policy: &'static str,
    /// The size of the strings that fill the cache first, in percent of `maxmemory`.
    pub(super) fill_percent: u64,
    /// The size of each of those strings, and of those of an import.
    pub(super) fill_value_bytes: u64,
    /// The kinds of requests, which take turns.
    pub(super) parts: Vec<Part>,
    pub(super) requests: u64,
    /// The number of clients that read their replies at once.
    pub(super) clients: u64,
    pub(super) pipeline: u64,
    pub(super) bad_clients: Vec<BadClients>,
    /// `maxmemory-clients`; 0 for no limit.
    pub(super) clients_limit: u64,
    /// Whether the values are real text instead of random bytes.
    pub(super) has_text: bool,
    pub(super) has_compression: bool,
    /// Whether Ochre has a `maxdisk`, and gets more data than fits into its memory.
    pub(super) has_disk: bool,
    pub(super) has_aof: bool,
    pub(super) has_tls: bool,
    /// Whether Ochre keeps four event loops active, instead of its default.
    pub(super) has_four_loops: bool,
    /// Whether a replica is in sync when the clients begin.
    pub(super) has_replica: bool,
    /// The hard output limit for replicas.
    pub(super) replica_limit: u64,
    /// `replica-full-sync-buffer-limit`.
    pub(super) sync_buffer_limit: u64,
    /// The bytes a second that the link to a replica carries, if it is slow.
    pub(super) link_rate: Option<u64>,
    pub(super) event: Option<Event>,
    /// Set if Ochre runs as a group of three. Redis is one server all the same.
    pub(super) fault: Option<Fault>,
}

/// What strikes one node of a group, in the middle of the requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    /// A follower gets SIGSTOP, and goes on after the requests.
    StopFollower,
    /// A follower gets SIGKILL, and starts after the requests.
    KillFollower,
    /// A follower gets SIGKILL, and starts at once.
    RestartFollower,
    /// The leader gets SIGKILL, and starts after the requests. Its clients then go on with the next one.
    KillLeader,
}

const FAULTS: [Fault; 4] =
    [Fault::StopFollower, Fault::KillFollower, Fault::RestartFollower, Fault::KillLeader];

/// One kind of request, with its data.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Part {
    pub(super) shape: &'static Shape,
    pub(super) operation: &'static Operation,
    pub(super) wrapper: Wrapper,
    pub(super) value_bytes: u64,
    pub(super) elements: u64,
    /// The repetitions of the words in brackets, or else of the commands in a transaction.
    pub(super) repeats: u64,
}

/// The way in which the commands of a request are sent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Wrapper {
    Plain,
    /// In MULTI and EXEC, between two writes that must both be stored.
    Transaction,
    /// Each through a script.
    Script,
}

/// Further clients, which send their requests without waiting for replies.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct BadClients {
    pub(super) habit: Habit,
    pub(super) count: u64,
    /// The requests of each client.
    pub(super) requests: u64,
}

/// The fault of a bad client.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Habit {
    ReadsSlowly,
    NeverReads,
    /// The client closes its connection in the middle of a request.
    HangsUp,
}

/// An event in the middle of the requests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Event {
    Import,
    Restart,
    NewReplica,
    Save,
    Rewrite,
    Undo,
    IndexBuild,
    /// `maxmemory` doubles, and the control groups follow the formula.
    HigherLimit,
    /// `maxmemory` loses a quarter.
    LowerLimit,
}

const EVENTS: [Event; 11] = [
    Event::Import,
    Event::Restart,
    Event::NewReplica,
    Event::NewReplica,
    Event::NewReplica,
    Event::Save,
    Event::Rewrite,
    Event::Undo,
    Event::IndexBuild,
    Event::HigherLimit,
    Event::LowerLimit,
];

const POLICIES: [&str; 6] =
    ["allkeys-lru", "allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-ttl", "noeviction"];

/// A step that makes a job lighter, and returns whether it has changed anything.
type Cut = fn(&mut Job) -> bool;

impl Job {
    pub(super) fn of_seed(seed: u64) -> Self {
        let dice = &mut Dice(Rng::new(seed));
        let mut job = Self::draw(seed, dice);
        if seed % 2 == 1 {
            job.form_group(dice);
        }

        let mut cuts: [Cut; 2] = [Self::halve_values, Self::halve_elements];
        dice.shuffle(&mut cuts);
        job.cut_until(Self::data_fits, &[cuts[0], Self::raise_maxmemory, cuts[1]]);

        let mut cuts: [Cut; 4] = [
            Self::halve_clients,
            Self::halve_pipeline,
            Self::halve_requests,
            Self::raise_maxmemory,
        ];
        dice.shuffle(&mut cuts);
        job.cut_until(Self::clients_fit, &cuts);

        job.choose_amounts(dice);
        if job.has_disk {
            job.fill_percent = 250;
        }
        job
    }

    fn draw(seed: u64, dice: &mut Dice) -> Self {
        let mut parts = Vec::<Part>::new();
        for _ in 0..dice.pick(&[1, 1, 1, 2, 2, 3]) {
            let part = Part::draw(dice);
            if parts.iter().all(|other| other.shape != part.shape) {
                parts.push(part);
            }
        }

        let mut bad_clients = Vec::new();
        for habit in [Habit::ReadsSlowly, Habit::NeverReads, Habit::HangsUp] {
            if dice.one_in(4) {
                bad_clients.push(BadClients { habit, count: dice.size(1, 50), requests: 1 });
            }
        }

        let event = (!dice.one_in(4)).then(|| dice.pick(&EVENTS));
        let has_compression = dice.one_in(5);
        Self {
            seed,
            maxmemory: dice.size(MAXMEMORY_MIN / MB, 256) * MB,
            policy: dice.pick(&POLICIES),
            fill_percent: dice.pick(&[0, 50, 110, 110]),
            fill_value_bytes: dice.size(100, 64 << 10),
            parts,
            requests: 0,
            clients: dice.size(1, 5000),
            pipeline: if dice.one_in(3) { 1 } else { dice.size(2, 500) },
            bad_clients,
            clients_limit: if dice.one_in(3) { dice.size(4, 64) * MB } else { 0 },
            has_text: has_compression || dice.one_in(3),
            has_compression,
            has_disk: seed >= DISK_SEEDS,
            has_aof: dice.one_in(5) || matches!(event, Some(Event::Rewrite | Event::Undo)),
            has_tls: dice.one_in(6),
            has_four_loops: dice.one_in(3),
            has_replica: dice.one_in(3) && event != Some(Event::NewReplica),
            replica_limit: dice.size(4, 256) * MB,
            sync_buffer_limit: dice.size(16, 256) * MB,
            link_rate: None,
            event,
            fault: None,
        }
    }

    /// Makes the server a full group, which has no further replica.
    fn form_group(&mut self, dice: &mut Dice) {
        let fault = dice.pick(&FAULTS);
        self.fault = Some(fault);
        self.maxmemory = self.maxmemory.min(GROUP_MAXMEMORY_MAX);
        self.fill_percent = 110;
        (self.has_tls, self.has_replica) = (false, false);
        self.event.take_if(|it| {
            matches!(it, Event::Restart | Event::NewReplica) || fault == Fault::KillLeader
        });
    }

    fn cut_until(&mut self, fits: fn(&Self) -> bool, cuts: &[Cut]) {
        for cut in cuts {
            while !fits(self) && cut(self) {}
        }
    }

    /// Whether the shapes leave most of the memory to the cache.
    fn data_fits(&self) -> bool {
        self.parts.iter().map(Part::data_bytes).sum::<u64>() <= self.maxmemory / 4
    }

    /// Whether one pipeline of each client is a bearable load.
    fn clients_fit(&self) -> bool {
        let requests = self.connections() * self.pipeline;
        // A handshake takes milliseconds.
        (!self.has_tls || self.connections() <= 400)
            && requests.saturating_mul(self.largest(Part::cost)) <= JOB_COST / 2
            && requests <= 50_000
            && self.in_flight_bytes() <= self.maxmemory / 2
    }

    fn raise_maxmemory(&mut self) -> bool {
        let before = self.maxmemory;
        let most = if self.fault.is_some() { GROUP_MAXMEMORY_MAX } else { MAXMEMORY_MAX };
        self.maxmemory = most.min(before + 16 * MB);
        self.maxmemory > before
    }

    fn halve_values(&mut self) -> bool {
        let parts = self.parts.iter_mut().filter(|part| part.value_bytes > VALUE_BYTES_MIN);
        let largest = parts.max_by_key(|part| part.data_bytes());
        largest.is_some_and(|part| halve(&mut part.value_bytes, VALUE_BYTES_MIN))
    }

    fn halve_elements(&mut self) -> bool {
        let parts = self.parts.iter_mut().filter(|part| part.elements > 1);
        parts.max_by_key(|part| part.data_bytes()).is_some_and(|part| halve(&mut part.elements, 1))
    }

    fn halve_requests(&mut self) -> bool {
        let Some(part) = self.parts.iter_mut().max_by_key(|part| part.cost()) else { return false };
        let is_whole = part.operation.0 == Extent::Whole;
        (is_whole && halve(&mut part.elements, 1))
            || halve(&mut part.repeats, 1)
            || halve(&mut part.value_bytes, VALUE_BYTES_MIN)
    }

    fn halve_clients(&mut self) -> bool {
        let counts = self.bad_clients.iter_mut().map(|bad| &mut bad.count);
        counts.chain([&mut self.clients]).max().is_some_and(|count| halve(count, 1))
    }

    fn halve_pipeline(&mut self) -> bool {
        halve(&mut self.pipeline, 1)
    }

    /// Chooses the amounts and limits that depend on the final sizes.
    fn choose_amounts(&mut self, dice: &mut Dice) {
        // Smaller strings would take too long to fill the cache.
        self.fill_value_bytes = self.fill_value_bytes.max(self.maxmemory / 200_000);

        let request_bytes = self.mean(Part::request_bytes);
        let cost = self.mean(Part::cost) + ROUND_TRIP_COST / self.pipeline;
        self.requests = JOB_COST / cost / if self.has_tls { 2 } else { 1 };
        if self.has_any_replica() && dice.one_in(2) {
            // No replica can follow unless the link is faster than the writes.
            let rate = (self.maxmemory / MB * dice.size(40, 150) / 100).min(200) * MB;
            self.link_rate = Some(rate);
            self.requests = self.requests.min(rate / 2 * SLOW_LINK_SECONDS / request_bytes);
        }
        self.requests = self.requests.max(2);

        // Only a limit lets a server survive unread replies that exceed its memory.
        let unread_max = if self.clients_limit > 0 { JOB_COST } else { self.maxmemory / 8 };
        let requests_max = (unread_max / self.mean(Part::cost))
            .min(self.maxmemory / 8 / request_bytes)
            .min(self.requests);
        let mut burst = self.clients * self.pipeline;
        for bad in &mut self.bad_clients {
            bad.requests = (requests_max / dice.size(1, 16) / bad.count).max(1);
            burst += bad.count * bad.requests;
        }

        // If a limit is close to the normal load, chance decides which server reaches it.
        let twice = |bytes: u64| (2 * bytes).next_multiple_of(MB);
        if self.clients_limit > 0 {
            self.clients_limit = self.clients_limit.max(twice(self.in_flight_bytes()));
        }
        self.replica_limit =
            self.replica_limit.max(twice(burst * self.largest(Part::request_bytes)));
    }

    fn connections(&self) -> u64 {
        self.clients + self.bad_clients.iter().map(|bad| bad.count).sum::<u64>()
    }

    /// The memory of all connections with one pipeline each, and its replies.
    fn in_flight_bytes(&self) -> u64 {
        let connection_bytes = if self.has_tls { 64 << 10 } else { 24 << 10 };
        let bytes = self.largest(|part| part.request_bytes() + part.reply_bytes());
        self.connections() * (connection_bytes + self.pipeline * bytes)
    }

    /// The bytes of the largest request.
    pub(super) fn largest_request(&self) -> u64 {
        self.largest(Part::request_bytes)
    }

    fn largest(&self, of: fn(&Part) -> u64) -> u64 {
        self.parts.iter().map(of).max().unwrap_or(0)
    }

    fn mean(&self, of: fn(&Part) -> u64) -> u64 {
        self.parts.iter().map(of).sum::<u64>() / self.parts.len() as u64
    }

    /// Whether there is a replica, from the start or later.
    pub(super) fn has_any_replica(&self) -> bool {
        self.has_replica || self.event == Some(Event::NewReplica)
    }

    /// The time over which the clients spread their requests.
    pub(super) fn spread(&self) -> Duration {
        Duration::from_secs(if self.link_rate.is_some() { SLOW_LINK_SECONDS } else { 0 })
    }

    /// The limit of the primary's control group: the rule of docs/memory.md, and the buffer limits.
    pub(super) fn primary_group_bytes(&self, maxmemory: u64) -> u64 {
        let for_replicas = if self.has_any_replica() { self.replica_limit } else { 0 };
        maxmemory * 6 / 5 + 20 * MB + self.clients_limit + for_replicas
    }

    /// The limit of the replica's control group, which also holds the stream during a transfer.
    pub(super) fn replica_group_bytes(&self, maxmemory: u64) -> u64 {
        self.primary_group_bytes(maxmemory) + self.sync_buffer_limit
    }
}

/// Halves a number, down to `least`. Returns whether it has changed.
fn halve(number: &mut u64, least: u64) -> bool {
    let before = *number;
    *number = least.max(before / 2);
    *number < before
}

impl Part {
    fn draw(dice: &mut Dice) -> Self {
        let weighted = SHAPES.iter().flat_map(|shape| (0..shape.weight).map(move |_| shape));
        let shape = dice.pick(&Vec::from_iter(weighted));
        let wrappers = [Wrapper::Plain, Wrapper::Plain, Wrapper::Transaction, Wrapper::Script];
        let mut part = Self {
            shape,
            operation: dice.pick(&Vec::from_iter(shape.operations)),
            wrapper: dice.pick(&wrappers),
            value_bytes: dice.size(VALUE_BYTES_MIN, VALUE_BYTES_MAX),
            elements: if shape.add.is_empty() { 1 } else { dice.size(1, 1_000_000) },
            repeats: 1,
        };

        if part.has_brackets() || (part.wrapper == Wrapper::Transaction && !dice.one_in(3)) {
            let most =
                if part.wrapper == Wrapper::Script { SCRIPT_REPEATS_MAX } else { REPEATS_MAX };
            part.value_bytes = dice.size(VALUE_BYTES_MIN, 100 << 10);
            part.repeats =
                (dice.size(100 << 10, REQUEST_BYTES_MAX) / part.request_bytes()).clamp(1, most);
        }
        part
    }

    pub(super) fn has_brackets(&self) -> bool {
        self.operation.1.contains('[')
    }

    /// The memory of all elements, and at least that of one value.
    fn data_bytes(&self) -> u64 {
        let element = self.shape.element_bytes + value_count(self.shape.add) * self.value_bytes;
        self.value_bytes.max(self.elements * element)
    }

    fn request_bytes(&self) -> u64 {
        let template = self.operation.1;
        let wrapping = if self.wrapper == Wrapper::Plain { 0 } else { 60 };
        let framing =
            if self.has_brackets() { 30 } else { (50 + wrapping) * command_count(template) };
        self.repeats * (framing + value_count(template) * self.value_bytes)
    }

    fn reply_bytes(&self) -> u64 {
        self.repeats
            * match self.operation.0 {
                Extent::Nothing => 0,
                Extent::One => self.value_bytes,
                Extent::Whole => self.data_bytes(),
            }
    }

    fn cost(&self) -> u64 {
        let commands = command_count(self.operation.1);
        let commands = match self.wrapper {
            Wrapper::Plain => commands,
            Wrapper::Transaction => commands + 3,
            Wrapper::Script => commands * 5,
        };
        let visited = if self.operation.0 == Extent::Whole { self.elements } else { 0 };
        let visits = visited * 3 * self.shape.element_bytes;
        self.repeats * (commands * COMMAND_COST + visits)
            + self.request_bytes()
            + self.reply_bytes()
    }
}

/// The source of a seed's choices.
struct Dice(Rng);

impl Dice {
    fn one_in(&mut self, count: u64) -> bool {
        self.0.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.below(choices.len() as u64) as usize]
    }

    /// A number in `least..=most`. Each end has a twelfth of the draws.
    fn size(&mut self, least: u64, most: u64) -> u64 {
        let exponent = self.0.unit_f64() * 1.2 - 0.1;
        let size = least as f64 * (most as f64 / least as f64).powf(exponent);
        (size.round() as u64).clamp(least, most)
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in 1..items.len() {
            items.swap(last, self.0.below(last as u64 + 1) as usize);
        }
    }
}

/// A number of bytes, shown in a fitting unit.
pub(super) struct Bytes(pub(super) u64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            bytes @ ..10_000 => write!(f, "{bytes} B"),
            bytes @ ..4_000_000 => write!(f, "{} KB", bytes >> 10),
            bytes => write!(f, "{} MB", (bytes + MB / 2) / MB),
        }
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = Bytes(self.primary_group_bytes(self.maxmemory));
        write!(f, "seed {}: {} in {group}, {}", self.seed, Bytes(self.maxmemory), self.policy)?;
        if self.fill_percent > 0 {
            write!(f, ", {} % filled by {}", self.fill_percent, Bytes(self.fill_value_bytes))?;
        }

        write!(f, "; {} requests of", self.requests)?;
        for Part { shape, operation, wrapper, value_bytes, elements, repeats } in &self.parts {
            let value = Bytes(*value_bytes);
            write!(f, " `{}` ({wrapper:?}, {}, {elements} x {value})", operation.1, shape.name)?;
            if *repeats > 1 {
                write!(f, " repeated {repeats} times")?;
            }
        }

        write!(f, "; {} clients, pipeline {}", self.clients, self.pipeline)?;
        for BadClients { habit, count, requests } in &self.bad_clients {
            write!(f, ", {count} {habit:?} with {requests} requests")?;
        }
        if self.clients_limit > 0 {
            write!(f, ", maxmemory-clients {}", Bytes(self.clients_limit))?;
        }

        let features = [
            (self.has_text, "text"),
            (self.has_compression, "compression"),
            (self.has_disk, "maxdisk"),
            (self.has_aof, "AOF"),
            (self.has_tls, "TLS"),
            (self.has_four_loops, "4 loops"),
            (self.has_replica, "replica"),
        ];
        for (_, name) in features.iter().filter(|(is_on, _)| *is_on) {
            write!(f, "; {name}")?;
        }
        if let Some(fault) = self.fault {
            write!(f, "; group with {fault:?}")?;
        }
        if let Some(event) = self.event {
            write!(f, "; event {event:?}")?;
        }
        if self.has_any_replica() {
            let buffer = Bytes(self.sync_buffer_limit);
            write!(f, "; replica limit {}, sync buffer {buffer}", Bytes(self.replica_limit))?;
        }
        self.link_rate.map_or(Ok(()), |rate| write!(f, ", link {}/s", Bytes(rate)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jobs() -> Vec<Job> {
        Vec::from_iter((0..2000).map(Job::of_seed))
    }

    #[test]
    fn a_seed_always_chooses_the_same_job() {
        assert_eq!(Job::of_seed(7), Job::of_seed(7));
        assert_ne!(Job { seed: 7, ..Job::of_seed(8) }, Job::of_seed(7));
    }

    #[test]
    fn every_job_fits_its_memory() {
        for job in jobs() {
            assert!(job.data_fits() && job.clients_fit(), "{job}");
            assert!(job.primary_group_bytes(job.maxmemory) >= 64 * MB, "{job}");
        }
    }

    #[test]
    fn the_cuts_leave_every_extreme_in_some_job() {
        let jobs = jobs();
        let parts = Vec::from_iter(jobs.iter().flat_map(|job| &job.parts));
        for bytes in [16, 32 * MB] {
            assert!(parts.iter().any(|part| part.value_bytes == bytes), "{bytes}");
        }
        for clients in [1, 5000] {
            assert!(jobs.iter().any(|job| job.clients == clients), "{clients}");
        }
        assert!(parts.iter().any(|part| part.elements == 1_000_000));

        for shape in SHAPES.iter().filter(|shape| !shape.add.is_empty()) {
            let is_large = |part: &&Part| part.shape == shape && part.elements >= 200_000;
            assert!(parts.iter().any(is_large), "{}", shape.name);
        }
        for operation in SHAPES.iter().flat_map(|shape| shape.operations) {
            assert!(parts.iter().any(|part| part.operation == operation), "{operation:?}");
        }
        for has_brackets in [false, true] {
            let is_huge =
                |it: &&Part| it.has_brackets() == has_brackets && it.request_bytes() > 24 * MB;
            assert!(parts.iter().any(|it| is_huge(it) && it.repeats > 1000), "{has_brackets}");
        }
        for fault in FAULTS {
            assert!(jobs.iter().any(|job| job.fault == Some(fault) && job.has_compression));
        }
        for event in EVENTS {
            assert!(jobs.iter().any(|job| job.event == Some(event) && job.link_rate.is_some()));
        }
    }

    #[test]
    fn a_group_has_the_documented_size_and_the_limits_that_are_set() {
        let alone = Job { clients_limit: 0, has_replica: false, event: None, ..Job::of_seed(0) };
        assert_eq!(alone.primary_group_bytes(100 * MB), 140 * MB);

        let limited = Job {
            clients_limit: 20 * MB,
            has_replica: true,
            replica_limit: 8 * MB,
            sync_buffer_limit: 32 * MB,
            ..alone
        };
        assert_eq!(limited.primary_group_bytes(100 * MB), 168 * MB);
        assert_eq!(limited.replica_group_bytes(100 * MB), 200 * MB);
    }
}
