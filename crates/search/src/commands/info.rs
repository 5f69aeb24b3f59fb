//! FT.INFO. It has those fields of RediSearch that mean something here.

use ochre_command::Ctx;
use ochre_command::outcome::Result;
use ochre_command::spec::CommandSpec;

use super::item::Item::{self, Bulk, Count, List, Map, Real};
use super::item::{Pairs, word};
use super::{SINCE, UNKNOWN, find, index_read_spec, service};
use crate::aggregate::cursors::CURSORS_MAX;
use crate::catalog::{Failures, Index};
use crate::contents::{Cell, Contents, Doc, DocId};
use crate::postings::Postings;
use crate::schema::{Field, Kind, Schema, Vector};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[index_read_spec("ft.info", 2, info).docs(
    SINCE,
    "Describes an index, and reports its size and progress.",
    "O(N) in the number of terms",
    "index",
)];

/// Nanoseconds that FT.INFO spends on an unfinished index scan, so that a small index is complete
/// at once.
const SCAN_NS: u64 = 20_000_000;

fn info(ctx: &mut Ctx<'_>) -> Result {
    let search = service(ctx)?;
    let index = find(ctx, ctx.arg(1))?.ok_or(UNKNOWN)?;
    let server = ctx.data.env.server;
    let deadline = server.ticks_ns() + SCAN_NS;
    search.settle(&mut ctx.data, Some(&index), || server.ticks_ns() < deadline);
    // The progress is read first, so that a complete index never shows too few documents.
    let schema = &*index.schema;
    let is_scanning = index.is_scanning();
    let progress = index.progress();
    let mut pairs = vec![
        ("index_name", word(&index.name)),
        ("index_options", List(schema.options.iter().map(word).collect())),
        ("index_definition", definition(schema)),
        ("attributes", List(schema.fields.iter().map(attribute).collect())),
    ];
    pairs.extend(sizes(&index.contents.read()));
    pairs.extend([("indexing", Count(is_scanning.into())), ("percent_indexed", Real(progress))]);
    pairs.push((
        "unlinked_vectors",
        Count(index.unlinked.load(std::sync::atomic::Ordering::SeqCst)),
    ));
    let (all, own) = search.cursors.counts(&index.name);
    let cursors = [
        ("global_idle", all),
        ("global_total", all),
        ("index_capacity", CURSORS_MAX),
        ("index_total", own),
    ];
    pairs.push(("cursor_stats", Map(cursors.map(|(name, count)| (name, Count(count))).into())));
    if schema.has_own_stop_words {
        pairs.push(("stopwords_list", List(schema.stop_words.iter().cloned().map(Bulk).collect())));
    }
    pairs.extend(statistics(&index));
    Map(pairs).write(&mut ctx.reply);
    Ok(())
}

fn definition(schema: &Schema) -> Item {
    let mut pairs = vec![
        ("key_type", word(if schema.is_json { "JSON" } else { "HASH" })),
        ("prefixes", List(schema.prefixes.iter().map(word).collect())),
    ];
    pairs.extend(schema.filter.as_ref().map(|filter| ("filter", word(&filter.text))));
    pairs.extend(
        (schema.language != Default::default())
            .then(|| ("default_language", word(schema.language.name()))),
    );
    pairs.extend(
        schema.language_field.as_ref().map(|selector| ("language_field", word(&selector.name))),
    );
    pairs.push(("default_score", Real(schema.score)));
    pairs.extend(schema.score_field.as_ref().map(|selector| ("score_field", word(&selector.name))));
    pairs.extend(
        schema.payload_field.as_ref().map(|selector| ("payload_field", word(&selector.name))),
    );
    Map(pairs)
}

fn names(field: &Field) -> Pairs {
    vec![("identifier", word(&field.selector.name)), ("attribute", word(&field.name))]
}

fn name_in<T: PartialEq>(table: &[(&str, T)], value: T) -> Item {
    word(table.iter().find(|(_, known)| *known == value).map_or("", |(name, _)| name))
}

fn attribute(field: &Field) -> Item {
    let (kind, more) = match field.kind {
        Kind::Text { weight, .. } => ("TEXT", vec![("WEIGHT", Real(weight))]),
        Kind::Tag { separator } => ("TAG", vec![("SEPARATOR", word(separator.as_slice()))]),
        Kind::Numeric => ("NUMERIC", Vec::new()),
        Kind::Geo => ("GEO", Vec::new()),
        Kind::Shape { is_flat } => {
            ("GEOSHAPE", vec![("coord_system", word(if is_flat { "FLAT" } else { "SPHERICAL" }))])
        }
        Kind::Vector(Vector { algorithm, space, graph, .. }) => {
            let mut pairs = vec![
                ("algorithm", word(algorithm)),
                ("data_type", name_in(&Vector::ELEMENTS, space.element)),
                ("dim", Count(space.dim)),
                ("distance_metric", name_in(&Vector::METRICS, space.metric)),
            ];
            pairs.extend(graph.iter().flat_map(|it| {
                [("M", Count(it.m)), ("ef_construction", Count(it.ef_construction))]
            }));
            ("VECTOR", pairs)
        }
    };
    let pairs = names(field).into_iter().chain([("type", word(kind))]).chain(more);
    Item::Field(pairs.collect(), field.flags.iter().map(|flag| word(flag.name())).collect())
}

fn sizes(contents: &Contents) -> Pairs {
    let megabytes = |bytes: usize| Real(bytes as f64 / f64::from(1 << 20));
    let ratio = |a: usize, b: usize| Real(a as f64 / b.max(1) as f64);
    let columns = || contents.columns.iter();
    let lists = || contents.terms.iter().chain(columns().flat_map(|column| &column.tags));
    let sum = |measure: fn(&Postings) -> usize| lists().map(|(_, it)| measure(it)).sum::<usize>();
    let numbers = columns().map(|column| column.numbers.len()).sum::<usize>();
    let docs = contents.ids.len();
    let records = sum(Postings::len) + numbers;
    let offsets = sum(Postings::position_bytes);
    let inverted = sum(Postings::bytes)
        + lists().map(|(term, _)| term.len()).sum::<usize>()
        + numbers * size_of::<(u64, DocId)>();
    let vectors = columns().filter_map(|column| Some(column.vectors.as_ref()?.heap_bytes())).sum();
    let table = contents.docs.capacity() * size_of::<Option<Doc>>();
    let cells = columns().map(|column| column.cells.capacity() * size_of::<Cell>()).sum();
    let keys = contents.key_bytes + contents.ids.capacity() * size_of::<(&[u8], DocId)>();
    vec![
        ("num_docs", Count(docs)),
        ("max_doc_id", Count(contents.docs.len() - 1)),
        ("num_terms", Count(contents.terms.len())),
        ("num_records", Count(records)),
        ("inverted_sz_mb", megabytes(inverted)),
        ("vector_index_sz_mb", megabytes(vectors)),
        ("offset_vectors_sz_mb", megabytes(offsets)),
        ("doc_table_size_mb", megabytes(table)),
        ("sortable_values_size_mb", megabytes(cells)),
        ("key_table_size_mb", megabytes(keys)),
        ("total_index_memory_sz_mb", megabytes(inverted + vectors + table + cells + keys)),
        ("records_per_doc_avg", ratio(records, docs)),
        ("bytes_per_record_avg", ratio(inverted, records)),
        ("offsets_per_term_avg", ratio(sum(Postings::positions), records)),
        ("offset_bits_per_record_avg", ratio(8 * offsets, sum(Postings::positions))),
    ]
}

fn statistics(index: &Index) -> Pairs {
    let statistics = index.statistics.lock();
    let errors = |count: u64, last: Option<&Failures>| {
        Map(vec![
            ("indexing failures", Count(count as usize)),
            ("last indexing error", word(last.map_or("N/A", |last| &last.reason))),
            (
                "last indexing error key",
                Bulk(last.map_or(b"N/A".to_vec(), |last| last.key.clone())),
            ),
        ])
    };
    let fields = index.schema.fields.iter().enumerate().map(|(at, field)| {
        let mut pairs = names(field);
        let own = statistics.failures.get(&at);
        pairs.push(("Index Errors", errors(own.map_or(0, |own| own.count), own)));
        Map(pairs)
    });
    let failed: u64 = statistics.failures.values().map(|failures| failures.count).sum();
    let dialects =
        ["dialect_1", "dialect_2", "dialect_3", "dialect_4"].into_iter().zip(statistics.queries);
    vec![
        ("hash_indexing_failures", Count(failed as usize)),
        ("number_of_uses", Count(statistics.queries.iter().sum::<u64>() as usize)),
        (
            "dialect_stats",
            Map(dialects.map(|(name, count)| (name, Count((count > 0).into()))).collect()),
        ),
        ("Index Errors", errors(failed, statistics.failures.get(&statistics.last_failed))),
        ("field statistics", List(fields.collect())),
    ]
}
