//! The figures of an index that FT.INFO shows, in a form that adds up over the nodes of a cluster.

use std::sync::atomic::Ordering::SeqCst;

use ochre_base::token::Stop;
use ochre_command::{Data, Result, wire_struct};

use crate::column::Column;
use crate::hidden::Hidden;
use crate::index::{Failures, Index};
use crate::postings::Totals;
use crate::schema::Kind;
use crate::service::Search;

/// Nanoseconds that FT.INFO spends on an unfinished index scan, so that a small index is complete
/// at once.
const SCAN_NS: u64 = 20_000_000;

macro_rules! figures {
    ($($count:ident),+) => {
        #[derive(Debug, Default)]
        pub(crate) struct Figures {
            $(pub(crate) $count: usize,)+
            /// The sum of the parts' shares of keys that the scan has yet to index.
            pub(crate) unscanned: f64,
            /// Queries by dialect.
            pub(crate) queries: Vec<u64>,
            /// Failures with the position of their field. A part's latest comes last.
            pub(crate) failures: Vec<(usize, Failures)>,
        }
        wire_struct!(Figures { $($count,)+ unscanned, queries, failures });

        impl Figures {
            pub(crate) fn plus(self, mut other: Self) -> Self {
                other.queries.iter_mut().zip(self.queries).for_each(|(sum, more)| *sum += more);
                Self {
                    $($count: self.$count + other.$count,)+
                    unscanned: self.unscanned + other.unscanned,
                    queries: other.queries,
                    failures: [self.failures, other.failures].concat(),
                }
            }
        }
    };
}
figures! {
    parts, docs, terms, records, blocks, positions, unlinked, indexing_ns, bytes, inverted_bytes, vector_bytes,
    position_bytes, doc_bytes, sortable_bytes, key_bytes, tag_bytes, term_bytes, shape_bytes
}

impl Figures {
    /// Indexes the earlier writes, and counts on this node.
    pub(crate) fn of(search: &Search, data: &mut Data<'_>, index: &Index) -> Result<Self> {
        let server = data.env.server;
        let deadline = server.ticks_ns() + SCAN_NS;
        match search.continue_scan(data, index, &|| server.ticks_ns() < deadline) {
            // A paused scan shows as unfinished.
            Ok(()) | Err(Stop::MaxMemory) => {}
            Err(reason) => return Err(reason.into()),
        }
        search.refresh_writes(data, index);

        // The progress is read first, so that a complete index never shows too few documents.
        let unscanned =
            if index.is_scanning() { 1.0 - index.scan.progress().min(0.99) } else { 0.0 };
        let schema = index.schema();
        let contents = index.read();

        let postings = |figure: fn(Totals) -> usize| -> usize {
            contents.dictionaries().map(|it| figure(it.totals())).sum()
        };
        let columns =
            |figure: fn(&Column) -> usize| -> usize { contents.columns.iter().map(figure).sum() };
        let fields = schema.fields.iter().zip(&contents.columns);
        let shapes = fields.filter(|(field, _)| matches!(field.kind, Kind::Shape { .. }));
        let shape_bytes = shapes.map(|(_, column)| column.cell_bytes()).sum();

        let statistics = index.statistics.lock();
        let mut failures = Vec::from_iter(statistics.failures.clone());
        failures.sort_by_key(|(field, _)| *field == statistics.last_failed);

        Ok(Self {
            parts: 1,
            docs: contents.len() - Hidden::of(&contents, data.part()).count,
            terms: contents.words.len(),
            records: postings(|it| it.postings) + columns(Column::number_count),
            blocks: postings(|it| it.blocks),
            positions: postings(|it| it.positions),
            unlinked: index.gauges.unlinked.load(SeqCst),
            indexing_ns: index.gauges.indexing_ns.load(SeqCst) as usize,
            bytes: contents.bytes(),
            inverted_bytes: postings(|it| it.bytes) + columns(Column::number_bytes),
            vector_bytes: contents.vectors().map(|it| it.heap_bytes()).sum(),
            position_bytes: postings(|it| it.position_bytes),
            doc_bytes: contents.doc_bytes(),
            sortable_bytes: columns(Column::cell_bytes) - shape_bytes,
            key_bytes: contents.key_bytes(),
            tag_bytes: contents.dictionaries().skip(1).map(|it| it.term_bytes()).sum(),
            term_bytes: contents.words.term_bytes(),
            shape_bytes,
            unscanned,
            queries: statistics.queries.to_vec(),
            failures,
        })
    }
}
