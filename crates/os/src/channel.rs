//! Queues between threads, with the interface of `std::sync::mpsc`.

use std::sync::mpsc;
pub use std::sync::mpsc::{RecvError, RecvTimeoutError, SendError, TryRecvError};
use std::time::Duration;

use crate::simulation::{Queue, Simulation};
use crate::thread::preemption_point;

/// Creates a queue without a limit.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    let waiters = Simulation::current().map(|simulation| (simulation, simulation.new_queue()));
    (Sender { sender, waiters }, Receiver { receiver, waiters })
}

/// The sending end of a [`channel`].
#[derive(Debug)]
pub struct Sender<T> {
    sender: mpsc::Sender<T>,
    waiters: Option<(Simulation, Queue)>,
}

impl<T> Sender<T> {
    /// Queues a value. Fails if the receiver is gone.
    pub fn send(&self, value: T) -> Result<(), SendError<T>> {
        preemption_point();
        // A simulated receiver runs only after this thread has given up its turn.
        self.wake_receiver();
        self.sender.send(value)
    }

    fn wake_receiver(&self) {
        if let Some((simulation, queue)) = self.waiters {
            simulation.wake(queue);
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), waiters: self.waiters }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.wake_receiver();
    }
}

/// The receiving end of a [`channel`].
#[derive(Debug)]
pub struct Receiver<T> {
    receiver: mpsc::Receiver<T>,
    waiters: Option<(Simulation, Queue)>,
}

impl<T> Receiver<T> {
    /// Takes a value if there is one.
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        self.receiver.try_recv()
    }

    /// Waits for a value. Fails when the queue is empty and all senders are gone.
    pub fn recv(&self) -> Result<T, RecvError> {
        self.recv_timeout(Duration::MAX).map_err(|_| RecvError)
    }

    /// Waits for a value, at most for `timeout`.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        let Some((simulation, queue)) = self.waiters else {
            return self.receiver.recv_timeout(timeout);
        };
        let received = simulation.wait_until(queue, Some(timeout), || match self.try_recv() {
            Ok(value) => Some(Ok(value)),
            Err(TryRecvError::Disconnected) => Some(Err(RecvTimeoutError::Disconnected)),
            Err(TryRecvError::Empty) => None,
        });
        received.unwrap_or(Err(RecvTimeoutError::Timeout))
    }
}
