//! The keys that the source has, as a Bloom filter on the server.
//!
//! Without it, every nonexistent key costs a query to the source. The filter has 16 bits for each
//! key and 7 probes, which lets fewer than 1 in 1,000 unknown keys through and never refuses a
//! known one.
//!
//! One process builds the next filter under a lock while the old filter stays in use. Keys added
//! meanwhile are recorded and merged in at the switch. The filter is rebuilt hourly and expires
//! after two hours.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use redis::Value as Reply;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};

use super::Key;
use super::builder::Keys;
use crate::clock::millis;
use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::link::{Request, RetryPolicy};
use crate::script::{self, Call};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);
const TTL: Duration = Duration::from_secs(2 * 3600);

/// Time limit of a command that builds the Bloom filter, including retries, as a multiple of the
/// reply timeout.
const TIMEOUT_FACTOR: u32 = 5;

/// Time after the start of a cache for which readers wait for the first filter.
const FIRST: Duration = Duration::from_secs(10);

const BITS_PER_KEY: u64 = 16;

/// Maximum filter size in bits. It fits in a server string and is exact as a Lua number.
const BITS_MAX: u64 = 1 << 32;

/// Bytes of the filter uploaded per command.
const CHUNK: usize = 256 * 1024;

/// The Bloom filter of the keys that exist in the source.
pub(super) struct Known<K> {
    kit: Kit,
    name: String,
    task: AbortHandle,
    is_built: watch::Receiver<bool>,
    /// The end of the wait for the first filter.
    first_until: Instant,
    keys: PhantomData<fn(K)>,
}

impl<K> Drop for Known<K> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Two hashes of a key, of 32 bits each. The second is odd, so that the probes differ.
fn hashes(of: &str) -> (u64, u64) {
    let hash = xxhash_rust::xxh3::xxh3_64(of.as_bytes());
    (hash & 0xffff_ffff, hash >> 32 | 1)
}

impl<K: Key> Known<K> {
    pub(super) fn new(kit: &Kit, name: &str, all: Keys<K>) -> Known<K> {
        let (sender, is_built) = watch::channel(false);
        let builder = Builder { kit: kit.clone(), name: name.to_owned(), all: Arc::new(all) };
        let task = kit.spawn(builder.run(sender)).abort_handle();
        let first_until = Instant::now() + FIRST;
        Known {
            kit: kit.clone(),
            name: name.to_owned(),
            task,
            is_built,
            first_until,
            keys: PhantomData,
        }
    }

    /// Whether the source may have the key. Returns true if the filter is unavailable.
    pub(super) async fn may_have(&self, of: &K) -> bool {
        let mut is_built = self.is_built.clone();
        if !*is_built.borrow() {
            // Without a filter the source is asked.
            drop(timeout_at(self.first_until, is_built.wait_for(|built| *built)).await);
        }
        let (h1, h2) = hashes(&of.to_string());
        let call = filter_call(&script::KNOWN_HAS, &self.kit, &self.name).arg(h1).arg(h2);
        let reply = self.kit.shared.values.run(&call, self.kit.retry_policy(1).once()).await;
        !matches!(reply, Ok((Reply::Int(0), _)))
    }

    pub(super) async fn add(&self, of: &K, retry_policy: RetryPolicy) -> Result<()> {
        let (h1, h2) = hashes(&of.to_string());
        let call = filter_call(&script::KNOWN_ADD, &self.kit, &self.name);
        let call = call.key(self.kit.names().key("known:new", &self.name)).arg(h1).arg(h2);
        self.kit.shared.values.run(&call, retry_policy).await.map(drop)
    }
}

/// The kinds of the two filters' keys.
const FILTERS: [&str; 2] = ["known:0", "known:1"];

fn filter_call(script: &'static script::Script, kit: &Kit, name: &str) -> Call {
    let keys = ["known", FILTERS[0], FILTERS[1]].map(|kind| kit.names().key(kind, name));
    keys.into_iter().fold(Call::new(script), Call::key)
}

struct Builder<K> {
    kit: Kit,
    name: String,
    all: Arc<Keys<K>>,
}

impl<K: Key> Builder<K> {
    async fn run(self, is_built: watch::Sender<bool>) {
        loop {
            let pause = match self.renew().await {
                Ok(left) => {
                    if !left.is_zero() {
                        is_built.send_replace(true);
                    }
                    left.max(Duration::from_millis(100))
                }
                Err(error) => {
                    tracing::warn!(%error, name = self.name, "failed to build the known-keys filter; retrying in 1 s");
                    Duration::from_secs(1)
                }
            };
            sleep(pause).await;
        }
    }

    /// Rebuilds the Bloom filter if it is due and no other process is building it. Returns the time
    /// until the next rebuild; zero while another process builds the first filter.
    async fn renew(&self) -> Result<Duration> {
        let reply = self.send(&[redis::cmd("PTTL").arg(self.key("known")).take()]).await?;
        let left_ms = if let Reply::Int(ms) = reply { u64::try_from(ms).unwrap_or(0) } else { 0 };
        let left = Duration::from_millis(left_ms);
        if left > TTL - RENEWAL_INTERVAL {
            return Ok(left - (TTL - RENEWAL_INTERVAL));
        }
        let lock = self.kit.lock(self.key("known:build")).at_most(RENEWAL_INTERVAL);
        match lock.try_acquire().await? {
            Some(guard) => {
                guard.run(self.build()).await??;
                guard.release().await?;
                Ok(RENEWAL_INTERVAL)
            }
            // An old filter serves until the other process is done.
            None => Ok(left.min(Duration::from_secs(1))),
        }
    }

    fn key(&self, kind: &str) -> String {
        self.kit.names().key(kind, &self.name)
    }

    /// Sends commands on the filter's keys, and returns the last reply.
    async fn send(&self, commands: &[redis::Cmd]) -> Result<Reply> {
        let request = Request { key: &self.key("known"), commands, ..Request::default() };
        let mut answer =
            self.kit.shared.values.send(&request, self.kit.retry_policy(TIMEOUT_FACTOR)).await?;
        Ok(answer.replies.pop().unwrap_or_default())
    }

    async fn build(&self) -> Result<()> {
        let present =
            self.send(&[redis::cmd("HGET").arg(self.key("known")).arg("filter").take()]).await?;
        let next = usize::from(present == Reply::BulkString(b"0".to_vec()));
        let filter = self.key(FILTERS[next]);
        let new = self.key("known:new");
        // Start recording added keys. The empty entry marks that a build is in progress.
        self.send(&[
            redis::cmd("DEL").arg(&filter).arg(&new).take(),
            redis::cmd("SADD").arg(&new).arg("").take(),
            redis::cmd("PEXPIRE").arg(&new).arg(millis(TTL)).take(),
        ])
        .await?;

        let mut keys = Vec::new();
        let mut all = (self.all)();
        while let Some(key) = all.next().await {
            keys.push(hashes(&key.to_string()));
        }
        let size = (keys.len() as u64 * BITS_PER_KEY).clamp(1024, BITS_MAX).next_multiple_of(8);
        let mut bits = vec![0u8; usize::try_from(size / 8).unwrap_or(usize::MAX)];
        for (h1, h2) in keys {
            for probe in 0..7 {
                let bit = (h1 + probe * h2) % size;
                bits[(bit / 8) as usize] |= 0x80 >> (bit % 8);
            }
        }
        for (number, chunk) in bits.chunks(CHUNK).enumerate() {
            self.send(&[
                redis::cmd("SETRANGE").arg(&filter).arg(number * CHUNK).arg(chunk).take(),
                redis::cmd("PEXPIRE").arg(&filter).arg(millis(TTL)).take(),
            ])
            .await?;
        }
        let call = filter_call(&script::KNOWN_SWITCH, &self.kit, &self.name).key(new);
        let call = call.arg(next).arg(size).arg(millis(TTL));
        let (reply, _) =
            self.kit.shared.values.run(&call, self.kit.retry_policy(TIMEOUT_FACTOR)).await?;
        if reply == Reply::Int(1) { Ok(()) } else { Err(Error::Lost) }
    }
}
