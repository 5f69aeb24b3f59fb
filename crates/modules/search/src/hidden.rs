//! The documents of an index that a query must treat as absent.
//!
//! Hidden documents are the tombstones that a mass deletion leaves, and in a cluster the keys that another part
//! answers for. They count for no total and no score.
//!
//! Most queries meet none, and pay nothing. The others read all postings of their terms to count them.

use ochre_base::token;
use ochre_command::parts::Part;

use crate::contents::{Contents, DocId};
use crate::dictionary::Term;
use crate::schema::FieldMask;

/// A set of documents, one bit each.
#[derive(Debug, Default)]
pub(crate) struct Hidden {
    words: Vec<u64>,
    /// Number of the documents.
    pub(crate) count: usize,
    /// The sum of their lengths.
    pub(crate) total_len: u64,
}

impl Hidden {
    pub(crate) fn of(contents: &Contents, part: Option<&mut Part>) -> Self {
        let mut hidden = Self::default();
        hidden.extend(contents, contents.tombstones());

        let Some(part) = part else { return hidden };
        hidden.extend(contents, part.skipped.iter().filter_map(|name| contents.id_of(name)));
        if contents.has_slots_outside(&part.slots) {
            let ids = 1..=contents.len() as DocId;
            hidden.extend(contents, ids.filter(|id| !part.has_slot(contents.doc(*id).slot)));
        }
        hidden
    }

    fn extend(&mut self, contents: &Contents, ids: impl Iterator<Item = DocId>) {
        for id in ids {
            if !self.contains(id) {
                self.words.resize(contents.len() / 64 + 1, 0);
                self.words[id as usize / 64] |= 1 << (id % 64);
                self.count += 1;
                self.total_len += u64::from(contents.doc(id).len);
            }
        }
    }

    #[inline]
    pub(crate) fn contains(&self, id: DocId) -> bool {
        self.words.get(id as usize / 64).is_some_and(|word| word >> (id % 64) & 1 != 0)
    }

    /// Counts the visible documents that have a term in one of `fields`, or anywhere for `None`. The
    /// count may stop at `enough`.
    pub(crate) fn visible_with(
        &self,
        term: &Term,
        fields: Option<FieldMask>,
        enough: usize,
    ) -> usize {
        if self.count == 0 && fields.is_none() {
            return term.postings.len();
        }

        let postings = term.postings.iter().take_while(|_| token::should_continue(1));
        let visible = postings.filter(|(id, _)| !self.contains(*id));
        visible
            .filter(|(_, it)| fields.is_none_or(|mask| it.fields & mask != 0))
            .take(enough)
            .count()
    }
}
