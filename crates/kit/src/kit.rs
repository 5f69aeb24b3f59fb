//! The entry point, which owns the connections to a server.

use std::sync::Arc;

use redis::{Client, PushInfo};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::task::AbortHandle;

use crate::cache::Stripes;
use crate::error::Result;
use crate::link::{Dialer, Link, Target};
use crate::lock::{Gates, Owners};
use crate::script::key;
use crate::wake::Hub;

/// A handle to a server, from which locks, limiters, caches and queues are created. Clones are
/// cheap and share two connections: one for small urgent messages (locks, wake-ups), one for
/// values.
///
/// A kit belongs to the tokio runtime that made it.
#[derive(Clone)]
pub struct Kit {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    /// The link for locks, limiters, queues and subscriptions.
    pub(crate) urgent: Arc<Link>,
    /// The link for cache values, with client tracking enabled.
    pub(crate) values: Link,
    pub(crate) hub: Arc<Hub>,
    pub(crate) stripes: Arc<Stripes>,
    pub(crate) gates: Gates,
    pub(crate) owners: Owners,
    pub(crate) runtime: Handle,
    /// The server's address, which gives all processes the same lock order.
    pub(crate) address: String,
    dialer: Dialer,
    /// The link for blocking commands, opened on first use.
    patient: OnceCell<Link>,
    listening: AbortHandle,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

impl std::fmt::Debug for Kit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kit").field("address", &self.shared.address).finish_non_exhaustive()
    }
}

impl Kit {
    /// Connects by URL, in the `redis` crate's syntax: `redis://`, `rediss://`, `redis+unix://`.
    pub async fn connect(url: &str) -> Result<Kit> {
        Kit::open(Client::open(url)?).await
    }

    /// Connects with the `redis` crate's `Client`, `SentinelClientBuilder` or
    /// `ClusterClientBuilder`. Fails if the server does not answer.
    ///
    /// Logs a warning if the server may evict keys: locks and queues need `maxmemory-policy noeviction`.
    pub async fn open(server: impl Into<Target>) -> Result<Kit> {
        Kit::dial(Dialer::new(server.into())?).await
    }

    pub(crate) async fn dial(dialer: Dialer) -> Result<Kit> {
        let hub: Arc<Hub> = Arc::default();
        let stripes: Arc<Stripes> = Arc::default();
        let receiver = hub.clone();
        let messages = Arc::new(move |push: PushInfo| receiver.receive(&push));
        let urgent = Arc::new(dialer.open(messages, false).await?);
        let receiver = stripes.clone();
        let invalidations = Arc::new(move |push: PushInfo| receiver.receive(&push));
        let values = dialer.open(invalidations, true).await?;
        let (listener, link) = (hub.clone(), urgent.clone());
        let listening = tokio::spawn(async move { listener.run(&link).await }).abort_handle();
        let shared = Shared {
            urgent,
            values,
            hub,
            stripes,
            gates: Gates::default(),
            owners: Owners::default(),
            runtime: Handle::current(),
            address: dialer.address(),
            dialer,
            patient: OnceCell::new(),
            listening,
        };
        let kit = Kit { shared: Arc::new(shared) };
        kit.warn_of_eviction().await;
        Ok(kit)
    }

    async fn warn_of_eviction(&self) {
        let mut command = redis::cmd("CONFIG");
        command.arg("GET").arg("maxmemory-policy");
        let reply = self.shared.urgent.command(&command, std::time::Duration::ZERO).await;
        // Many hosted servers refuse CONFIG; skip the warning then.
        let Ok(Ok(pairs)) = reply.map(redis::from_redis_value::<Vec<String>>) else { return };
        if let [_, policy] = &*pairs
            && policy != "noeviction"
        {
            tracing::warn!(%policy, "the server may evict locks and jobs; set maxmemory-policy noeviction");
        }
    }

    /// A separate link for blocking commands.
    pub(crate) async fn patient_link(&self) -> Result<&Link> {
        let open = || self.shared.dialer.open(Arc::new(|_| ()), false);
        Ok(self.shared.patient.get_or_try_init(open).await?)
    }

    /// The command that scripts publish with.
    pub(crate) fn publish(&self) -> &'static str {
        if self.shared.urgent.is_cluster() { "SPUBLISH" } else { "PUBLISH" }
    }
}

/// The wake-up channel for the object called `name`.
pub(crate) fn channel(name: &str) -> String {
    key("ochre:wake", name)
}
