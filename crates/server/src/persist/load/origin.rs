//! The replication position and the open slots that the header of an RDB file records.

use std::io::Read;

use ochre_cluster::setslot::{OPEN_SLOTS_FIELD, SetSlot, decode_open_slots};
use ochre_engine::actions::history::Position;
use ochre_rdb::{Item, RdbReader, ReadOptions};
use ochre_replication::group::Membership;
use ochre_replication::lineage::{Lineage, Point, is_id};

use crate::process::log;

/// The name of the aux field with the lineage.
pub(crate) const LINEAGE_FIELD: &[u8] = b"ochre-lineage";
/// The name of the aux field with the membership of a synchronous group.
pub(crate) const MEMBERSHIP_FIELD: &[u8] = b"ochre-membership";
/// The aux field of a snapshot whose data did not come from Redis or Valkey. It comes after the
/// version field, and overrides it.
pub(crate) const NATIVE_FIELD: &[u8] = b"ochre-native";
/// The name of the aux field with the ID of a cluster node's shard.
pub(crate) const SHARD_FIELD: &[u8] = b"ochre-shard";

/// Replication metadata of an RDB file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The replication ID.
    pub(crate) id: Option<String>,
    /// The replication offset at the snapshot cut.
    pub(crate) offset: Option<u64>,
    /// The lineage, if Ochre has written the file.
    pub(crate) lineage: Option<Lineage>,
    /// The newest membership in the data, if it belongs to a group.
    pub(crate) membership: Option<Membership>,
    /// The file says that it was not written as the base of an AOF.
    pub(crate) is_no_base: bool,
    /// The database selected at that offset.
    pub(crate) db: u16,
    /// The slots that the writer was moving key by key.
    pub(crate) open_slots: Vec<SetSlot>,
    /// The writer's shard, if it was a node of a cluster.
    pub(crate) shard: Option<String>,
}

impl Origin {
    /// The position of the data, if the file states one.
    pub(crate) fn position(&self) -> Option<Position> {
        if let Some((id, offset)) = self.id.clone().zip(self.offset) {
            return (offset < i64::MAX as u64).then(|| self.position_at(id, offset));
        }
        let lineage = self.lineage.clone()?;
        matches!(lineage.current.end, Point::Unlogged(_)).then_some(Position {
            lineage,
            db: 0,
            membership: None,
        })
    }

    /// The position of the data, which is known to be at `offset` of the history `id`.
    pub(crate) fn position_at(&self, id: String, offset: u64) -> Position {
        let end = Point::Logged(offset);
        let stated = self.lineage.clone().filter(|it| it.current.id == id);
        let mut lineage = stated.unwrap_or_else(|| Lineage::at(id, end));
        lineage.end_at(end);
        Position { lineage, db: self.db, membership: self.membership.clone() }
    }

    /// Reads the metadata from the file header. Unreadable fields stay unset.
    pub(crate) fn read(file: impl Read) -> Self {
        let mut origin = Self::default();
        let Ok(mut reader) = RdbReader::new(file, ReadOptions::default()) else { return origin };
        while let Ok(Item::Aux { name, value }) = reader.next_item() {
            let text = String::from_utf8_lossy(&value);
            match &name[..] {
                b"repl-id" if is_id(&text) => origin.id = Some(text.into_owned()),
                b"repl-offset" => origin.offset = text.parse().ok(),
                b"repl-stream-db" => origin.db = text.parse().unwrap_or(0),
                b"aof-base" => origin.is_no_base = text == "0",
                SHARD_FIELD => origin.shard = Some(text.into_owned()),
                LINEAGE_FIELD => origin.lineage = Lineage::parse(&text),
                MEMBERSHIP_FIELD => origin.membership = Membership::parse(&text),
                OPEN_SLOTS_FIELD => match decode_open_slots(&text) {
                    Some(open) => origin.open_slots = open,
                    None => log::warning("Ignoring the malformed RDB field cluster-slot-states"),
                },
                _ => {}
            }
        }
        origin
    }
}
