//! The part of `--sizing` on `maxdisk`: how much data the present memory would hold with it, from a sample of keys.

use anyhow::Result;
use ochre_resp::parse::Value;

use super::human;
use crate::connection::Connection;

const SAMPLES: usize = 500;
/// The types whose values can go to the disk.
const TYPES: [&[u8]; 6] = [b"string", b"hash", b"set", b"zset", b"list", b"ReJSON-RL"];
/// The bytes of a cold key beside its name, and the least bytes of a value that is spilled.
const STUB: u64 = 32;
const VALUE_MIN: u64 = 96;
/// The bytes from which a key counts as one that stays in memory, as a collection with many elements does.
const KEY_MAX: u64 = 1 << 20;

/// The sizes that a server could have, in bytes.
pub(super) struct Estimate {
    maxmemory: u64,
    pub(super) data: u64,
    pub(super) maxdisk: u64,
}

impl Estimate {
    /// Samples the selected database. `None` if the disk would not even double the data, or the keys may not be read.
    pub(super) fn of(connection: &mut Connection, maxmemory: u64) -> Result<Option<Self>> {
        let names = connection.pipeline([[b"RANDOMKEY"]; SAMPLES])?;
        let names =
            Vec::from_iter(names.iter().filter(|it| it.error().is_none()).filter_map(Value::bytes));
        let types = connection.pipeline(names.iter().map(|name| [&b"TYPE"[..], name]))?;
        let sizes =
            connection.pipeline(names.iter().map(|name| [&b"MEMORY"[..], b"USAGE", name]))?;

        let mut all = 0;
        let mut kept = 0;
        for ((name, kind), bytes) in names.iter().zip(&types).zip(&sizes) {
            let bytes = bytes.integer().unwrap_or(0) as u64;
            let stub = STUB + name.len() as u64;
            let moves = kind.bytes().is_some_and(|kind| TYPES.contains(&kind))
                && (stub + VALUE_MIN..KEY_MAX).contains(&bytes);
            all += bytes;
            kept += if moves { stub } else { bytes };
        }

        // A tenth of the memory is kept for hot values, and a quarter of the file for compaction.
        let data = (0.9 * maxmemory as f64 * all as f64 / kept.max(1) as f64) as u64;
        let maxdisk = (data / 3 * 4).next_multiple_of(1 << 20);
        Ok((data > 2 * maxmemory).then_some(Self { maxmemory, data, maxdisk }))
    }

    pub(super) fn advice(&self) -> String {
        format!(
            "With an SSD, a maxmemory of {} would hold about {} of such data. For that, set: maxdisk {}mb",
            human(self.maxmemory),
            human(self.data),
            self.maxdisk >> 20
        )
    }
}
