//! A bounded work queue with one producer and several workers.
//!
//! The calling thread is the producer. Workers start on demand, and the caller processes a
//! single-batch file itself. The queue holds at most [`QUEUE_BYTES`] for each worker, or one oversized batch.
//! Memory is therefore bounded by the queue, one batch per worker, and the largest value.
//!
//! The first failure on either side stops everything: queued batches are dropped, and the producer
//! gets the error at its next batch. The queue's mutex is a leaf lock, held only to push or pop.

use std::collections::VecDeque;

use ochre_os::sync::{Condvar, Mutex, MutexGuard};
use ochre_os::thread::{self, Scope};

use super::error::RdbError;

/// Maximum bytes queued for each worker.
const QUEUE_BYTES: usize = 512 << 10;

/// A unit of work for a worker.
pub(super) trait Load: Send {
    /// Memory used while queued, in bytes.
    fn bytes(&self) -> usize;
}

#[derive(Debug)]
struct State<B> {
    waiting: VecDeque<B>,
    bytes: usize,
    /// The queue is closed.
    is_closed: bool,
    /// The producer or a worker has failed.
    has_failed: bool,
    /// The first error, if it is a worker's and the producer has not taken it yet.
    failure: Option<RdbError>,
}

#[derive(Debug)]
struct Queue<B> {
    state: Mutex<State<B>>,
    changed: Condvar,
    bytes_max: usize,
}

impl<B: Load> Queue<B> {
    fn new(bytes_max: usize) -> Self {
        let state = State {
            waiting: VecDeque::new(),
            bytes: 0,
            is_closed: false,
            has_failed: false,
            failure: None,
        };
        Self { state: Mutex::new(state), changed: Condvar::default(), bytes_max }
    }

    fn lock(&self) -> MutexGuard<'_, State<B>> {
        self.state.lock()
    }

    /// Enqueues a batch, blocking while the queue is full. Returns any recorded failure.
    fn push(&self, batch: B) -> Result<(), RdbError> {
        let bytes = batch.bytes();
        let mut state = self.lock();
        // An empty queue takes a batch of any size, or an oversized one would wait forever.
        while !state.has_failed && state.bytes > 0 && state.bytes + bytes > self.bytes_max {
            self.changed.wait(&mut state);
        }
        if let Some(failure) = state.failure.take() {
            return Err(failure);
        }
        state.bytes += bytes;
        debug_assert!(state.bytes <= self.bytes_max.max(bytes));
        state.waiting.push_back(batch);
        drop(state);
        self.changed.notify_all();
        Ok(())
    }

    /// Waits for a batch. Returns `None` when no more will come.
    fn pop(&self) -> Option<B> {
        let mut state = self.lock();
        loop {
            if state.has_failed {
                return None;
            }
            if let Some(batch) = state.waiting.pop_front() {
                state.bytes -= batch.bytes();
                drop(state);
                self.changed.notify_all();
                return Some(batch);
            }
            if state.is_closed {
                return None;
            }
            self.changed.wait(&mut state);
        }
    }

    /// Closes the queue.
    fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Records a failure. Only the first is kept. The producer keeps its own error.
    fn fail(&self, error_of_worker: Option<RdbError>) {
        let mut state = self.lock();
        if !state.has_failed {
            state.has_failed = true;
            state.failure = error_of_worker;
        }
        state.waiting.clear();
        state.bytes = 0;
        drop(state);
        self.changed.notify_all();
    }

    fn work(&self, take: &(impl Fn(B) -> Result<(), RdbError> + Sync)) {
        while let Some(batch) = self.pop() {
            if let Err(why) = take(batch) {
                self.fail(Some(why));
            }
        }
    }
}

/// The producer's handle to the queue.
pub(super) struct Feeder<'scope, 'env, B, F> {
    scope: Scope<'scope, 'env>,
    queue: &'scope Queue<B>,
    take: &'scope F,
    /// Maximum number of workers.
    most: usize,
    started: usize,
}

impl<B, F> Feeder<'_, '_, B, F>
where
    B: Load,
    F: Fn(B) -> Result<(), RdbError> + Sync,
{
    /// Submits a batch that is not the last.
    pub(super) fn give(&mut self, batch: B) -> Result<(), RdbError> {
        if self.started < self.most {
            let queue = self.queue;
            let take = self.take;
            match self.scope.spawn(&format!("load-{}", self.started), move || queue.work(take)) {
                Ok(()) => self.started += 1,
                // Continue with the workers already running.
                Err(_) => self.most = self.started,
            }
        }
        if self.started == 0 { (self.take)(batch) } else { self.queue.push(batch) }
    }

    /// Submits the last batch.
    pub(super) fn finish(self, batch: B) -> Result<(), RdbError> {
        if self.started == 0 { (self.take)(batch) } else { self.queue.push(batch) }
    }
}

/// Runs `feed` on this thread, and `take` on each batch on up to `workers` other threads. Order is
/// preserved only with one worker. Returns on completion or at the first failure.
pub(super) fn with_workers<B, F, R>(
    workers: usize,
    take: F,
    feed: impl for<'scope, 'env> FnOnce(Feeder<'scope, 'env, B, F>) -> Result<R, RdbError>,
) -> Result<R, RdbError>
where
    B: Load,
    F: Fn(B) -> Result<(), RdbError> + Sync,
{
    let queue = Queue::new(workers * QUEUE_BYTES);
    let result = thread::scope(|scope| {
        let feeder = Feeder { scope, queue: &queue, take: &take, most: workers.max(1), started: 0 };
        let result = feed(feeder);
        if result.is_err() {
            queue.fail(None);
        }
        queue.close();
        result
    });
    match queue.lock().failure.take() {
        Some(failure) => Err(failure),
        None => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    impl Load for usize {
        fn bytes(&self) -> usize {
            QUEUE_BYTES / 3
        }
    }

    #[test]
    fn the_workers_process_every_batch() {
        for workers in [1, 2, 7] {
            let sum = AtomicUsize::new(0);
            let take = |n: usize| {
                sum.fetch_add(n, Ordering::Relaxed);
                Ok(())
            };
            let fed = with_workers(workers, take, |mut feeder| {
                for n in 1..100 {
                    feeder.give(n)?;
                }
                feeder.finish(100).map(|()| "done")
            });
            assert_eq!(fed.unwrap(), "done");
            assert_eq!(sum.load(Ordering::Relaxed), 5050, "{workers} workers");
        }
    }

    #[test]
    fn one_worker_keeps_the_order() {
        let seen = Mutex::new(Vec::new());
        let take = |n: usize| {
            seen.lock().push(n);
            Ok(())
        };
        with_workers(1, take, |mut feeder| {
            for n in 0..50 {
                feeder.give(n)?;
            }
            feeder.finish(50)
        })
        .unwrap();
        assert!(seen.lock().iter().copied().eq(0..51));
    }

    #[test]
    fn a_failure_of_the_producer_or_a_worker_stops_both() {
        for broken in [0, 1, 20] {
            let take =
                |n: usize| if n == broken { Err(RdbError::DatabaseOutOfRange(1)) } else { Ok(()) };
            let fed: Result<(), RdbError> = with_workers(3, take, |mut feeder| {
                // The producer stops only on an error.
                (0..).try_for_each(|n| feeder.give(n))
            });
            assert!(matches!(fed, Err(RdbError::DatabaseOutOfRange(1))));
        }
        let fed: Result<(), RdbError> = with_workers(
            3,
            |_: usize| Ok(()),
            |mut feeder| {
                feeder.give(1)?;
                Err(RdbError::DatabaseOutOfRange(2))
            },
        );
        assert!(matches!(fed, Err(RdbError::DatabaseOutOfRange(2))));
    }
}
