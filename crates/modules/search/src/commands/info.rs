//! FT.INFO. It has the fields of RediSearch 2.10 in their order, because some clients read by position.
//! Ochre's own field comes last.

use std::sync::atomic::Ordering::SeqCst;

use ochre_base::compat::Compat;
use ochre_base::token::Stop;
use ochre_command::Ctx;
use ochre_command::outcome::Result;
use ochre_command::spec::CommandSpec;

use super::item::Item::{self, Bulk, Count, List, Map, Real};
use super::item::{Pairs, word};
use super::{SINCE, UNKNOWN, find, index_read_spec, service};
use crate::aggregate::cursors::CURSORS_MAX;
use crate::column::Column;
use crate::contents::Contents;
use crate::index::{Failures, Index, Statistics};
use crate::postings::Totals;
use crate::schema::{Field, Kind, Schema, Vector};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[index_read_spec("ft.info", 2, info).docs(
    SINCE,
    "Returns the schema, size and indexing progress of an index.",
    "O(N) in the number of fields",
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
    match search.continue_scan(&mut ctx.data, &index, &|| server.ticks_ns() < deadline) {
        // A paused scan shows as unfinished.
        Ok(()) | Err(Stop::MaxMemory) => {}
        Err(reason) => return Err(reason.into()),
    }
    search.refresh_writes(&mut ctx.data, &index);

    // The progress is read first, so that a complete index never shows too few documents.
    let schema = &*index.schema();
    let is_scanning = index.is_scanning();
    let progress = if is_scanning { index.scan.progress().min(0.99) } else { 1.0 };
    let mut pairs = vec![
        ("index_name", word(&index.name)),
        ("index_options", List(schema.options.iter().map(word).collect())),
        ("index_definition", definition(schema, ctx.data.env.compat)),
        ("attributes", List(schema.fields.iter().map(attribute).collect())),
    ];
    pairs.extend(sizes(schema, &index.read()));

    let (all, own) = search.cursors.counts(&index.name);
    let cursors = [
        ("global_idle", all),
        ("global_total", all),
        ("index_capacity", CURSORS_MAX),
        ("index_total", own),
    ];

    let statistics = index.statistics.lock();
    pairs.extend(activity(&index, &statistics, is_scanning, progress));
    pairs.push(("cursor_stats", Map(cursors.map(|(name, count)| (name, Count(count))).into())));
    if schema.has_own_stop_words {
        pairs.push(("stopwords_list", List(schema.stop_words.iter().cloned().map(Bulk).collect())));
    }
    pairs.extend(errors(schema, &statistics));
    drop(statistics);
    pairs.push(("unlinked_vectors", Count(index.gauges.unlinked.load(SeqCst))));

    Map(pairs).write(&mut ctx.reply);
    Ok(())
}

fn definition(schema: &Schema, compat: Compat) -> Item {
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
    if compat == Compat::Redis8 {
        pairs.push(("indexes_all", word(schema.indexes_all.to_string())));
    }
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
        Kind::Vector(Vector { algorithm, space, graph, asks_compression, .. }) => {
            let mut pairs = vec![
                ("algorithm", word(algorithm)),
                ("data_type", name_in(&Vector::ELEMENTS, space.element)),
                ("dim", Count(space.dim)),
                ("distance_metric", name_in(&Vector::METRICS, space.metric)),
            ];
            pairs.extend(graph.iter().flat_map(|it| {
                [("M", Count(it.m)), ("ef_construction", Count(it.ef_construction))]
            }));
            if asks_compression {
                pairs.push(("compression", word("ignored, as is REDUCE")));
            }
            ("VECTOR", pairs)
        }
    };
    let pairs = names(field).into_iter().chain([("type", word(kind))]).chain(more);
    Item::Field(pairs.collect(), field.flags.iter().map(|flag| word(flag.name())).collect())
}

fn sizes(schema: &Schema, contents: &Contents) -> Pairs {
    let megabytes = |bytes: usize| Real(bytes as f64 / f64::from(1 << 20));
    // An empty index has `nan`, as in RediSearch.
    let ratio = |a: usize, b: usize| Real(if b == 0 { f64::NAN } else { a as f64 / b as f64 });
    let postings = |figure: fn(Totals) -> usize| -> usize {
        contents.dictionaries().map(|it| figure(it.totals())).sum()
    };
    let columns =
        |figure: fn(&Column) -> usize| -> usize { contents.columns.iter().map(figure).sum() };

    let docs = contents.len() - contents.tombstones().count();
    let records = postings(|it| it.postings) + columns(Column::number_count);
    let inverted = postings(|it| it.bytes) + columns(Column::number_bytes);
    let positions = postings(|it| it.positions);
    let position_bytes = postings(|it| it.position_bytes);
    let tags = contents.dictionaries().skip(1).map(|it| it.term_bytes()).sum();
    let fields = schema.fields.iter().zip(&contents.columns);
    let shapes = fields.filter(|(field, _)| matches!(field.kind, Kind::Shape { .. }));
    let shapes = shapes.map(|(_, column)| column.cell_bytes()).sum();

    vec![
        ("num_docs", Count(docs)),
        ("max_doc_id", Count(docs)),
        ("num_terms", Count(contents.words.len())),
        ("num_records", Count(records)),
        ("inverted_sz_mb", megabytes(inverted)),
        ("vector_index_sz_mb", megabytes(contents.vectors().map(|it| it.heap_bytes()).sum())),
        ("total_inverted_index_blocks", Count(postings(|it| it.blocks))),
        ("offset_vectors_sz_mb", megabytes(position_bytes)),
        ("doc_table_size_mb", megabytes(contents.doc_bytes())),
        ("sortable_values_size_mb", megabytes(columns(Column::cell_bytes) - shapes)),
        ("key_table_size_mb", megabytes(contents.key_bytes())),
        ("tag_overhead_sz_mb", megabytes(tags)),
        ("text_overhead_sz_mb", megabytes(contents.words.term_bytes())),
        ("total_index_memory_sz_mb", megabytes(contents.bytes())),
        ("geoshapes_sz_mb", megabytes(shapes)),
        ("records_per_doc_avg", ratio(records, docs)),
        ("bytes_per_record_avg", ratio(inverted, records)),
        ("offsets_per_term_avg", ratio(positions, records)),
        ("offset_bits_per_record_avg", ratio(8 * position_bytes, positions)),
    ]
}

fn failed(statistics: &Statistics) -> u64 {
    statistics.failures.values().map(|failures| failures.count).sum()
}

fn activity(index: &Index, statistics: &Statistics, is_scanning: bool, progress: f64) -> Pairs {
    // A change frees its memory at once, so no collector ever runs.
    let collector = [
        "bytes_collected",
        "total_ms_run",
        "total_cycles",
        "average_cycle_time_ms",
        "last_run_time_ms",
        "gc_numeric_trees_missed",
        "gc_blocks_denied",
    ];
    let figure = |name: &str| Real(if name.starts_with("average") { f64::NAN } else { 0.0 });
    vec![
        ("hash_indexing_failures", Count(failed(statistics) as usize)),
        ("total_indexing_time", Real(index.gauges.indexing_ns.load(SeqCst) as f64 / 1e6)),
        ("indexing", Count(is_scanning.into())),
        ("percent_indexed", Real(progress)),
        ("number_of_uses", Count(statistics.queries.iter().sum::<u64>() as usize)),
        ("cleaning", Count(0)),
        ("gc_stats", Map(collector.map(|name| (name, figure(name))).into())),
    ]
}

fn errors(schema: &Schema, statistics: &Statistics) -> Pairs {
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

    let fields = schema.fields.iter().enumerate().map(|(at, field)| {
        let mut pairs = names(field);
        let own = statistics.failures.get(&at);
        pairs.push(("Index Errors", errors(own.map_or(0, |own| own.count), own)));
        Map(pairs)
    });
    let dialects =
        ["dialect_1", "dialect_2", "dialect_3", "dialect_4"].into_iter().zip(statistics.queries);

    vec![
        (
            "dialect_stats",
            Map(dialects.map(|(name, count)| (name, Count((count > 0).into()))).collect()),
        ),
        (
            "Index Errors",
            errors(failed(statistics), statistics.failures.get(&statistics.last_failed)),
        ),
        ("field statistics", List(fields.collect())),
    ]
}
