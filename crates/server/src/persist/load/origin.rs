//! The replication position and the open slots that the header of an RDB file records.

use std::io::Read;

use ochre_cluster::setslot::{OPEN_SLOTS_FIELD, SetSlot, decode_open_slots};
use ochre_rdb::{Item, RdbReader, ReadOptions};

use crate::process::log;

/// Replication metadata of an RDB file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The replication ID.
    pub(crate) id: Option<String>,
    /// The replication offset at the snapshot cut.
    pub(crate) offset: Option<u64>,
    /// The database selected at that offset.
    pub(crate) db: u16,
    /// The slots that the writer was moving key by key.
    pub(crate) open_slots: Vec<SetSlot>,
}

impl Origin {
    /// Reads the metadata from the file header. Unreadable fields stay unset.
    pub(crate) fn read(file: impl Read) -> Self {
        let mut origin = Self::default();
        let Ok(mut reader) = RdbReader::new(file, ReadOptions::default()) else { return origin };
        while let Ok(Item::Aux { name, value }) = reader.next_item() {
            let text = String::from_utf8_lossy(&value);
            match &name[..] {
                b"repl-id" if text.len() == 40 => origin.id = Some(text.into_owned()),
                b"repl-offset" => origin.offset = text.parse().ok(),
                b"repl-stream-db" => origin.db = text.parse().unwrap_or(0),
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
