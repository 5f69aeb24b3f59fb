//! The loans of running commands. Such a command cannot be postponed, so its thread blocks while it waits.
//! [`super::books`] has the rules.

use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;

use ochre_os::time::monotonic;

use super::books::{Denial, Id, Request, Verdict};
use super::sheet::{promise, sheet};
use super::{LEDGER, POLL_INTERVAL, change_books, measure_for, publish};

/// Whether running commands compete for memory, so that no further slow command should start.
#[inline]
pub fn is_contended() -> bool {
    sheet().published.is_contended.load(Relaxed)
}

/// Calls `waker` when commands no longer compete. Returns false if that is so already.
pub fn wake_after_contention(waker: Waker) -> bool {
    let mut wakers = LEDGER.get().wakers.lock();
    let is_contended = is_contended();
    if is_contended && !wakers.iter().any(|other| other.will_wake(&waker)) {
        wakers.push(waker);
    }
    is_contended
}

/// The memory of one running command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Loan(Id);

impl Loan {
    /// Begins a loan with the room that the thread has taken. [`Loan::repay`] must follow.
    pub(crate) fn begin() -> Self {
        Self(change_books(|books| books.lend(promise())))
    }

    /// Replaces the thread's promise by a new one. May block until others have freed their memory.
    pub(crate) fn extend(self, request: Request) -> Result<(), Denial> {
        let (ledger, sheet) = (LEDGER.get(), sheet());
        loop {
            // The old promise stays until the new one is granted, so that nobody else takes it.
            let promised = promise();
            sheet.set_promise(promised);
            measure_for(request.wanted.saturating_sub(promised), request.priority as usize);

            let now = monotonic();
            let mut books = ledger.books.lock();
            let mut balance = sheet.balance();
            balance.free += promised as i64;
            balance.promised = balance.promised.saturating_sub(promised);
            let verdict = books.decide(self.0, request, &balance, now);
            publish(&books);

            match verdict {
                Verdict::Grant => {
                    sheet.set_promise(request.wanted);
                    return Ok(());
                }
                Verdict::Deny(Denial::Exhausted) => return Err(Denial::Exhausted),
                Verdict::Deny(Denial::Preempted) => {
                    sheet.published.is_contended.store(true, Relaxed);
                    return Err(Denial::Preempted);
                }
                Verdict::Wait => {
                    sheet.published.is_contended.store(true, Relaxed);
                    ledger.repaid.wait_for(&mut books, POLL_INTERVAL);
                }
            }
        }
    }

    /// Shows the commands that wait that this one runs.
    pub(crate) fn show_life(self) {
        if is_contended() {
            LEDGER.get().books.lock().note_life();
        }
    }

    /// Whether another command waits for this loan's memory.
    pub(crate) fn is_preempted(self) -> bool {
        is_contended() && LEDGER.get().books.lock().is_preempted(self.0)
    }

    /// Ends the loan, after the command has freed its memory.
    #[cold]
    pub(crate) fn repay(self) {
        let (ledger, sheet) = (LEDGER.get(), sheet());
        sheet.set_promise(0);
        let mut books = ledger.books.lock();
        let ends_contention = books.repay(self.0) && is_contended();
        ledger.repaid.notify_all();
        if !ends_contention {
            return;
        }

        let mut wakers = ledger.wakers.lock();
        sheet.published.is_contended.store(false, Relaxed);
        let woken = std::mem::take(&mut *wakers);
        drop((wakers, books));
        woken.into_iter().for_each(Waker::wake);
    }
}
