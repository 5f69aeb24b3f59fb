//! Fuzzes the sequential and chunked RDB readers, which must agree on whether a file is valid.

use ochre_rdb::{Item, Piece, RdbReader, ReadOptions, Records};

fn options(data: &[u8]) -> ReadOptions {
    ReadOptions { checksum: false, size: Some(data.len() as u64), ..ReadOptions::default() }
}

/// Counts the keys in an RDB file; `None` if it is corrupt.
fn keys(data: &[u8]) -> Option<u64> {
    let mut reader = RdbReader::new(data, options(data)).ok()?;
    let mut keys = 0;
    loop {
        match reader.next_item().ok()? {
            Item::End => return Some(keys),
            Item::Key(_) => keys += 1,
            _ => {}
        }
    }
}

fn keys_by_pieces(data: &[u8]) -> Option<u64> {
    let mut reader = RdbReader::new(data, options(data)).ok()?;
    let family = if data.starts_with(b"VALKEY") {
        ochre_rdb::Family::Valkey
    } else {
        ochre_rdb::Family::Redis
    };
    let mut records = Vec::new();
    let mut keys = 0;
    loop {
        records.clear();
        match reader.next_piece(&mut records).ok()? {
            Piece::Item(Item::End) => return Some(keys),
            Piece::Item(_) => {}
            Piece::Foreign(_) => return None,
            Piece::Record => {
                let limits = options(data).limits;
                let mut decoded = Records::new(&records, family, &limits);
                while decoded.next_key().ok()?.is_some() {
                    keys += 1;
                }
            }
        }
    }
}

/// Checks that both RDB readers agree on the input.
pub fn check(data: &[u8]) {
    assert_eq!(keys(data), keys_by_pieces(data));
}
