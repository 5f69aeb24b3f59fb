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
use tokio::time::{sleep, timeout};

use super::Key;
use super::builder::Keys;
use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::lock::millis;
use crate::script::{self, Call, key};

const RENEWED: Duration = Duration::from_secs(3600);
const KEPT: Duration = Duration::from_secs(2 * 3600);
const PATIENCE: Duration = Duration::from_secs(2);

/// Maximum time that readers wait for the first filter.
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
        let task = kit.shared.runtime.spawn(builder.run(sender)).abort_handle();
        Known { kit: kit.clone(), name: name.to_owned(), task, is_built, keys: PhantomData }
    }

    /// Whether the source may have the key. Returns true if the filter is unavailable.
    pub(super) async fn may_have(&self, of: &K) -> bool {
        let mut is_built = self.is_built.clone();
        if !*is_built.borrow() {
            // Without a filter the source is asked.
            drop(timeout(FIRST, is_built.wait_for(|built| *built)).await);
        }
        let (h1, h2) = hashes(&of.to_string());
        let call = filter_call(&script::KNOWN_HAS, &self.name).arg(h1).arg(h2);
        let reply = self.kit.shared.values.run(&call, PATIENCE).await;
        !matches!(reply, Ok((Reply::Int(0), _)))
    }

    pub(super) async fn add(&self, of: &K) {
        let (h1, h2) = hashes(&of.to_string());
        let call =
            filter_call(&script::KNOWN_ADD, &self.name).key(key("ochre:known:new", &self.name));
        if let Err(error) = self.kit.shared.values.run(&call.arg(h1).arg(h2), PATIENCE).await {
            tracing::warn!(%error, "failed to add a key to the known-keys filter; it is hidden until the next rebuild");
        }
    }
}

fn filter_call(script: &'static script::Script, name: &str) -> Call {
    Call::new(script).key(key("ochre:known", name)).key(filter(name, 0)).key(filter(name, 1))
}

fn filter(name: &str, number: usize) -> String {
    key(["ochre:known:0", "ochre:known:1"][number], name)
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

    /// Builds the filter if it is due and no other process does. Returns the time until it is due again,
    /// zero if another process builds the first one.
    async fn renew(&self) -> Result<Duration> {
        let mut command = redis::cmd("PTTL");
        command.arg(key("ochre:known", &self.name));
        let reply = self.kit.shared.values.command(&command, PATIENCE).await?;
        let left_ms = if let Reply::Int(ms) = reply { u64::try_from(ms).unwrap_or(0) } else { 0 };
        let left = Duration::from_millis(left_ms);
        if left > KEPT - RENEWED {
            return Ok(left - (KEPT - RENEWED));
        }
        let lock = self.kit.lock(key("ochre:known:build", &self.name));
        match lock.try_acquire().await? {
            Some(guard) => {
                guard.run(self.build()).await??;
                guard.release().await?;
                Ok(RENEWED)
            }
            // An old filter serves until the other process is done.
            None => Ok(left.min(Duration::from_secs(1))),
        }
    }

    async fn build(&self) -> Result<()> {
        let link = &self.kit.shared.values;
        let mut command = redis::cmd("HGET");
        command.arg(key("ochre:known", &self.name)).arg("filter");
        let present = link.command(&command, PATIENCE).await?;
        let next = usize::from(present == Reply::BulkString(b"0".to_vec()));
        let (filter, new) = (filter(&self.name, next), key("ochre:known:new", &self.name));
        // Start recording added keys. The empty entry marks that a build is in progress.
        let mut begin = redis::pipe();
        begin.cmd("DEL").arg(&filter).arg(&new).cmd("SADD").arg(&new).arg("");
        begin.cmd("PEXPIRE").arg(&new).arg(millis(KEPT));
        for reply in link.pipeline(begin, &new, PATIENCE).await? {
            reply.extract_error()?;
        }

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
            let mut command = redis::cmd("SETRANGE");
            command.arg(&filter).arg(number * CHUNK).arg(chunk);
            link.command(&command, PATIENCE).await?;
        }
        let call = filter_call(&script::KNOWN_SWITCH, &self.name).key(new);
        let (reply, _) = link.run(&call.arg(next).arg(size).arg(millis(KEPT)), PATIENCE).await?;
        if reply == Reply::Int(1) { Ok(()) } else { Err(Error::Lost) }
    }
}
