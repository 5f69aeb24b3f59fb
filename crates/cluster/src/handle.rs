//! Communication between the event loops and the bus thread.
//!
//! Event loops read the [`View`] and enqueue requests; the thread executes the machine's outputs
//! through the [`Server`] trait. The queue is bounded by the clients that wait in it, and by
//! [`PUBLISHED_MAX`] bytes of messages.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_base::clock::{AtomicTime, Millis, MonoTime};
use ochre_os::sync::Mutex;

use crate::input::{Facts, Order, Replicated};
use crate::output::{Answer, PubSub, ShardChange};
use crate::view::View;

/// Maximum bytes of published messages that wait for the thread. Further messages are dropped, as
/// on a broken link.
pub const PUBLISHED_MAX: usize = 64 * 1024 * 1024;

/// Callback that receives one answer per CLUSTER subcommand of a request. Called on the bus thread,
/// or dropped if the server exits first.
pub type ReplyCallback = Box<dyn FnOnce(Vec<Answer>) + Send>;

/// A request from an event loop to the bus thread.
pub enum Request {
    /// CLUSTER subcommands that modify the cluster state.
    Command {
        /// The subcommands to run, in order.
        orders: Vec<Order>,
        /// Callback for the subcommands' answers.
        answer: ReplyCallback,
    },
    /// The primary's migrating and importing slots, or a change to them.
    Replicated(Replicated),
    /// A Pub/Sub message to forward to other nodes.
    Publish {
        /// Whether the channel is global or sharded.
        kind: PubSub,
        /// The channel.
        channel: Vec<u8>,
        /// The published payload.
        message: Vec<u8>,
    },
    /// All writes have stopped: see [`Server::pause_writes`].
    WritesPaused,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Command { .. } => "Command",
            Self::Replicated(_) => "Replicated",
            Self::Publish { .. } => "Publish",
            Self::WritesPaused => "WritesPaused",
        })
    }
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<Request>,
    published_bytes: usize,
}

/// The event loops' interface to the cluster.
pub struct Handle {
    version: AtomicU64,
    /// The time until which the view is valid, in milliseconds of the monotonic clock.
    lease: AtomicTime<MonoTime>,
    view: Mutex<Arc<View>>,
    queue: Mutex<Queue>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("version", &self.version).finish_non_exhaustive()
    }
}

impl Handle {
    /// Creates a handle with an initial view. `wake` makes the bus thread call [`Handle::take`].
    pub fn new(view: Arc<View>, wake: Box<dyn Fn() + Send + Sync>) -> Self {
        Self {
            version: AtomicU64::new(view.version),
            lease: AtomicTime::new(MonoTime::MIN),
            view: Mutex::new(view),
            queue: Mutex::default(),
            wake,
        }
    }

    /// Version of the latest view: one atomic load, to see whether a cached view still routes correctly.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The latest view.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.lock())
    }

    /// Whether the view is still valid at `now_ms` on the monotonic clock. If not, the cluster
    /// counts as down. The process was then stopped for so long that another node may have taken
    /// over, unnoticed by the bus thread.
    #[inline]
    pub fn has_lease(&self, now_ms: MonoTime) -> bool {
        now_ms <= self.lease.load(Ordering::Acquire)
    }

    /// Sets the time until which the view is valid. Only the bus thread calls this.
    pub fn renew_lease(&self, until_ms: MonoTime) {
        self.lease.store(until_ms, Ordering::Release);
    }

    /// Replaces the view. Only the bus thread calls this.
    pub fn publish_view(&self, view: Arc<View>) {
        let version = view.version;
        *self.view.lock() = view;
        // The version is stored last, so that a thread that sees it also finds the new view.
        self.version.store(version, Ordering::Release);
    }

    /// Enqueues a command or the commands of a transaction. `answer` is called once they have run and their effect is on
    /// disk.
    pub fn command(&self, orders: Vec<Order>, answer: ReplyCallback) {
        self.push(Request::Command { orders, answer }, 0);
    }

    /// Enqueues an update from the primary about its migrating and importing slots.
    pub fn replicated(&self, replicated: Replicated) {
        self.push(Request::Replicated(replicated), 0);
    }

    /// Enqueues a message for the subscribers of other nodes. Returns false if the queue is full
    /// and the message was dropped.
    pub fn publish(&self, kind: PubSub, channel: &[u8], message: &[u8]) -> bool {
        let bytes = channel.len() + message.len();
        let request =
            Request::Publish { kind, channel: channel.to_owned(), message: message.to_owned() };
        self.push(request, bytes)
    }

    /// Reports that all writes have stopped, as [`Server::pause_writes`] requested.
    pub fn writes_paused(&self) {
        self.push(Request::WritesPaused, 0);
    }

    fn push(&self, request: Request, bytes: usize) -> bool {
        let mut queue = self.queue.lock();
        if bytes > 0 && queue.published_bytes + bytes > PUBLISHED_MAX {
            return false;
        }
        queue.published_bytes += bytes;
        debug_assert!(queue.published_bytes <= PUBLISHED_MAX);
        let was_empty = queue.requests.is_empty();
        queue.requests.push_back(request);
        drop(queue);
        if was_empty {
            (self.wake)();
        }
        true
    }

    /// Drains the request queue, oldest first. Only the bus thread calls this.
    pub fn take(&self) -> VecDeque<Request> {
        std::mem::take(&mut *self.queue.lock()).requests
    }
}

/// The bus thread's interface to the data set. Implementations must not block: heartbeats wait
/// meanwhile.
pub trait Server: Send {
    /// The replication state. Called in each iteration of the bus thread, so it must be cheap.
    fn facts(&self) -> Facts;

    /// Starts replicating from a primary. After a change of shard, the present data must not count in
    /// [`Server::facts`].
    fn follow(&mut self, ip: &str, port: u16, shard_change: ShardChange);

    /// Blocks until earlier writes are as durable as they must be before a reply, because a
    /// published message may reveal them.
    fn flush_writes(&mut self) {}

    /// Stops replicating and accepts writes, keeping the data.
    fn lead(&mut self);

    /// Starts deleting the keys in these inclusive slot ranges, which another node now owns.
    fn drop_slots(&mut self, ranges: &[(u16, u16)]);

    /// Starts deleting all keys.
    fn drop_all(&mut self);

    /// Pauses writes for at most `timeout` milliseconds, and calls [`Handle::writes_paused`] once
    /// no write runs.
    fn pause_writes(&mut self, timeout: Millis);

    /// Resumes paused writes.
    fn resume_writes(&mut self);

    /// Delivers another node's Pub/Sub message to local subscribers.
    fn deliver(&mut self, kind: PubSub, channel: &[u8], message: &[u8]);

    /// Wakes sleeping event loops after [`Handle::publish_view`] has published a new version.
    fn view_changed(&mut self, view: &Arc<View>);
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::view::tests::sample;

    #[test]
    fn requests_come_out_in_order_and_messages_are_bounded() {
        let wakes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&wakes);
        let wake = Box::new(move || {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let handle = Handle::new(Arc::new(sample()), wake);
        handle.writes_paused();
        assert!(handle.publish(PubSub::Shard, b"a", &vec![0; PUBLISHED_MAX - 1]));
        assert!(!handle.publish(PubSub::Shard, b"a", b"b"));
        assert_eq!(wakes.load(Ordering::Relaxed), 1);
        let taken = handle.take();
        assert!(matches!(taken[0], Request::WritesPaused) && taken.len() == 2);
        assert!(handle.publish(PubSub::Shard, b"a", b"b"));
        assert_eq!(wakes.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn a_new_view_is_seen_with_its_version() {
        let handle = Handle::new(Arc::new(sample()), Box::new(|| {}));
        let next = View { version: 9, ..sample() };
        handle.publish_view(Arc::new(next));
        assert_eq!((handle.version(), handle.view().version), (9, 9));
        assert!(!handle.has_lease(MonoTime::from_millis(0)));
        handle.renew_lease(MonoTime::from_millis(5));
        assert!(
            handle.has_lease(MonoTime::from_millis(5))
                && !handle.has_lease(MonoTime::from_millis(6))
        );
    }
}
