//! Client-side sharding over independent servers.
//!
//! | method | moved when n servers become n + 1 | cost |
//! |---|---|---|
//! | [`Modulo`] | n / (n + 1): nearly all | one division |
//! | [`Ring`] | about 1 / (n + 1) | a search among 160 points per server |
//! | [`Rendezvous`] | 1 / (n + 1) | one hash per server |
//! | [`Slots`] | 1 / (n + 1) | one table lookup |

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::kit::Kit;

/// Points per server on a [`Ring`]. With 160, shares vary by about 8 %.
const POINTS: u64 = 160;

/// Number of hash slots in a Redis cluster.
pub(crate) const SLOTS: usize = 16_384;

/// Number of keys that [`moved`] samples.
const SAMPLE: u32 = 100_000;

/// A rule that maps each key to a server.
///
/// # Examples
/// ```
/// use ochre_kit::{Placement, Ring};
///
/// fn address(rule: &impl Placement, key: &str) -> String {
///     format!("cache-{}:6379", rule.place(key.as_bytes()))
/// }
///
/// assert_eq!(address(&Ring::new(1), "ann"), "cache-0:6379");
/// ```
pub trait Placement {
    /// Number of servers.
    fn servers(&self) -> usize;

    /// Returns the index of a key's server, in `0..servers()`. Stable across processes and crate
    /// versions.
    fn place(&self, key: &[u8]) -> usize;
}

/// Places a key by its hash modulo the number of servers.
///
/// # Examples
/// ```
/// use ochre_kit::{Modulo, moved};
///
/// // A fifth server moves most keys.
/// assert!(moved(&Modulo::new(4), &Modulo::new(5)) > 0.7);
/// ```
#[derive(Debug, Clone)]
pub struct Modulo(usize);

impl Modulo {
    /// Spreads keys over the given number of servers, at least one.
    pub fn new(servers: usize) -> Modulo {
        Modulo(servers.max(1))
    }
}

impl Placement for Modulo {
    fn servers(&self) -> usize {
        self.0
    }

    fn place(&self, key: &[u8]) -> usize {
        (xxh3_64(key) % self.0 as u64) as usize
    }
}

/// Consistent hashing: servers have many points on a ring, and a key belongs to the next point.
///
/// # Examples
/// ```
/// use ochre_kit::{Ring, moved};
///
/// // A fifth server moves about a fifth of the keys.
/// assert!(moved(&Ring::new(4), &Ring::new(5)) < 0.3);
/// ```
#[derive(Debug, Clone)]
pub struct Ring {
    /// Ring positions with their server indexes, sorted by position.
    points: Vec<(u64, usize)>,
    servers: usize,
}

impl Ring {
    /// Spreads keys over the given number of servers, at least one.
    pub fn new(servers: usize) -> Ring {
        let servers = servers.max(1);
        let of = |server: usize| {
            (0..POINTS)
                .map(move |point| (xxh3_64_with_seed(&point.to_le_bytes(), server as u64), server))
        };
        let mut points: Vec<_> = (0..servers).flat_map(of).collect();
        points.sort_unstable();
        Ring { points, servers }
    }
}

impl Placement for Ring {
    fn servers(&self) -> usize {
        self.servers
    }

    fn place(&self, key: &[u8]) -> usize {
        let hash = xxh3_64(key);
        let next = self.points.partition_point(|(point, _)| *point < hash);
        self.points[next % self.points.len()].1
    }
}

/// Highest random weight: each server draws a number for the key, and the highest wins.
///
/// # Examples
/// ```
/// use ochre_kit::{Placement, Rendezvous};
///
/// let before = Rendezvous::new(4).place(b"ann");
/// let after = Rendezvous::new(5).place(b"ann");
///
/// // A key stays, or moves to the new server.
/// assert!(after == before || after == 4);
/// ```
#[derive(Debug, Clone)]
pub struct Rendezvous(usize);

impl Rendezvous {
    /// Spreads keys over the given number of servers, at least one.
    pub fn new(servers: usize) -> Rendezvous {
        Rendezvous(servers.max(1))
    }
}

impl Placement for Rendezvous {
    fn servers(&self) -> usize {
        self.0
    }

    fn place(&self, key: &[u8]) -> usize {
        let weight = |server: &usize| xxh3_64_with_seed(key, *server as u64);
        (0..self.0).max_by_key(weight).unwrap_or_default()
    }
}

/// Hash slots as in a Redis cluster, hash tags included: keys belong to slots, slots to servers.
///
/// # Examples
/// ```
/// use ochre_kit::{Placement, Slots};
///
/// let slots = Slots::new(3);
/// assert_eq!(slots.place(b"{ann}:cart"), slots.place(b"{ann}:orders"));
/// ```
#[derive(Debug, Clone)]
pub struct Slots {
    /// Server of each slot.
    owners: Vec<usize>,
    servers: usize,
}

impl Slots {
    /// Spreads slots over the given number of servers, at least one. Each server that is added
    /// takes an equal share of the slots of every other one, and no other slot moves.
    pub fn new(servers: usize) -> Slots {
        let mut owners = vec![0; SLOTS];
        for server in 1..servers.min(SLOTS) {
            // Each server keeps its new share, and gives the rest of its slots away.
            let mut seen = vec![0; server];
            for owner in &mut owners {
                seen[*owner] += 1;
                if seen[*owner] > (SLOTS - *owner).div_ceil(server + 1) {
                    *owner = server;
                }
            }
        }
        Slots { owners, servers: servers.max(1) }
    }
}

impl Placement for Slots {
    fn servers(&self) -> usize {
        self.servers
    }

    fn place(&self, key: &[u8]) -> usize {
        self.owners[slot(key)]
    }
}

/// The slot of a key in a Redis cluster: the CRC-16 (XMODEM) of its hash tag, or of the whole key.
pub(crate) fn slot(key: &[u8]) -> usize {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        let end = rest.iter().position(|byte| *byte == b'}')?;
        (end > 0).then_some(&rest[..end])
    });
    let crc = tag.unwrap_or(key).iter().fold(0u16, |crc, byte| {
        let next = |crc: u16, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
        (0..8).fold(crc ^ u16::from(*byte) << 8, next)
    });
    usize::from(crc) % SLOTS
}

/// Several servers with a rule that assigns each key to one.
///
/// # Examples
/// ```
/// use ochre_kit::{Kit, Rendezvous, Shards};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// // In production, each kit connects to another server.
/// let kits = vec![Kit::embedded().await?, Kit::embedded().await?];
/// let shards = Shards::new(kits, Rendezvous::new(2));
///
/// let guard = shards.of("ann").lock("ann").acquire().await?;
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Shards<P> {
    kits: Vec<Kit>,
    by: P,
}

impl<P: Placement> Shards<P> {
    /// Spreads keys over these servers.
    ///
    /// # Panics
    /// If `by` was not made for this number of servers.
    pub fn new(kits: Vec<Kit>, by: P) -> Self {
        assert_eq!(kits.len(), by.servers(), "one server for each place");
        Shards { kits, by }
    }

    /// Returns the kit for the server that owns `key`.
    pub fn of(&self, key: impl AsRef<[u8]>) -> &Kit {
        &self.kits[self.by.place(key.as_ref())]
    }
}

/// The share of keys that change their server, from 0 to 1, estimated to half a percent.
pub fn moved(before: &impl Placement, after: &impl Placement) -> f64 {
    let is_moved = |number: &u32| {
        let key = format!("key:{number}");
        before.place(key.as_bytes()) != after.place(key.as_bytes())
    };
    (0..SAMPLE).filter(is_moved).count() as f64 / f64::from(SAMPLE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// R8.6: growth from 4 to 5 servers.
    #[test]
    fn adding_a_server_moves_the_expected_share_of_keys() {
        assert!((moved(&Modulo::new(4), &Modulo::new(5)) - 0.8).abs() < 0.01);
        for share in [
            moved(&Ring::new(4), &Ring::new(5)),
            moved(&Rendezvous::new(4), &Rendezvous::new(5)),
            moved(&Slots::new(4), &Slots::new(5)),
        ] {
            assert!((share - 0.2).abs() < 0.05, "{share}");
        }
    }

    #[test]
    fn keys_are_spread_evenly() {
        fn check(by: &impl Placement, tolerance: f64) {
            let mut counts = vec![0; by.servers()];
            for key in 0..50_000u32 {
                counts[by.place(format!("user:{key}").as_bytes())] += 1;
            }
            let mean = 50_000.0 / counts.len() as f64;
            for count in counts {
                assert!((f64::from(count) / mean - 1.0).abs() < tolerance, "{count} of {mean}");
            }
        }
        check(&Modulo::new(5), 0.05);
        check(&Ring::new(5), 0.25);
        check(&Rendezvous::new(5), 0.05);
        check(&Slots::new(5), 0.05);
    }

    #[test]
    fn shares_of_slots_differ_by_at_most_one() {
        for servers in [2, 7, 100, 300] {
            let before = Slots::new(servers - 1);
            let after = Slots::new(servers);
            let mut shares = vec![0; servers];
            for (old, new) in before.owners.into_iter().zip(after.owners) {
                assert!(new == old || new == servers - 1);
                shares[new] += 1;
            }
            let fair = SLOTS / servers..=SLOTS.div_ceil(servers);
            assert!(shares.iter().all(|share| fair.contains(share)), "{shares:?}");
        }
    }

    #[test]
    fn keys_of_one_tag_share_a_slot() {
        // The expected values come from CLUSTER KEYSLOT.
        assert_eq!((slot(b"123456789"), slot(b"{user1000}.following")), (12739, 3443));
        let slots = Slots::new(7);
        assert_eq!(slots.place(b"{user:7}:name"), slots.place(b"{user:7}:orders"));
    }
}
