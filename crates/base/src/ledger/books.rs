//! The requests for memory that compete or wait. This is a state machine: it gets the balance and
//! the time, and neither measures nor blocks.
//!
//! **Loans** are the memory of running commands. Redis runs one command at a time, so each has all free
//! memory. To let the same commands succeed here, the first of these rules that applies decides:
//!
//! 1. A request that would not fit even if all others gave way is refused. If freed pages could make up the
//!    difference, it first waits for [`SETTLING`], because the kernel still charges them for a moment.
//! 2. A command that another has preempted restarts.
//! 3. A request that fits is granted to the largest loan, and to the others within a quarter of the memory.
//! 4. A command without an effect restarts, unless it is the largest and can preempt all others.
//! 5. The command waits for as long as another borrower runs, or its lack keeps halving. After
//!    [`PATIENCE`] without either it is refused. A write first has clients closed, and waits once more.
//!
//! **Claims** are requests that wait before their command has begun. They lower the level to which keys
//! are evicted. Evicted keys return their pages only after a defragmentation, so all claims share one
//! round of eviction, and the next one begins only after a whole pass, or after [`ROUND`]. A queue that
//! grows makes one claim after another, so a claim first counts on the pages that the last one has left behind.

use std::num::NonZeroU64;
use std::time::Duration;

use super::holder::Priority;
use super::ladder::Balance;

/// The longest wait without progress.
pub const PATIENCE: Duration = Duration::from_secs(1);
/// The time within which freed pages have left the process. A purge skips those that another thread is purging.
pub(super) const SETTLING: Duration = Duration::from_millis(100);
/// The longest time that a round of eviction gets to take effect.
const ROUND: Duration = Duration::from_secs(2);
/// Steps that a round evicts beyond the lack, because a few scattered keys free no page.
const ROUND_STEPS: usize = 8;

/// The ID of a loan or a claim.
pub(super) type Id = NonZeroU64;

/// The reason why a command does not get its memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Denial {
    /// The command does not fit, although all others have given way.
    Exhausted,
    /// Other commands need the memory. The command must run again after them.
    Preempted,
}

/// A running command's request for more memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// Bytes that the command has allocated.
    pub(crate) held: usize,
    /// Bytes that it may allocate before its next request.
    pub(crate) wanted: usize,
    /// The command has had no effect, and can run again.
    pub(crate) is_restartable: bool,
    pub(crate) priority: Priority,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Grant,
    Wait,
    Deny(Denial),
}

#[derive(Debug, Default)]
pub(super) struct Books {
    last_id: u64,
    /// The borrowers, oldest first.
    borrowers: Vec<Borrower>,
    /// Number of times that a borrower has shown that it runs.
    signs_of_life: u64,
    /// The bytes of the buffers for which a command has last waited in vain.
    stalled_buffers: Option<usize>,
    /// The overhead that has last outlived [`SETTLING`], and so holds no freed pages.
    settled_overhead: Option<usize>,
    /// Number of claims that wait.
    claims: usize,
    round: Option<Round>,
    /// The round of the last claim that has ended.
    last_round: Option<Round>,
    /// The writes that have waited in vain, each with the bytes that it lacks.
    overdue: Vec<(Id, usize)>,
}

#[derive(Debug)]
struct Borrower {
    id: Id,
    /// The bytes that it holds, and those that it was granted.
    total: usize,
    is_restartable: bool,
    is_preempted: bool,
    progress: Option<Progress>,
    /// The time since which only freed pages could let its request fit.
    settling_since: Option<Duration>,
}

/// The last progress of a waiting borrower.
#[derive(Debug, Clone, Copy)]
struct Progress {
    at: Duration,
    lack: usize,
    signs_of_life: u64,
}

#[derive(Debug, Clone, Copy)]
struct Round {
    began: Duration,
    /// The beginning of the first round.
    first_began: Duration,
    /// Number of defragmentation passes that have ended since. The first may have begun before the eviction.
    passes: u8,
    /// The bytes that the data left to all others at the beginning.
    left: i64,
    /// The bytes of the data at the beginning, and those to which eviction lowers it.
    from: usize,
    to: usize,
    /// The overhead before any key was evicted whose pages are still to come back.
    usual_overhead: usize,
    /// The bytes of those pages at the beginning.
    owed: usize,
}

impl Round {
    /// Whether the eviction has had the time to take effect.
    fn has_ended(&self, now: Duration) -> bool {
        self.passes >= 2 || now >= self.began + ROUND
    }
}

impl Books {
    fn next_id(&mut self) -> Id {
        self.last_id += 1;
        Id::new(self.last_id).expect("the count has just risen")
    }

    fn index_of(&self, id: Id) -> usize {
        self.borrowers.iter().position(|it| it.id == id).expect("a loan is repaid only once")
    }

    /// Begins the loan of a command that has been promised `total` bytes.
    pub(super) fn lend(&mut self, total: usize) -> Id {
        let id = self.next_id();
        let borrower = Borrower {
            id,
            total,
            is_restartable: false,
            is_preempted: false,
            progress: None,
            settling_since: None,
        };
        self.borrowers.push(borrower);
        id
    }

    /// Ends a loan. Returns whether commands that wait for admission may compete again.
    pub(super) fn repay(&mut self, id: Id) -> bool {
        let borrower = self.borrowers.remove(self.index_of(id));
        self.signs_of_life += 1;
        // The memory of a preempted command is for the commands that still run.
        !borrower.is_preempted || self.borrowers.is_empty()
    }

    /// Records that a borrower runs.
    pub(super) fn note_life(&mut self) {
        self.signs_of_life += 1;
    }

    /// Whether another borrower waits for this one's memory.
    pub(super) fn is_preempted(&self, id: Id) -> bool {
        self.borrowers[self.index_of(id)].is_preempted
    }

    /// Decides a borrower's request by the rules in the module's comment.
    pub(super) fn decide(
        &mut self,
        id: Id,
        request: Request,
        balance: &Balance,
        now: Duration,
    ) -> Verdict {
        let index = self.index_of(id);
        let own = &mut self.borrowers[index];
        own.total = request.held;
        own.is_restartable = request.is_restartable;

        let lack = balance.lack(request.wanted, request.priority as usize);
        let lent: usize = self.others(id).map(|it| it.total).sum();
        let stalled = self.time_without_progress(index, lack, lent, now);
        // A reply outlives its loan, until its connection declares it at the end of the turn.
        let running = lent.max(balance.commands.saturating_sub(request.held + balance.step));
        let excess = lack.saturating_sub(running + balance.promised + balance.buffers);
        let verdict = if self.is_hopeless(index, excess, balance, now) {
            Verdict::Deny(Denial::Exhausted)
        } else {
            self.verdict(index, request, balance, stalled)
        };

        let is_overdue = verdict == Verdict::Wait && stalled >= PATIENCE;
        self.set_overdue(id, if is_overdue { lack } else { 0 });
        if verdict == Verdict::Wait {
            for other in self.borrowers.iter_mut().filter(|it| it.id != id && lack <= lent) {
                other.is_preempted = other.is_restartable;
            }
            return verdict;
        }

        let own = &mut self.borrowers[index];
        own.progress = None;
        own.settling_since = None;
        own.is_preempted = verdict == Verdict::Deny(Denial::Preempted);
        if verdict == Verdict::Grant {
            own.total = own.total.saturating_add(request.wanted);
            self.signs_of_life += 1;
        } else if stalled >= PATIENCE && lack > lent {
            self.stalled_buffers = Some(balance.buffers);
        }
        verdict
    }

    fn others(&self, id: Id) -> impl Iterator<Item = &Borrower> + Clone {
        self.borrowers.iter().filter(move |it| it.id != id)
    }

    fn time_without_progress(
        &mut self,
        index: usize,
        lack: usize,
        lent: usize,
        now: Duration,
    ) -> Duration {
        let signs_of_life = self.signs_of_life;
        let progress = &mut self.borrowers[index].progress;
        progress.take_if(|last| {
            lack < last.lack / 2 || (lack <= lent && last.signs_of_life != signs_of_life)
        });
        now - progress.get_or_insert(Progress { at: now, lack, signs_of_life }).at
    }

    /// Whether rule 1 refuses a request that would lack `excess` bytes after all others have given way.
    fn is_hopeless(
        &mut self,
        index: usize,
        excess: usize,
        balance: &Balance,
        now: Duration,
    ) -> bool {
        let since = &mut self.borrowers[index].settling_since;
        if excess == 0 {
            *since = None;
            return false;
        }
        if excess > balance.overhead || is_near(self.settled_overhead, balance.overhead, balance) {
            return true;
        }

        let has_settled = now >= *since.get_or_insert(now) + SETTLING;
        if has_settled {
            self.settled_overhead = Some(balance.overhead);
        }
        has_settled
    }

    fn verdict(
        &self,
        index: usize,
        request: Request,
        balance: &Balance,
        stalled: Duration,
    ) -> Verdict {
        let own = &self.borrowers[index];
        let mut others = self.others(own.id);
        let lent: usize = others.clone().map(|it| it.total).sum();
        let lack = balance.lack(request.wanted, request.priority as usize);
        if own.is_preempted && request.is_restartable {
            return Verdict::Deny(Denial::Preempted);
        }

        // The order is by memory in use, so a large request alone does not overtake the others.
        let largest = self.borrowers.iter().rev().max_by_key(|it| it.total).unwrap_or(own);
        let beside_largest =
            (lent + request.held).saturating_add(request.wanted).saturating_sub(largest.total);
        let all = (balance.free.max(0) as usize).saturating_add(lent + request.held);
        let is_largest = largest.id == own.id;
        let has_stalled = stalled >= PATIENCE;
        if lack == 0 && (is_largest || beside_largest <= all / 4 || has_stalled) {
            return Verdict::Grant;
        }

        let preempts_all = is_largest && others.all(|it| it.is_restartable) && !has_stalled;
        if request.is_restartable && lack <= lent && !preempts_all {
            return Verdict::Deny(Denial::Preempted);
        }

        let patience = match request.priority {
            Priority::High => 2 * PATIENCE,
            _ if lack > lent && is_near(self.stalled_buffers, balance.buffers, balance) => {
                Duration::ZERO
            }
            _ => PATIENCE,
        };
        if stalled < patience { Verdict::Wait } else { Verdict::Deny(Denial::Exhausted) }
    }

    /// Begins a claim.
    pub(super) fn claim(&mut self) -> Id {
        self.claims += 1;
        self.next_id()
    }

    /// Ends a claim.
    pub(super) fn release(&mut self, id: Id) {
        self.claims -= 1;
        if let Some(round) = self.round.take_if(|_| self.claims == 0) {
            self.last_round = Some(round);
        }
        self.set_overdue(id, 0);
    }

    /// Whether a claim waits.
    pub(super) fn is_claimed(&self) -> bool {
        self.claims > 0
    }

    /// Plans the eviction for a claim that lacks `lack` bytes.
    pub(super) fn evict_for(&mut self, lack: usize, balance: &Balance, now: Duration) {
        let first_began = self.round.map_or(now, |round| round.first_began);
        let left = balance.free + (balance.buffers + balance.promised) as i64;
        // If an eviction has given no page back, as under `ulimit -v`, a further one would only empty the cache.
        self.round.take_if(|round| {
            round.has_ended(now) && (round.to == usize::MAX || round.owed > 0 || left > round.left)
        });

        let last = self.last_round.take().filter(|last| !last.has_ended(now));
        let usual_overhead = last.map_or(usize::MAX, |it| it.usual_overhead).min(balance.overhead);
        let new = Round {
            began: now,
            first_began,
            passes: 0,
            left,
            from: balance.data,
            to: usize::MAX,
            usual_overhead,
            owed: balance.overhead - usual_overhead,
        };
        let round = self.round.get_or_insert(new);

        // The log for a silent replica is dropped meanwhile. One that still answers comes after the keys.
        let droppable = if now < first_began + ROUND { balance.droppable } else { 0 };
        let coming = balance.promised + balance.returning + droppable + round.owed;
        if let bytes @ 1.. = lack.saturating_sub(coming) {
            round.to = round.to.min(round.from.saturating_sub(bytes + ROUND_STEPS * balance.step));
        }
    }

    /// Counts a defragmentation pass that has ended, unless the eviction is still behind.
    pub(super) fn note_pass(&mut self, data: usize, step: usize) {
        if let Some(round) =
            self.round.as_mut().filter(|round| data <= round.to.saturating_add(step))
        {
            round.passes = round.passes.saturating_add(1);
        }
    }

    /// The bytes to which the claims want the data lowered; `usize::MAX` for any number.
    pub(super) fn data_max(&self) -> usize {
        self.round.map_or(usize::MAX, |round| round.to)
    }

    /// Records that a write has waited in vain for `lack` bytes, or with 0 that it has not.
    pub(super) fn set_overdue(&mut self, id: Id, lack: usize) {
        self.overdue.retain(|(other, _)| *other != id);
        self.overdue.extend((lack > 0).then_some((id, lack)));
    }

    /// The most bytes that a write has waited for in vain.
    pub(super) fn overdue(&self) -> usize {
        self.overdue.iter().map(|(_, lack)| *lack).max().unwrap_or(0)
    }
}

/// Whether `bytes` are within a step of a `known` figure.
fn is_near(known: Option<usize>, bytes: usize, balance: &Balance) -> bool {
    known.is_some_and(|known| known.abs_diff(bytes) < balance.step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const SIZE: usize = 1000;
    const START: Duration = Duration::ZERO;
    const EXHAUSTED: Verdict = Verdict::Deny(Denial::Exhausted);

    /// A balance without a reserve.
    fn free(bytes: usize) -> Balance {
        Balance { free: bytes as i64, ..Balance::default() }
    }

    fn request(priority: Priority, held: usize, wanted: usize) -> Request {
        Request { held, wanted, is_restartable: false, priority }
    }

    /// A command of the model. It allocates up to `peak`, and writes once it holds `writes_at`.
    struct Command {
        peak: usize,
        writes_at: usize,
        held: usize,
        loan: Option<Id>,
    }

    /// Runs commands in a random order until all have ended. Panics if one is refused.
    fn run_all(mut commands: Vec<Command>, rng: &mut Rng) {
        let mut books = Books::default();
        let mut is_contended = false;

        for _ in 0..1_000_000 {
            let used: usize = commands.iter().map(|it| it.held).sum();
            assert!(used <= SIZE);
            let Some(at) = (rng.next_u64() as usize).checked_rem(commands.len()) else { return };
            let command = &mut commands[at];
            if is_contended && command.loan.is_none() {
                continue;
            }

            let loan = *command.loan.get_or_insert_with(|| books.lend(0));
            if command.held == command.peak {
                is_contended &= !books.repay(loan);
                commands.remove(at);
                continue;
            }

            let has_written = command.held >= command.writes_at;
            let most = if rng.next_u64().is_multiple_of(10) { SIZE } else { 10 };
            let wanted = (1 + rng.next_u64() as usize % most).min(command.peak - command.held);
            let request = Request {
                is_restartable: !has_written,
                ..request(Priority::High, command.held, wanted)
            };
            match books.decide(loan, request, &free(SIZE - used), START) {
                Verdict::Grant => command.held += wanted,
                Verdict::Wait => is_contended = true,
                Verdict::Deny(Denial::Exhausted) => panic!("{request:?} is refused in {books:?}"),
                Verdict::Deny(Denial::Preempted) => {
                    assert!(!has_written);
                    is_contended = !books.repay(loan);
                    command.held = 0;
                    command.loan = None;
                }
            }
        }
        panic!("the commands wait for each other: {books:?}");
    }

    #[test]
    fn commands_that_fit_one_at_a_time_all_end() {
        for seed in 0..500 {
            let rng = &mut Rng::new(seed);
            let commands = Vec::from_iter((0..16).map(|_| {
                let writes = rng.next_u64() % 4 < seed % 5;
                // Writers that wait keep up to a quarter of the memory.
                let most = if writes { SIZE * 3 / 4 } else { SIZE };
                let peak = 1 + rng.next_u64() as usize % most;
                let writes_at = if writes { rng.next_u64() as usize % 20 } else { usize::MAX };
                Command { peak, writes_at, held: 0, loan: None }
            }));
            run_all(commands, rng);
        }
    }

    #[test]
    fn a_read_waits_only_for_buffers_that_would_suffice_and_are_shrinking() {
        let mut books = Books::default();
        let loan = books.lend(0);
        let mut decide = |lack, buffers, now| {
            let balance = Balance { step: 1, free: 16, buffers, ..Balance::default() };
            books.decide(loan, request(Priority::Low, 0, lack), &balance, now)
        };
        assert_eq!(decide(51, 50, START), EXHAUSTED);
        assert_eq!(decide(20, 50, START), Verdict::Wait);
        assert_eq!(decide(9, 39, PATIENCE), Verdict::Wait);
        assert_eq!(decide(8, 38, 2 * PATIENCE), EXHAUSTED, "the progress is too slow");
        assert_eq!(decide(8, 38, 2 * PATIENCE), EXHAUSTED, "the stall is known");
        assert_eq!(decide(6, 36, 2 * PATIENCE), Verdict::Wait);
    }

    #[test]
    fn a_read_waits_for_a_reply_that_has_left_its_loan() {
        let mut books = Books::default();
        let loan = books.lend(0);
        let balance = Balance { step: 1, free: 16, commands: 56, ..Balance::default() };
        let mut decide =
            |lack| books.decide(loan, request(Priority::Low, 5, lack), &balance, START);
        assert_eq!([decide(50), decide(51)], [Verdict::Wait, EXHAUSTED]);
    }

    #[test]
    fn a_refusal_does_not_rest_on_pages_that_have_just_been_freed() {
        let mut books = Books::default();
        let loan = books.lend(0);
        let mut decide = |wanted, overhead: usize, now| {
            let balance = Balance { step: 1, overhead, ..free(66 - overhead) };
            books.decide(loan, request(Priority::Low, 0, wanted), &balance, now)
        };
        assert_eq!(decide(51, 10, START), EXHAUSTED, "it exceeds even the count");
        assert_eq!(decide(45, 10, START), Verdict::Wait);
        assert_eq!(decide(45, 10, SETTLING), EXHAUSTED, "the overhead has stayed");
        assert_eq!(decide(45, 10, SETTLING), EXHAUSTED, "the overhead is known");
        assert_eq!(decide(40, 30, SETTLING), Verdict::Wait);
        assert_eq!(decide(40, 10, 2 * SETTLING), Verdict::Grant);
    }

    #[test]
    fn a_write_waits_for_as_long_as_another_command_runs_and_then_has_clients_closed() {
        let mut books = Books::default();
        let [other, loan] = [books.lend(200), books.lend(0)];
        let write = request(Priority::High, 700, 200);
        for second in 0..60 {
            books.note_life();
            assert_eq!(books.decide(loan, write, &free(100), second * PATIENCE), Verdict::Wait);
            assert_eq!((books.overdue(), books.is_preempted(other)), (0, false));
        }

        assert_eq!(books.decide(loan, write, &free(100), 60 * PATIENCE), Verdict::Wait);
        assert_eq!(books.overdue(), 100);
        assert_eq!(books.decide(loan, write, &free(100), 61 * PATIENCE), EXHAUSTED);
        assert_eq!(books.overdue(), 0);
    }

    #[test]
    fn a_claim_counts_on_the_pages_of_the_last_eviction_until_a_pass_has_not_freed_them() {
        let mut books = Books::default();
        let of = |data| Balance { step: 1, data, overhead: 550 - data, ..free(0) };
        let first = books.claim();
        books.evict_for(12, &of(500), START);
        assert_eq!(books.data_max(), 480);
        books.release(first);

        books.claim();
        books.evict_for(12, &of(480), START);
        assert_eq!(books.data_max(), usize::MAX);
        books.evict_for(22, &of(480), START);
        assert_eq!(books.data_max(), 470);

        (0..2).for_each(|_| books.note_pass(470, 1));
        books.evict_for(22, &of(470), START);
        assert_eq!(books.data_max(), 440);
    }

    #[test]
    fn claims_share_a_round_of_eviction_which_spares_keys_for_what_comes_back() {
        let mut books = Books::default();
        let claims = [books.claim(), books.claim()];
        let of = |data| Balance { step: 1, data, returning: 5, droppable: 15, ..free(500 - data) };

        books.evict_for(20, &of(500), START);
        assert_eq!(books.data_max(), usize::MAX);
        books.evict_for(50, &of(500), START);
        books.evict_for(50, &of(462), PATIENCE);
        assert_eq!(books.data_max(), 500 - 30 - ROUND_STEPS);
        books.evict_for(20, &of(462), ROUND);
        assert_eq!(books.data_max(), 462 - 15 - ROUND_STEPS);

        for (data, expected) in [(462, 439), (439, 439), (439, 439 - 1 - ROUND_STEPS)] {
            books.note_pass(data, 1);
            books.evict_for(6, &of(data), ROUND);
            assert_eq!(books.data_max(), expected);
        }

        books.evict_for(99, &Balance { free: 0, ..of(300) }, 9 * ROUND);
        assert_eq!(books.data_max(), 439 - 94 - ROUND_STEPS, "the eviction was in vain");

        claims.into_iter().for_each(|id| books.release(id));
        assert_eq!((books.data_max(), books.is_claimed()), (usize::MAX, false));
    }
}
