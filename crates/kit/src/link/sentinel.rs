//! Follows the primary that sentinels name.
//!
//! The kit listens to the events of every sentinel, and asks for the primary after each event and
//! every second. The view with the highest config epoch wins.
//!
//! **No primary during a promotion.** After `SENTINEL FAILOVER` the old primary goes on accepting
//! writes for seconds, and loses all that come after its replica was promoted. The leader announces
//! the failover before the promotion, and `+switch-master` only after it. So requests wait from the
//! announcement until the new primary is known, or the failover is aborted.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::sentinel::SentinelClient;
use redis::{Cmd, FromRedisValue, RedisResult};
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::Server;
use super::topology::{Map, Publisher};
use crate::error::{no_reply, unavailable};

/// Interval at which each sentinel is polled if it sends no event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which an unresponsive sentinel's last report stays valid, in addition to two reply
/// timeouts.
const VIEW_TTL: Duration = Duration::from_secs(3);

/// Time for which a lower epoch than the last one is ignored. Only sentinels that were set up anew
/// stay behind for so long.
const EPOCH_TTL: Duration = Duration::from_secs(120);

/// Maximum wait for the reports of all sentinels before the first primary is chosen.
const FIRST_VIEWS: Duration = Duration::from_millis(300);

/// Values of `failover-state` in which a replica may have been promoted, but is not named yet.
const PROMOTING: [&str; 3] = ["select_slave", "send_slaveof_noone", "wait_promotion"];

/// The fields of an instance in a sentinel's reply.
type Fields = HashMap<String, String>;

type Address = (String, u16);

/// A monitored primary, with templates for the connection settings of servers and sentinels.
struct Group {
    name: String,
    primary: Server,
    sentinel: Arc<Server>,
}

/// One sentinel's view of the group.
struct View {
    primary: Address,
    epoch: u64,
    is_promoting: bool,
    /// The other sentinels.
    peers: Vec<Address>,
    at: Instant,
}

/// Tracks the primary that the sentinels name, for as long as the kit lives.
pub(super) async fn follow(mut client: SentinelClient, publisher: Publisher) {
    let mut sentinel = None;
    let mut newest = (0, Instant::now());
    loop {
        let error = match discover(&mut client, &mut sentinel, publisher.reply_timeout).await {
            Ok(group) => {
                follow_group(&group, &publisher, &mut newest).await;
                unavailable("no sentinel answers")
            }
            Err(error) => error,
        };
        publisher.fail(error);
        publisher.wait_for_refresh().await;
    }
}

/// Finds the group through the user's client, which reveals neither its name nor its sentinels.
/// `known` keeps the sentinel of an earlier attempt for as long as it answers.
async fn discover(
    client: &mut SentinelClient,
    known: &mut Option<Arc<Server>>,
    reply_timeout: Duration,
) -> RedisResult<Group> {
    let server = |client: redis::Client| Server::new(client.get_connection_info().clone());
    let primary = server(client.async_get_client().await?);
    let sentinel = match known.take() {
        Some(sentinel) => sentinel,
        None => Arc::new(server(client.async_get_sentinel_client().await?)),
    };
    let mut session = Session::open(&sentinel, reply_timeout, Arc::default()).await?;
    let primaries: Vec<Fields> = session.ask(redis::cmd("SENTINEL").arg("MASTERS")).await?;
    *known = Some(sentinel.clone());
    let is_ours = |fields: &&Fields| {
        address(fields)
            .is_some_and(|(host, port)| primary.at(&host, port).address() == primary.address())
    };
    match primaries.iter().find(is_ours).and_then(|fields| fields.get("name")) {
        Some(name) => Ok(Group { name: name.clone(), primary, sentinel }),
        None => Err(unavailable("the sentinels disagree about the primary")),
    }
}

/// Publishes the primary until no sentinel answers any more. `newest` is the highest epoch, and the
/// time at which it was last seen.
async fn follow_group(group: &Group, publisher: &Publisher, newest: &mut (u64, Instant)) {
    let (sender, mut reports) = mpsc::channel(16);
    let mut tasks = JoinSet::new();
    let start = |tasks: &mut JoinSet<()>, sentinel: Arc<Server>| {
        tasks.spawn(watch(sentinel, group.name.clone(), publisher.reply_timeout, sender.clone()))
    };
    start(&mut tasks, group.sentinel.clone());

    let mut watched: HashMap<Address, AbortHandle> = HashMap::new();
    let mut views: HashMap<String, View> = HashMap::new();
    let started = Instant::now();
    let lives = VIEW_TTL + 2 * publisher.reply_timeout;
    while !views.is_empty() || started.elapsed() < lives {
        if let Ok(Some((sentinel, view))) = timeout(FIRST_VIEWS, reports.recv()).await {
            views.insert(sentinel, view);
        }
        views.retain(|_, view| view.at.elapsed() < lives);

        let peers = Vec::from_iter(views.values().flat_map(|view| &view.peers));
        watched.extract_if(|peer, _| !peers.contains(&peer)).for_each(|(_, task)| task.abort());
        while tasks.try_join_next().is_some() {}
        for peer in peers {
            let sentinel = group.sentinel.at(&peer.0, peer.1);
            if !watched.contains_key(peer) && sentinel.address() != group.sentinel.address() {
                watched.insert(peer.clone(), start(&mut tasks, Arc::new(sentinel)));
            }
        }

        // The address breaks ties between sentinels that were configured differently.
        let best = views.values().max_by_key(|view| (view.epoch, view.is_promoting, &view.primary));
        let has_heard_all = views.len() > watched.len() || started.elapsed() > FIRST_VIEWS;
        let is_current = |view: &&View| view.epoch >= newest.0 || newest.1.elapsed() > EPOCH_TTL;
        if let Some(view) = best.filter(is_current)
            && has_heard_all
        {
            *newest = (view.epoch, Instant::now());
            publish(group, view, publisher);
        }
    }
}

fn publish(group: &Group, view: &View, publisher: &Publisher) {
    let name = &group.name;
    let (host, port) = &view.primary;
    if view.is_promoting {
        let reason = format!("a failover of {name:?} is in progress");
        if publisher.publish(Map::Missing(unavailable(&reason))) {
            tracing::info!(name, "sentinel failover started; requests wait for the new primary");
        }
    } else if publisher.publish(Map::whole(group.primary.at(host, *port))) {
        tracing::info!(name, host, port, "using the primary that the sentinels name");
    }
}

/// Reports one sentinel's view after each of its events, and every second.
async fn watch(
    sentinel: Arc<Server>,
    name: String,
    reply_timeout: Duration,
    reports: mpsc::Sender<(String, View)>,
) {
    let events = Arc::new(Notify::new());
    let report = async || -> RedisResult<()> {
        let mut session = Session::open(&sentinel, reply_timeout, events.clone()).await?;
        if let Err(error) = session.ask::<()>(redis::cmd("PSUBSCRIBE").arg("*")).await {
            tracing::warn!(%error, address = sentinel.address(), "failed to subscribe to a sentinel's events; a failover is noticed up to a second late");
        }
        while reports.send((sentinel.address().into(), session.view(&name).await?)).await.is_ok() {
            // Both outcomes mean the same.
            let _ = timeout(POLL_INTERVAL, events.notified()).await;
        }
        Ok(())
    };
    while let Err(error) = report().await {
        tracing::debug!(%error, address = sentinel.address(), "failed to ask a sentinel; retrying");
        sleep(POLL_INTERVAL / 4).await;
    }
}

/// A connection to a sentinel.
struct Session {
    connection: MultiplexedConnection,
    reply_timeout: Duration,
}

impl Session {
    async fn open(
        server: &Server,
        reply_timeout: Duration,
        events: Arc<Notify>,
    ) -> RedisResult<Self> {
        let connection = server.connect(reply_timeout, move |_| events.notify_one()).await?;
        Ok(Session { connection, reply_timeout })
    }

    async fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        let reply = timeout(self.reply_timeout, command.query_async(&mut self.connection));
        reply.await.map_err(|_| no_reply())?
    }

    async fn view(&mut self, name: &str) -> RedisResult<View> {
        let command = |subcommand| redis::cmd("SENTINEL").arg(subcommand).arg(name).take();
        // The `redis` crate needs MASTERS, too, so every user has the right to it.
        let primaries: Vec<Fields> = self.ask(redis::cmd("SENTINEL").arg("MASTERS")).await?;
        let ours = primaries.iter().find(|fields| fields.get("name").is_some_and(|it| it == name));
        let forgotten = || unavailable("the sentinel no longer monitors the primary");
        let fields = ours.ok_or_else(forgotten)?;

        let mut view = View {
            primary: address(fields).ok_or_else(forgotten)?,
            epoch: fields.get("config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0),
            is_promoting: false,
            peers: Vec::new(),
            at: Instant::now(),
        };
        match fields.get("failover-state").map(String::as_str) {
            None | Some("wait_start") => {}
            Some(state) if PROMOTING.contains(&state) => view.is_promoting = true,
            // The epoch is the new one, but the fields name the old primary until the failover ends.
            Some(_) => match self.ask(&command("GET-MASTER-ADDR-BY-NAME")).await {
                Ok(promoted) => view.primary = promoted,
                Err(_) => view.is_promoting = true,
            },
        }

        // A restricted user may not list the sentinels. Then the first one is the only one.
        let peers: Vec<Fields> = self.ask(&command("SENTINELS")).await.unwrap_or_default();
        view.peers = peers.iter().filter_map(address).collect();
        Ok(view)
    }
}

fn address(fields: &Fields) -> Option<Address> {
    Some((fields.get("ip")?.clone(), fields.get("port")?.parse().ok()?))
}
