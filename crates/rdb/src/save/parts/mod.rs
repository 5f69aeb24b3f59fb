//! Saving a collection that is captured in parts: see [`ochre_types::capture`].
//!
//! The encoding matches that of a whole value, with two harmless differences. Elements of hashes,
//! sets and sorted sets appear in capture order. Field expiries are stored relative to a lower
//! bound instead of the exact minimum.
//!
//! State: the RDB lists each consumer's pending IDs after the group's whole PEL. The IDs are
//! therefore buffered until the group ends, at 24 bytes each.

use std::collections::BTreeMap;

use ochre_types::capture::{GroupHead, field_content, score_content};
use ochre_types::capture::{Head, Kept, Pair, Part, StreamHead};
use ochre_types::stream::{ConsumerId, Pending, StreamId};

use super::collection::put_page;
use super::stream::{
    ConsumerTimes, PLACEHOLDER_CONSUMER, put_aux_fields, put_block, put_consumer, put_group_head,
    put_pending, put_tail,
};
use super::{put_len, put_meta, put_string};
use crate::format::{Dialect, Family, kind};
use crate::record::KeyMeta;

/// Encodes the record of a key whose value a snapshot copies incrementally.
#[derive(Debug)]
pub struct PartsEncoder {
    dialect: Dialect,
    form: Form,
}

#[derive(Debug)]
enum Form {
    Set,
    /// A set with TTLs, stored as offsets from a base time.
    SetExpiring {
        from: u64,
    },
    Zset,
    Hash,
    /// A hash with field TTLs, stored as offsets from a base time or in Valkey's format.
    HashExpiring {
        from: u64,
    },
    HashOfValkey,
    List,
    Stream(Box<StreamForm>),
}

#[derive(Debug)]
struct StreamForm {
    head: StreamHead,
    blocks_left: usize,
    group: Option<OpenGroup>,
}

/// The consumer group whose pending entries are being encoded.
#[derive(Debug)]
struct OpenGroup {
    head: GroupHead,
    /// Pending IDs by consumer; the key `None` holds unowned ones.
    owned: BTreeMap<Option<u32>, Vec<StreamId>>,
}

impl PartsEncoder {
    /// Begins a key's record, with the header that [`encode_key`](super::encode_key) writes before
    /// the elements.
    pub fn begin(
        out: &mut Vec<u8>,
        key: &[u8],
        head: &Head,
        meta: &KeyMeta,
        dialect: &Dialect,
    ) -> Self {
        let (form, kind) = match head {
            Head::Set { earliest: None, .. } => (Form::Set, kind::SET),
            Head::Set { earliest: Some(from), .. } => {
                (Form::SetExpiring { from: *from }, kind::SET_EXPIRY)
            }
            Head::Zset(_) => (Form::Zset, kind::ZSET_2),
            Head::List(_) => (Form::List, dialect.list_kind()),
            Head::Hash { earliest: None, .. } => (Form::Hash, kind::HASH),
            Head::Hash { .. } if dialect.family() == Family::Valkey => {
                (Form::HashOfValkey, kind::VALKEY_HASH_EXPIRY)
            }
            Head::Hash { earliest: Some(from), .. } => {
                (Form::HashExpiring { from: *from }, kind::HASH_EXPIRY)
            }
            Head::Stream(head) => {
                let form = StreamForm { head: head.clone(), blocks_left: head.blocks, group: None };
                (Form::Stream(Box::new(form)), dialect.stream_kind())
            }
        };

        if let Head::Stream(head) = head {
            put_aux_fields(out, key, head, dialect);
        }
        put_meta(out, meta);
        out.push(kind);
        put_string(out, key, dialect);

        if let Form::HashExpiring { from } | Form::SetExpiring { from } = form {
            out.extend_from_slice(&from.to_le_bytes());
        }
        match head {
            Head::Set { len: n, .. }
            | Head::Zset(n)
            | Head::List(n)
            | Head::Hash { len: n, .. } => {
                put_len(out, *n as u64);
            }
            Head::Stream(head) => put_len(out, head.blocks as u64),
        }

        let mut encoder = Self { dialect: *dialect, form };
        encoder.after_blocks(out);
        encoder
    }

    /// Appends the next part.
    pub fn part(&mut self, out: &mut Vec<u8>, part: Part) {
        match part {
            Part::Elements(copied) => copied.pairs().for_each(|pair| self.pair(out, pair)),
            Part::Kept(kept) => self.kept(out, &kept),
            Part::Pages(pages) => pages.iter().for_each(|page| put_page(out, page, &self.dialect)),
            Part::Blocks(blocks) => {
                for block in &blocks {
                    put_block(out, block, &self.dialect);
                }
                if let Form::Stream(stream) = &mut self.form
                    && !blocks.is_empty()
                {
                    stream.blocks_left = stream.blocks_left.saturating_sub(blocks.len());
                    self.after_blocks(out);
                }
            }
            Part::Group(head) => self.group(out, *head),
            Part::Pending(pending) => self.pending(out, &pending),
            Part::Remains(_) => {}
        }
    }

    /// Ends the record.
    pub fn end(mut self, out: &mut Vec<u8>) {
        self.end_group(out);
    }

    fn kept(&self, out: &mut Vec<u8>, kept: &Kept) {
        kept.pairs().for_each(|pair| self.pair(out, pair));
    }

    fn pair(&self, out: &mut Vec<u8>, pair: Pair<'_>) {
        let (name, content) = pair;
        let dialect = &self.dialect;
        match &self.form {
            Form::Set => put_string(out, name, dialect),
            Form::SetExpiring { from } => {
                put_len(out, distance(field_content(content).0, *from));
                put_string(out, name, dialect);
            }
            Form::Zset => {
                put_string(out, name, dialect);
                out.extend_from_slice(&score_content(content).to_le_bytes());
            }
            Form::Hash | Form::HashOfValkey | Form::HashExpiring { .. } => {
                let (expiry, value) = field_content(content);
                if let Form::HashExpiring { from } = self.form {
                    put_len(out, distance(expiry, from));
                }
                put_string(out, name, dialect);
                put_string(out, value, dialect);
                if matches!(self.form, Form::HashOfValkey) {
                    let at = if expiry == 0 { -1 } else { expiry as i64 };
                    out.extend_from_slice(&at.to_le_bytes());
                }
            }
            // Lists and streams are not captured as single elements.
            Form::List | Form::Stream(_) => {}
        }
    }

    /// Writes the stream metadata that follows the last block.
    fn after_blocks(&mut self, out: &mut Vec<u8>) {
        if let Form::Stream(stream) = &self.form
            && stream.blocks_left == 0
        {
            put_tail(out, &stream.head, &self.dialect);
        }
    }

    fn group(&mut self, out: &mut Vec<u8>, head: GroupHead) {
        self.end_group(out);
        put_group_head(out, &head, &self.dialect);
        if let Form::Stream(stream) = &mut self.form {
            stream.group = Some(OpenGroup { head, owned: BTreeMap::new() });
        }
    }

    fn pending(&mut self, out: &mut Vec<u8>, pending: &[(StreamId, Pending)]) {
        let Form::Stream(stream) = &mut self.form else { return };
        let Some(group) = &mut stream.group else { return };
        for (id, pending) in pending {
            put_pending(out, *id, pending);
            group.owned.entry(pending.owner.map(ConsumerId::number)).or_default().push(*id);
        }
    }

    /// Writes the consumers of the finished group.
    fn end_group(&mut self, out: &mut Vec<u8>) {
        let Form::Stream(stream) = &mut self.form else { return };
        let Some(OpenGroup { head, mut owned }) = stream.group.take() else { return };
        let ownerless = owned.remove(&None).unwrap_or_default();
        let has_placeholder =
            head.consumers.iter().any(|consumer| *consumer.name == *PLACEHOLDER_CONSUMER);
        let adds_one = !has_placeholder && !ownerless.is_empty();
        put_len(out, (head.consumers.len() + usize::from(adds_one)) as u64);
        if adds_one {
            put_consumer(
                out,
                PLACEHOLDER_CONSUMER,
                ConsumerTimes::NEVER,
                &ownerless,
                &self.dialect,
            );
        }
        for consumer in &head.consumers {
            let mut ids = owned.remove(&Some(consumer.id.number())).unwrap_or_default();
            if *consumer.name == *PLACEHOLDER_CONSUMER && !ownerless.is_empty() {
                ids.extend_from_slice(&ownerless);
                ids.sort_unstable();
            }
            let times = ConsumerTimes { seen_ms: consumer.seen_ms, active_ms: consumer.active_ms };
            put_consumer(out, &consumer.name, times, &ids, &self.dialect);
        }
    }
}

/// An expiry as a file has it: 1 plus its distance from the base time, or 0 for none.
fn distance(expiry: u64, from: u64) -> u64 {
    expiry.checked_sub(from).filter(|_| expiry > 0).map_or(0, |after| after + 1)
}

#[cfg(test)]
mod tests;
