//! Events of sockets, with the interface of `mio`: epoll or kqueue, edge-triggered.

use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use mio::Interest;
pub use mio::Token;
use mio::unix::SourceFd;

use crate::net::Socket;
use crate::simulation::{Queue, Resource, Simulation};

/// Minimum duration of a simulated poll, so that time advances even in a loop that never waits.
const SIMULATED_CALL: Duration = Duration::from_micros(50);
/// So many simulated polls in a row without an event of a socket must take at least [`SPIN_TIME`].
/// Timers of a millisecond are slower than that, and simulated work takes almost no time.
const SPIN_POLLS: u32 = 2000;
const SPIN_TIME: Duration = Duration::from_secs(1);

/// Waits for the events of registered sockets.
#[derive(Debug)]
pub struct Poll {
    poll: Resource<mio::Poll>,
    registry: Registry,
    spin: SpinCheck,
}

impl Poll {
    /// A poller without sockets.
    pub fn new() -> io::Result<Self> {
        if let Some(simulation) = Simulation::current() {
            let id = simulation.kernel().network.add_poller();
            let registry = Registry(Resource::Simulated(simulation, id));
            return Ok(Self {
                poll: Resource::Simulated(simulation, id),
                registry,
                spin: SpinCheck::default(),
            });
        }
        let poll = mio::Poll::new()?;
        let registry = Registry(Resource::System(poll.registry().try_clone()?));
        Ok(Self { poll: Resource::System(poll), registry, spin: SpinCheck::default() })
    }

    /// The list of sockets.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Replaces `events` by new ones. Waits for the first, at most for `timeout`.
    #[inline]
    pub fn poll(&mut self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        events.list.clear();
        match &mut self.poll {
            Resource::System(poll) => {
                poll.poll(&mut events.system, timeout)?;
                events.list.extend(events.system.iter().map(|event| Event {
                    token: event.token(),
                    is_readable: event.is_readable() || event.is_error(),
                    is_writable: event.is_writable(),
                    is_read_closed: event.is_read_closed(),
                }));
            }
            Resource::Simulated(simulation, id) => {
                let timeout = timeout.map(|timeout| timeout.max(SIMULATED_CALL));
                simulation.preemption_point();
                let mut has_progress = false;
                simulation.wait_until(Queue::Poller(*id), timeout, || {
                    has_progress = simulation.kernel().network.take_events(*id, &mut events.list);
                    events.list.first().map(drop)
                });
                self.spin.check(has_progress, simulation.now());
            }
        }
        Ok(())
    }
}

/// Fails a simulated thread that polls again and again without progress. On a real machine it would
/// use a whole CPU, and nothing else in a simulation would show that.
#[derive(Debug, Default)]
struct SpinCheck {
    /// Number of polls since the last event of a socket, and the time of the first of them.
    polls: u32,
    since: Duration,
}

impl SpinCheck {
    /// Counts a poll. A waker's event is no progress, because two threads can wake each other for ever.
    fn check(&mut self, has_progress: bool, now: Duration) {
        if self.polls == 0 {
            self.since = now;
        }
        self.polls = if has_progress { 0 } else { (self.polls + 1) % SPIN_POLLS };

        let time = now - self.since;
        assert!(
            has_progress || self.polls != 0 || time >= SPIN_TIME,
            "a thread spins: {SPIN_POLLS} polls without progress in {time:?}"
        );
    }
}

#[cfg(test)]
#[test]
#[should_panic(expected = "a thread spins: 2000 polls without progress in 99.95ms")]
fn only_quick_polls_without_progress_count_as_a_spin() {
    let mut spin = SpinCheck::default();
    let mut now = Duration::ZERO;
    for (has_progress, micros) in [(true, 10), (false, 1000), (false, 50)] {
        for _ in 0..SPIN_POLLS {
            now += Duration::from_micros(micros);
            spin.check(has_progress, now);
        }
    }
}

/// The sockets registered with a [`Poll`]. Closing a socket deregisters it.
#[derive(Debug)]
pub struct Registry(Resource<mio::Registry>);

impl Registry {
    /// Another handle to the same registry.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self(match &self.0 {
            Resource::System(registry) => Resource::System(registry.try_clone()?),
            Resource::Simulated(simulation, id) => Resource::Simulated(*simulation, *id),
        }))
    }

    /// Removes a socket, with its pending events.
    pub fn deregister(&self, socket: &Socket) -> io::Result<()> {
        match (&self.0, &socket.0) {
            (Resource::System(registry), Resource::System(socket)) => {
                registry.deregister(&mut SourceFd(&socket.as_raw_fd()))
            }
            (Resource::Simulated(simulation, poller), Resource::Simulated(_, socket)) => {
                simulation.kernel().deregister(*poller, *socket);
                Ok(())
            }
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Adds a socket. Its first event reports its present state.
    pub fn register(&self, socket: &Socket, token: Token) -> io::Result<()> {
        match (&self.0, &socket.0) {
            (Resource::System(registry), Resource::System(socket)) => {
                let interest = Interest::READABLE | Interest::WRITABLE;
                registry.register(&mut SourceFd(&socket.as_raw_fd()), token, interest)
            }
            (Resource::Simulated(simulation, poller), Resource::Simulated(_, socket)) => {
                simulation.kernel().register(*poller, *socket, token);
                Ok(())
            }
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// Ends a poll from another thread.
#[derive(Debug)]
pub struct Waker {
    waker: Resource<mio::Waker>,
    token: Token,
}

impl Waker {
    /// A waker whose events have `token`.
    pub fn new(registry: &Registry, token: Token) -> io::Result<Self> {
        let waker = match &registry.0 {
            Resource::System(registry) => Resource::System(mio::Waker::new(registry, token)?),
            Resource::Simulated(simulation, id) => Resource::Simulated(*simulation, *id),
        };
        Ok(Self { waker, token })
    }

    /// Ends the present or the next poll.
    pub fn wake(&self) -> io::Result<()> {
        match &self.waker {
            Resource::System(waker) => waker.wake()?,
            Resource::Simulated(simulation, id) => simulation.kernel().interrupt(*id, self.token),
        }
        Ok(())
    }
}

/// The state of a socket after a change.
#[derive(Debug, Clone, Copy)]
pub struct Event {
    /// The token with which the socket was registered.
    pub token: Token,
    /// A read or an accept would return bytes, a connection, the end or an error.
    pub is_readable: bool,
    /// A write would not block.
    pub is_writable: bool,
    /// The peer sends nothing more.
    pub is_read_closed: bool,
}

/// The result of a poll.
#[derive(Debug)]
pub struct Events {
    system: mio::Events,
    list: Vec<Event>,
}

impl Events {
    /// Creates a buffer for up to `capacity` events per poll.
    pub fn with_capacity(capacity: usize) -> Self {
        Self { system: mio::Events::with_capacity(capacity), list: Vec::with_capacity(capacity) }
    }
}

impl std::ops::Deref for Events {
    type Target = [Event];

    #[inline]
    fn deref(&self) -> &[Event] {
        &self.list
    }
}
