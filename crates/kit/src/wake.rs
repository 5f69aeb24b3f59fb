//! Wake-ups: one link listens for everything that this process waits for.
//!
//! A script that frees a resource publishes on that resource's channel. A waiter listens, checks the
//! resource and then sleeps. Each new subscription wakes its listeners, so they cannot miss a
//! release that came before it. Without a subscription, because a server is down or the user has no
//! right to the channel, a waiter polls instead.
//!
//! The hub keeps a list of listeners for each channel. One task brings the servers' subscriptions in
//! line with it, and renews them when the link changes. The link carries nothing else: `redis`
//! mistakes the SUNSUBSCRIBE message of a moved slot for the reply to the next command.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use redis::{PushInfo, PushKind, Value};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::link::{Link, RetryPolicy, Role, Topology};
use crate::random::Backoff;

/// Polling interval of a waiter that has no subscription.
const POLL: Duration = Duration::from_millis(200);

/// Maximum delay between two attempts to subscribe.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Channels and their listeners.
#[derive(Default)]
pub(crate) struct Hub {
    channels: Mutex<HashMap<String, Channel>>,
    changed: Notify,
}

#[derive(Default)]
struct Channel {
    /// Listeners by their ids.
    listeners: HashMap<String, Arc<Notify>>,
    is_subscribed: bool,
}

impl Channel {
    fn wake_all(&self) {
        for woken in self.listeners.values() {
            woken.notify_one();
        }
    }
}

/// A waiter's registration on a channel, removed on drop.
pub(crate) struct Listener {
    hub: Arc<Hub>,
    channel: String,
    id: String,
    woken: Arc<Notify>,
}

impl Hub {
    /// Listens for messages addressed to `id` or to any waiter.
    pub(crate) fn listen(self: &Arc<Self>, channel: &str, id: &str) -> Listener {
        self.listen_with(channel, id, Arc::default())
    }

    /// Like `listen`, with a signal shared by several listeners.
    pub(crate) fn listen_with(
        self: &Arc<Self>,
        channel: &str,
        id: &str,
        woken: Arc<Notify>,
    ) -> Listener {
        let mut channels = self.lock();
        let entry = channels.entry(channel.to_owned()).or_default();
        if entry.listeners.is_empty() {
            self.changed.notify_one();
        }
        entry.listeners.insert(id.to_owned(), woken.clone());
        drop(channels);
        Listener { hub: self.clone(), channel: channel.to_owned(), id: id.to_owned(), woken }
    }

    /// Dispatches a push message to its listeners.
    fn receive(&self, push: &PushInfo) {
        let Some(Value::BulkString(name)) = push.data.first() else { return };
        let mut channels = self.lock();
        let Some(channel) = channels.get_mut(&*String::from_utf8_lossy(name)) else { return };
        match (&push.kind, &push.data[1..]) {
            // The classic lock scripts publish "0": it is for any waiter.
            (PushKind::Message | PushKind::SMessage, [Value::BulkString(ids)]) if ids == b"0" => {
                channel.wake_all();
            }
            (PushKind::Message | PushKind::SMessage, [Value::BulkString(ids)]) => {
                let ids = String::from_utf8_lossy(ids);
                let named = ids.split(' ').filter_map(|id| channel.listeners.get(id));
                named.for_each(|woken| woken.notify_one());
            }
            // The channel's slot has moved.
            (PushKind::SUnsubscribe, _) if channel.is_subscribed => {
                channel.is_subscribed = false;
                self.changed.notify_one();
            }
            _ => {}
        }
    }

    /// Keeps the servers' subscriptions in line with the listeners. Runs as long as the kit.
    pub(crate) async fn run(self: Arc<Self>, topology: Arc<Topology>) {
        let hub = self.clone();
        let role = Role { pushes: Arc::new(move |push| hub.receive(push)), tracks: false };
        let link = Link::new(&topology, role);
        let mut changes = link.changes();
        let mut backoff = Backoff::up_to(RETRY_MAX);
        loop {
            let mut pause = RETRY_MAX;
            if self.synchronize(&link, &topology).await {
                backoff = Backoff::up_to(RETRY_MAX);
            } else {
                pause = backoff.next();
            }
            tokio::select! {
                _ = timeout(pause, self.changed.notified()) => {}
                _ = changes.changed() => for channel in self.lock().values_mut() {
                    channel.is_subscribed = false;
                    channel.wake_all();
                },
            }
        }
    }

    /// Subscribes and unsubscribes. Returns whether all commands have succeeded.
    async fn synchronize(&self, link: &Link, topology: &Topology) -> bool {
        let mut changes = Vec::new();
        for (name, channel) in self.lock().iter_mut() {
            let is_wanted = !channel.listeners.is_empty();
            if !is_wanted || !channel.is_subscribed {
                // A later listener must trigger a new subscription.
                channel.is_subscribed = false;
                changes.push((name.clone(), is_wanted));
            }
        }

        let change = async |(name, is_wanted): (String, bool)| {
            let verb = match (is_wanted, topology.is_cluster()) {
                (true, false) => "SUBSCRIBE",
                (true, true) => "SSUBSCRIBE",
                (false, false) => "UNSUBSCRIBE",
                (false, true) => "SUNSUBSCRIBE",
            };
            let retry_policy = RetryPolicy::of(topology.reply_timeout).once();
            let reply = link.command(&name, redis::cmd(verb).arg(&name).take(), retry_policy).await;
            if let Err(error) = &reply {
                tracing::debug!(%error, "{verb} failed; waiters poll meanwhile");
            }

            // A subscription ends with its connection, so only a silent server may still have it.
            let may_be_subscribed = reply.as_ref().is_err_and(crate::Error::is_outcome_unknown);
            let mut channels = self.lock();
            match channels.get_mut(&name) {
                Some(channel) if is_wanted && reply.is_ok() => {
                    channel.is_subscribed = true;
                    channel.wake_all();
                }
                Some(channel)
                    if !is_wanted && !may_be_subscribed && channel.listeners.is_empty() =>
                {
                    channels.remove(&name);
                }
                _ => {}
            }
            reply.is_ok()
        };

        !join_all(changes.into_iter().map(change)).await.contains(&false)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Channel>> {
        // Poisoning is harmless: the map is always consistent.
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listener {
    /// Waits for a reason to check the resource again, for at most `most`. Returns at once if a
    /// message came since the last call.
    pub(crate) async fn wait(&self, most: Duration) {
        let is_subscribed = self.hub.lock().get(&self.channel).is_some_and(|it| it.is_subscribed);
        // Both outcomes mean the same.
        let _ =
            timeout(if is_subscribed { most } else { most.min(POLL) }, self.woken.notified()).await;
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut channels = self.hub.lock();
        if let Some(channel) = channels.get_mut(&self.channel) {
            channel.listeners.remove(&self.id);
            if channel.listeners.is_empty() {
                self.hub.changed.notify_one();
            }
        }
    }
}
