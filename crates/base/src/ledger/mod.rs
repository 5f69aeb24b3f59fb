//! The ledger of memory: who has how much, who gets more, and what happens when little is left.
//!
//! - [`holder`] is the table of all that can have memory. [`Held::take`] gives a holder bytes until it drops the guard.
//! - [`take`] is the first half of that, for a buffer that grows: it promises room to the calling thread, which uses
//!   it up as it allocates.
//!   A client that can wait for room makes a [`Claim`]. A running command takes a loan, through [`crate::token`].
//! - [`calls_for`] says which of the [`Response`]s the [`Pressure`] calls for. It is the one test for "too full".
//!   `maxmemory` is a second limit, only for the data: see [`data_max`] and [`fill`].
//!
//! ```text
//! free = what the kernel leaves - what the allocator has counted - what is promised
//! ```
//!
//! The unit is a [`step`], which a thread may allocate without asking. Sixteen steps are the reserve, into
//! which each holder may go as far as its priority says. A task calls [`measure`]. So does a large request,
//! but never under the ledger's lock.
//!
//! Lock: the mutex of the books is a leaf.

mod books;
pub mod holder;
mod ladder;
mod loan;
mod sheet;

use std::marker::PhantomData;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
use std::time::Duration;

use ochre_os::process::Local;
use ochre_os::sync::{Condvar, Mutex};
use ochre_os::time::monotonic;

pub use self::books::PATIENCE;
use self::books::{Books, Id, SETTLING};
pub(crate) use self::books::{Denial, Request};
use self::holder::{Counts, Holder, Priority, ROWS, Row};
use self::ladder::{Balance, CRITICAL_STEPS, EXHAUSTED_STEPS};
pub use self::ladder::{Fill, Pressure, Response};
pub(crate) use self::loan::Loan;
pub use self::loan::{is_contended, wake_after_contention};
use self::sheet::sheet;
pub use self::sheet::{Kernel, Limits, note_growth};
use crate::memory;

/// The largest request that is granted until the pressure is critical, in bytes. Ordinary commands must not
/// starve behind large ones.
const SMALL: usize = 64 << 10;
/// The time for which a thorough measurement stands for the next one. Thousands of clients may be retrying.
const MEASUREMENT_AGE: Duration = Duration::from_millis(2);
/// The time between two measurements of a thread that waits. The allocator wakes nobody.
const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// The bytes that a load leaves for its other threads, and for the pages of its file.
const LOAD_MARGIN: usize = 2 << 20;

static LEDGER: Local<LazyLock<Ledger>> = Local::new(LazyLock::new(Ledger::default));

#[derive(Debug, Default)]
struct Ledger {
    books: Mutex<Books>,
    /// Notified when a loan ends.
    repaid: Condvar,
    /// The admission queues that wait for the end of a contention. Locked after `books`.
    wakers: Mutex<Vec<Waker>>,
}

/// Changes the books, and publishes what they demand of other threads.
fn change_books<R>(change: impl FnOnce(&mut Books) -> R) -> R {
    let mut books = LEDGER.get().books.lock();
    let result = change(&mut books);
    publish(&books);
    result
}

fn publish(books: &Books) {
    let sheet = sheet();
    if sheet.published.data_max.load(Relaxed) != books.data_max() {
        sheet.published.data_max.store(books.data_max(), Relaxed);
    }
    let has_changed = (sheet.is_claimed.swap(books.is_claimed(), Relaxed) != books.is_claimed())
        | (sheet.overdue.swap(books.overdue(), Relaxed) != books.overdue());
    if has_changed {
        sheet.review();
    }
}

/// Gives the ledger its kernel. Until then the process has no limit.
pub fn open(kernel: &'static dyn Kernel) {
    sheet::KERNEL.get_or_init(|| kernel);
    measure();
}

/// Reads the limits and the size of the process from the kernel. Call it a few times a second.
pub fn measure() {
    sheet().read_limits();
    sheet().measure(0);
}

/// The balance for a request of `bytes` that must leave so many steps free. A refusal must not rest on
/// the allocator's free pages, or on a limit that has been raised.
fn measure_for(bytes: usize, steps: usize) -> Balance {
    let sheet = sheet();
    let balance = sheet.measure(bytes);
    if balance.lack(bytes, steps) == 0 {
        return balance;
    }
    sheet.read_limits();
    let balance = sheet.measure(bytes);
    sheet.measured_us.store(monotonic().as_micros() as u64, Relaxed);
    balance
}

/// The size of the container or the machine, in bytes.
pub fn size() -> usize {
    sheet().size.load(Relaxed)
}

/// The bytes that a thread may allocate without asking: a 256th of [`size`], from 256 KB to 16 MB.
#[inline]
pub fn step() -> usize {
    sheet().published.step.load(Relaxed)
}

/// The level of pressure.
#[inline]
pub fn pressure() -> Pressure {
    sheet().pressure()
}

/// Whether the pressure calls for a response.
#[inline]
pub fn calls_for(response: Response) -> bool {
    pressure() >= response.level()
}

/// The bytes that [`Response::Close`] must free.
pub fn deficit() -> usize {
    let sheet = sheet();
    if sheet.review().deficit() == 0 { 0 } else { sheet.measure(0).deficit() }
}

/// Whether a claim has lately lacked memory that a defragmentation may give back.
pub fn awaits_pages() -> bool {
    let sheet = sheet();
    sheet.is_claimed.load(Relaxed)
        && monotonic().as_micros() as u64 <= sheet.hurried_until_us.load(Relaxed)
}

/// Reports the end of a defragmentation pass. If a claim still lacks memory, more keys must be evicted.
pub fn note_pass() {
    if sheet().is_claimed.load(Relaxed) {
        change_books(|books| books.note_pass(memory::counted(), step()));
    }
}

/// The level to which keys are evicted: `maxmemory`, less the room for large commands and claims.
#[inline]
pub fn data_max(maxmemory: usize) -> usize {
    let published = &sheet().published;
    let evicting = published.evicting.load(Relaxed).max(0) as usize;
    maxmemory.saturating_sub(evicting).min(published.data_max.load(Relaxed))
}

/// The part of `limit` that the data would take with `more` bytes, including a running script's writes.
pub fn fill(limit: usize, more: usize) -> Fill {
    let data = memory::used().saturating_sub(memory::uncounted());
    Fill::of(data.saturating_add(more), limit, pressure())
}

/// The bytes of a holder. O(threads).
pub fn bytes<H: Holder>() -> usize {
    bytes_of(H::INDEX)
}

fn bytes_of(index: usize) -> usize {
    match index {
        holder::Data::INDEX => memory::counted(),
        holder::Commands::INDEX => sheet().balance().commands,
        _ => memory::held(index),
    }
}

/// All holders with their bytes.
pub fn holders() -> impl Iterator<Item = (&'static Row, usize)> {
    ROWS.iter().enumerate().map(|(index, row)| (row, bytes_of(index)))
}

/// The bytes that a holder could take now. It is a figure for a report, because it reserves nothing.
pub fn available<H: Holder>() -> usize {
    let Balance { free, step, .. } = sheet().balance();
    (free.max(0) as usize).saturating_sub(H::ROW.priority as usize * step)
}

/// Memory that a holder has. It does not count against `maxmemory` until this value is dropped.
#[derive(Debug)]
pub struct Held<H: Holder>(usize, PhantomData<H>);

impl<H: Holder> Default for Held<H> {
    fn default() -> Self {
        Self(0, PhantomData)
    }
}

impl<H: Holder> Held<H> {
    /// Declares `bytes` as the holder's.
    pub fn new(bytes: usize) -> Self {
        let mut held = Self::default();
        held.set(bytes);
        held
    }

    /// Takes the room for `bytes`, lets `allocate` use it, and declares them. It never waits.
    pub fn take<T>(bytes: usize, allocate: impl FnOnce() -> T) -> Result<(T, Self), Lack> {
        let _room = take::<H>(bytes)?;
        Ok((allocate(), Self::new(bytes)))
    }

    /// The declared bytes.
    pub fn bytes(&self) -> usize {
        self.0
    }

    /// Sets the declared bytes.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        if bytes != self.0 {
            self.change(bytes);
        }
    }

    fn change(&mut self, bytes: usize) {
        let delta = bytes as i64 - std::mem::replace(&mut self.0, bytes) as i64;
        memory::hold(H::INDEX, delta, H::ROW.counts != Counts::Later);
        if H::ROW.counts == Counts::Evicts {
            sheet().published.evicting.fetch_add(delta, Relaxed);
        }
        note_growth(delta.max(0) as usize);
    }

    /// Declares `bytes` more.
    #[inline]
    pub fn add(&mut self, bytes: usize) {
        self.set(self.0 + bytes);
    }

    /// Declares `bytes` fewer.
    pub fn sub(&mut self, bytes: usize) {
        self.set(self.0.saturating_sub(bytes));
    }
}

impl<H: Holder> Drop for Held<H> {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Memory that is promised to this thread. What it has not allocated is free again when this is dropped.
#[derive(Debug)]
#[must_use = "the promise ends when this is dropped"]
pub struct Room {
    /// The thread's promise before this one; `None` for a request too small to be recorded.
    outer: Option<usize>,
    _thread: PhantomData<*const ()>,
}

impl Room {
    const UNRECORDED: Self = Self { outer: None, _thread: PhantomData };
}

impl Drop for Room {
    #[inline]
    fn drop(&mut self) {
        if let Some(outer) = self.outer {
            sheet().set_promise(sheet::promise().min(outer));
        }
    }
}

/// The reason why there is no room.
#[derive(Debug, Clone, Copy)]
pub struct Lack {
    /// The bytes that are missing.
    pub bytes: usize,
    /// The bytes that buffers and running commands will give back, or can be made to.
    pub returnable: usize,
    is_small: bool,
}

/// Takes room for `bytes` more of a holder. It never waits.
#[inline]
pub fn take<H: Holder>(bytes: usize) -> Result<Room, Lack> {
    take_with(H::ROW.priority, bytes)
}

/// Like [`take`], for a load, which can neither wait nor leave data out. It goes on until the memory is nearly
/// exhausted. With swap space it is never refused, because the kernel may let it go on.
#[inline]
pub fn take_for_load(bytes: usize) -> Result<Room, Lack> {
    if bytes <= step() && pressure() == Pressure::Normal {
        return Ok(Room::UNRECORDED);
    }
    take_last(bytes.saturating_add(LOAD_MARGIN))
}

#[cold]
fn take_last(bytes: usize) -> Result<Room, Lack> {
    if bytes <= step() + LOAD_MARGIN && sheet().balance().lack(bytes, EXHAUSTED_STEPS) == 0 {
        return Ok(Room::UNRECORDED);
    }

    // A refusal ends the load, so it must rest neither on an old measurement nor on freed pages.
    let mut waited = Duration::ZERO;
    loop {
        let overhead = measure_for(bytes, EXHAUSTED_STEPS).overhead;
        match take_measured(bytes, EXHAUSTED_STEPS) {
            Err(_) if has_swap() => return Ok(Room::UNRECORDED),
            Err(lack) if lack.bytes <= overhead && waited < SETTLING => {
                ochre_os::thread::sleep(POLL_INTERVAL);
                waited += POLL_INTERVAL;
            }
            taken => return taken,
        }
    }
}

/// Whether the kernel may let the process go on beyond its limit. A write that has been stored is then not refused.
pub(crate) fn has_swap() -> bool {
    ochre_os::platform::free_swap().is_some_and(|bytes| bytes > 0)
}

/// Like [`take`], for a caller that learns the priority only at run time.
#[inline]
pub fn take_with(priority: Priority, bytes: usize) -> Result<Room, Lack> {
    let most = match pressure() {
        Pressure::Normal => step(),
        Pressure::Tight => SMALL,
        Pressure::Critical | Pressure::Exhausted => 0,
    };
    if bytes <= most {
        // The thread looks at the balance after each step of such requests.
        return Ok(Room::UNRECORDED);
    }
    take_measured(bytes, priority as usize)
}

#[cold]
fn take_measured(bytes: usize, steps: usize) -> Result<Room, Lack> {
    let is_small = bytes <= SMALL;
    let steps = if is_small { steps.min(CRITICAL_STEPS) } else { steps };
    let sheet = sheet();
    let measured = Duration::from_micros(sheet.measured_us.load(Relaxed));
    if sheet.balance().lack(bytes, steps) == 0 || monotonic() >= measured + MEASUREMENT_AGE {
        measure_for(bytes, steps);
    }

    // The lock keeps two threads from taking the same bytes.
    let _books = LEDGER.get().books.lock();
    let balance = sheet.balance();
    if let lack @ 1.. = balance.lack(bytes, steps) {
        // Some buffers always remain, so a wait for the last of them would be in vain.
        let others = balance.buffers + balance.promised + balance.commands;
        let returnable = others.saturating_sub(2 * balance.step);
        return Err(Lack { bytes: lack, returnable, is_small });
    }

    crate::token::note_taken(bytes);
    let outer = sheet::promise();
    sheet.set_promise(outer + bytes);
    Ok(Room { outer: Some(outer), _thread: PhantomData })
}

/// A request that waits for room, and holds no lock meanwhile. While it exists, the pressure is at least tight.
#[derive(Debug)]
pub struct Claim {
    id: Id,
    began: Duration,
}

impl Claim {
    /// Begins the wait.
    pub fn begin() -> Self {
        let began = monotonic();
        // A replica's claim may last for ever, and further passes would gain nothing.
        sheet().hurried_until_us.store((began + 5 * PATIENCE).as_micros() as u64, Relaxed);
        Self { id: change_books(Books::claim), began }
    }

    /// The time since the wait began.
    pub fn age(&self) -> Duration {
        monotonic() - self.began
    }

    /// Climbs the ladder for what the last attempt has lacked. [`data_max`] falls if `evicts`. Clients are
    /// closed if even a small request has waited in vain, because then no write can run.
    pub fn press(&self, lack: Lack, evicts: bool) {
        let now = monotonic();
        let is_overdue = lack.is_small && now >= self.began + PATIENCE && lack.returnable > 0;
        change_books(|books| {
            if evicts {
                books.evict_for(lack.bytes, &sheet().balance(), now);
            }
            books.set_overdue(self.id, if is_overdue { lack.bytes } else { 0 });
        });
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        change_books(|books| books.release(self.id));
    }
}
