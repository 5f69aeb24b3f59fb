//! Wake-ups: one connection listens for everything that this process waits for.
//!
//! A script that frees a resource publishes on that resource's channel. A waiter subscribes, checks
//! again and then sleeps, so it cannot miss a release. A lost message only delays the waiter until
//! its next poll.
//!
//! The hub keeps a list of listeners for each channel. One task brings the server's subscriptions in
//! line with it, and renews them after a reconnection.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redis::{PushInfo, PushKind, Value};
use tokio::sync::{Notify, watch};

use crate::link::Link;

/// Channels and their listeners.
#[derive(Default)]
pub(crate) struct Hub {
    channels: Mutex<HashMap<String, Channel>>,
    changed: Notify,
    rounds: watch::Sender<()>,
}

#[derive(Default)]
struct Channel {
    /// Listeners by their ids.
    listeners: HashMap<String, Arc<Notify>>,
    is_subscribed: bool,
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
        entry.listeners.insert(id.to_owned(), woken.clone());
        if !entry.is_subscribed {
            self.changed.notify_one();
        }
        drop(channels);
        Listener { hub: self.clone(), channel: channel.to_owned(), id: id.to_owned(), woken }
    }

    /// Dispatches a push message to its listeners.
    pub(crate) fn receive(&self, push: &PushInfo) {
        if !matches!(push.kind, PushKind::Message | PushKind::SMessage) {
            return;
        }
        let [Value::BulkString(channel), Value::BulkString(message)] = &*push.data else { return };
        let (Ok(channel), Ok(message)) = (str::from_utf8(channel), str::from_utf8(message)) else {
            return;
        };
        let channels = self.lock();
        let Some(channel) = channels.get(channel) else { return };
        let mut was_named = false;
        for id in message.split(' ') {
            if let Some(woken) = channel.listeners.get(id) {
                woken.notify_one();
                was_named = true;
            }
        }
        // "0" is what the classic lock scripts publish: it is for any waiter.
        if !was_named && message == "0" {
            channel.listeners.values().for_each(|woken| woken.notify_one());
        }
    }

    /// Keeps the server's subscriptions in line with the listeners. Runs as long as the kit.
    pub(crate) async fn run(&self, link: &Link) {
        let mut connection = link.number();
        loop {
            tokio::select! {
                () = self.changed.notified() => {}
                next = link.connected_after(connection) => {
                    connection = next;
                    self.lock().values_mut().for_each(|channel| channel.is_subscribed = false);
                }
            }
            while let Err(error) = self.synchronize(link).await {
                tracing::debug!(%error, "failed to subscribe; retrying");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            self.rounds.send_replace(());
        }
    }

    async fn synchronize(&self, link: &Link) -> redis::RedisResult<()> {
        let (mut wanted, mut unwanted) = (Vec::new(), Vec::new());
        for (name, channel) in self.lock().iter_mut() {
            if channel.listeners.is_empty() {
                // A later listener must trigger a new subscription.
                channel.is_subscribed = false;
                unwanted.push(name.clone());
            } else if !channel.is_subscribed {
                wanted.push(name.clone());
            }
        }
        // A command that fails may have run. So a channel stays listed until the server has
        // confirmed that it is unsubscribed.
        if !unwanted.is_empty() {
            link.listen(&unwanted, false).await?;
            let mut channels = self.lock();
            for name in &unwanted {
                if channels.get(name).is_some_and(|channel| channel.listeners.is_empty()) {
                    channels.remove(name);
                }
            }
        }
        if !wanted.is_empty() {
            link.listen(&wanted, true).await?;
            let mut channels = self.lock();
            for name in wanted {
                channels.entry(name).or_default().is_subscribed = true;
            }
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Channel>> {
        // Poisoning is harmless: the map is always consistent.
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listener {
    /// Waits until the server has confirmed the subscription.
    pub(crate) async fn ready(&self) {
        let mut rounds = self.hub.rounds.subscribe();
        loop {
            rounds.mark_unchanged();
            if self.hub.lock().get(&self.channel).is_some_and(|channel| channel.is_subscribed) {
                return;
            }
            if rounds.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns at the next message, or at once if one came since the last call.
    pub(crate) async fn woken(&self) {
        self.woken.notified().await;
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
