//! The section `Cache`: what more memory, the adaptive policy and compression would give.

use ochre_base::memory;
use ochre_keyspace::curve::{Point, hit_ratio_at};
use ochre_observe::report::{Report, Table, Value};
use ochre_observe::{fields, parts};

use super::Observed;
use crate::maintenance::compression::estimate;
use crate::maintenance::eviction::empty_bytes;

pub(super) fn section(server: &Observed, out: &mut Report) {
    let points = curve(server, out);
    compression(server, &points, out);
}

/// Adds the curve, and returns its points.
fn curve(server: &Observed, out: &mut Report) -> Vec<Point> {
    if !server.runtime.evicts() || server.engine.primary_link.is_on() {
        fields!(out, CURVE_STATUS: "no-eviction");
        return Vec::new();
    }

    let curve = &server.engine.shards.curve;
    let points = curve.points().unwrap_or_default();
    // A cache that is still filling will get more keys.
    let is_nearly_full = memory::counted() > server.runtime.maxmemory / 4 * 3;
    let status = match points.first() {
        Some(_) => "ok",
        None if curve.lacks_keys() && is_nearly_full => "too-few-keys",
        None => "too-little-traffic",
    };

    fields!(out, CURVE_STATUS: status);
    for point in &points {
        let row = parts!(
            MAXMEMORY: point.maxmemory,
            HIT_RATIO: Value::Real(point.hit_ratio, 4),
            ADAPTIVE_HIT_RATIO: Value::Real(point.adaptive_hit_ratio, 4),
        );
        out.add_row(Table::CURVE, point.percent, row);
    }
    points
}

fn compression(server: &Observed, points: &[Point], out: &mut Report) {
    let compression = &server.engine.shards.compression;
    let dictionaries = compression.pin();
    let sizes = dictionaries.sizes();
    fields!(out,
        COMPRESSED_VALUES: sizes.values,
        COMPRESSED_BYTES: sizes.stored,
        COMPRESSED_RAW_BYTES: sizes.raw,
        COMPRESSION_DICTIONARIES: dictionaries.count(),
    );
    if compression.is_on() {
        return fields!(out, COMPRESSION_STATUS: "on");
    }

    match estimate(server.engine, server.keys.keys(), server.now.steady_ms).map(|it| it.bytes) {
        None => fields!(out, COMPRESSION_STATUS: "sampling"),
        Some(None) => fields!(out, COMPRESSION_STATUS: "too-few-strings"),
        Some(Some(bytes)) => {
            fields!(out, COMPRESSION_STATUS: "estimated", COMPRESSION_WOULD_SAVE: bytes);
            let maxmemory = equivalent_maxmemory(server, bytes);
            if let Some(hit_ratio) = hit_ratio_at(points, maxmemory).filter(|_| bytes > 0) {
                fields!(out, COMPRESSION_WOULD_HOLD: maxmemory, COMPRESSION_WOULD_HIT: Value::Real(hit_ratio, 4));
            }
        }
    }
}

/// The `maxmemory` that holds as many keys as the present one would, if compression saved `saved` bytes now.
fn equivalent_maxmemory(server: &Observed, saved: usize) -> usize {
    let fixed = empty_bytes(server.engine);
    let data = memory::counted().saturating_sub(fixed).max(1);
    // The estimate is older than the count, so it may even exceed it.
    let left = data.saturating_sub(saved).max(data / 100).max(1);

    let room = server.runtime.maxmemory.saturating_sub(fixed);
    fixed + (room as f64 * data as f64 / left as f64) as usize
}
