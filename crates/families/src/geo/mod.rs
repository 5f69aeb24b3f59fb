//! Geo commands, which store locations as sorted set members with geohash scores. [`members`]
//! handles individual members, and [`search`] handles area queries.
//!
//! Distances are returned with 4 decimals. Coordinates have up to 17, but in Redis 8 their shortest form.
//!
//! Source: documentation of the geo commands of Redis 7.2, and of BYPOLYGON of Valkey 9.1; texts,
//! order of checks and digits as redis-server 7.0.15.

use ochre_base::compat::Compat;
use ochre_command::Reply;
use ochre_command::args::{float, is};
use ochre_command::outcome::{ReplyError, Result, WRONG_TYPE};
use ochre_keyspace::db::Stored;
use ochre_types::geohash::Position;
use ochre_types::zset::ZsetRef;

pub mod members;
pub mod search;

/// Views a stored value as a sorted set, or fails with WRONGTYPE.
pub(crate) fn as_zset(stored: Stored<'_>) -> Result<ZsetRef<'_>> {
    stored.zset().ok_or(WRONG_TYPE)
}

/// Parses and validates a longitude and a latitude.
fn position(longitude: &[u8], latitude: &[u8]) -> Result<Position> {
    let at = Position { longitude: float(longitude)?, latitude: float(latitude)? };
    if at.is_on_map() {
        return Ok(at);
    }
    Err(ReplyError::new(format!(
        "ERR invalid longitude,latitude pair {:.6},{:.6}",
        at.longitude, at.latitude
    )))
}

/// Parses a distance unit and returns its length in metres.
fn unit(word: &[u8]) -> Result<f64> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = units.into_iter().find(|(name, _)| is(word, name));
    found
        .map(|(_, metres)| metres)
        .ok_or(ReplyError::fixed("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

/// Writes a distance with four decimals.
fn write_distance(reply: &mut Reply<'_>, distance: f64) {
    reply.bulk(format!("{distance:.4}"));
}

/// Writes longitude and latitude.
fn write_position(reply: &mut Reply<'_>, at: Position, compat: Compat) {
    reply.array(2);
    write_coordinate(reply, at.longitude, compat);
    write_coordinate(reply, at.latitude, compat);
}

fn write_coordinate(reply: &mut Reply<'_>, value: f64, compat: Compat) {
    if compat == Compat::Redis8 {
        return reply.double(value);
    }
    let text = format!("{value:.17}");
    let text = match text.trim_end_matches('0').trim_end_matches('.') {
        "-0" => "0",
        text => text,
    };
    if reply.is_resp3() {
        reply.raw(b",");
        reply.raw(text.as_bytes());
        reply.raw(b"\r\n");
    } else {
        reply.bulk(text);
    }
}
