//! The section `Cache`: what more memory, the adaptive policy and compression would give.

use ochre_observe::report::{Report, Table, Value};
use ochre_observe::{fields, parts};

use super::Observed;
use crate::maintenance::compression::estimate;

pub(super) fn section(server: &Observed, out: &mut Report) {
    curve(server, out);
    compression(server, out);
}

fn curve(server: &Observed, out: &mut Report) {
    if !server.runtime.evicts() || server.engine.primary_link.is_on() {
        return fields!(out, CURVE_STATUS: "no-eviction");
    }
    let Some(points) = server.engine.shards.curve.points() else {
        return fields!(out, CURVE_STATUS: "too-little-traffic");
    };

    fields!(out, CURVE_STATUS: "ok");
    for point in points {
        let row = parts!(
            MAXMEMORY: point.maxmemory,
            HIT_RATIO: Value::Real(point.hit_ratio, 4),
            ADAPTIVE_HIT_RATIO: Value::Real(point.adaptive_hit_ratio, 4),
        );
        out.add_row(Table::CURVE, point.percent, row);
    }
}

fn compression(server: &Observed, out: &mut Report) {
    let compression = &server.engine.shards.compression;
    fields!(out,
        COMPRESSED_VALUES: server.keys.compressed.values,
        COMPRESSED_BYTES: server.keys.compressed.stored,
        COMPRESSED_RAW_BYTES: server.keys.compressed.raw,
        COMPRESSION_DICTIONARIES: compression.pin().count(),
    );
    if compression.is_on() {
        return fields!(out, COMPRESSION_STATUS: "on");
    }

    match estimate(server.engine, server.keys.keys(), server.now.steady_ms).map(|it| it.bytes) {
        None => fields!(out, COMPRESSION_STATUS: "sampling"),
        Some(None) => fields!(out, COMPRESSION_STATUS: "too-few-strings"),
        Some(Some(bytes)) => {
            fields!(out, COMPRESSION_STATUS: "estimated", COMPRESSION_WOULD_SAVE: bytes);
        }
    }
}
