//! The work of intersections and differences. They look each member of one set up in the others, so
//! the size of those others does not matter.

use ochre_command::spec::{Estimate, FEW, Preview};
use ochre_keyspace::db::Stored;

/// The size of a set or sorted set; `None` for another type.
pub(crate) fn members(value: Option<Stored<'_>>) -> Option<usize> {
    let Some(value) = value else { return Some(0) };
    value.set().map(|set| set.len()).or_else(|| Some(value.zset()?.len()))
}

/// The work of visiting a whole set, in members. A long member counts as many.
fn weight(value: Option<Stored<'_>>) -> Option<usize> {
    const MEMBER_BYTES: usize = 256;
    let count = members(value)?;
    match value {
        Some(Stored::Object(set)) if count as u64 <= FEW => {
            Some(count.max(set.heap_bytes() / MEMBER_BYTES))
        }
        _ => Some(count),
    }
}

pub(crate) fn intersection(call: &Preview<'_>) -> Option<usize> {
    let smallest = call.values.iter().min_by_key(|value| members(**value))?;
    Some(weight(*smallest)? * call.values.len())
}

pub(crate) fn difference(call: &Preview<'_>) -> Option<usize> {
    Some(weight(call.value())? * call.values.len())
}

pub(crate) fn stored_intersection(call: &Preview<'_>) -> Option<usize> {
    stored(call, intersection)
}

pub(crate) fn stored_difference(call: &Preview<'_>) -> Option<usize> {
    stored(call, difference)
}

/// The work of a call whose first key is a destination. Its old value is freed.
fn stored(call: &Preview<'_>, of_sources: Estimate) -> Option<usize> {
    let (destination, values) = call.values.split_first()?;
    Some(members(*destination)? + of_sources(&Preview { values, ..*call })?)
}

#[cfg(test)]
mod tests {
    use super::FEW;
    use crate::testing::Bench;

    #[test]
    fn a_call_on_a_large_value_is_judged_by_its_work() {
        let mut bench = Bench::new();
        for n in 1..=3 * FEW {
            bench.run(&format!("RPUSH list m{n}"));
            bench.run(&format!("SADD set m{n}"));
            bench.run(&format!("ZADD zset {n} m{n}"));
            bench.run(&format!("ZADD lex 0 m{n}"));
            bench.run(&format!("XADD stream {n} a b"));
            bench.run(&format!("GEOADD geo {} {} m{n}", n % 80, n / 80));
        }
        bench.run("SADD tiny m1 other");
        // Each command has a cheap call and a dear one.
        for (cheap, dear) in [
            ("LTRIM list 0 -2", "LTRIM list 0 9"),
            ("SORT list BY nosort LIMIT 0 9", "SORT list LIMIT 0 9"),
            ("SINTER set tiny", "SINTER set set"),
            ("SDIFF tiny set", "SDIFF set tiny"),
            ("SINTERSTORE out set tiny", "SINTERSTORE set set tiny"),
            ("ZINTER 2 zset tiny", "ZINTER 2 zset set"),
            ("ZDIFF 2 tiny zset", "ZDIFF 2 zset tiny"),
            ("ZREMRANGEBYSCORE zset -inf 0", "ZREMRANGEBYSCORE zset 0 +inf"),
            ("ZRANGEBYSCORE zset 5 9", "ZRANGEBYSCORE zset 5 +inf"),
            ("ZREVRANGEBYSCORE zset 9 5", "ZREVRANGEBYSCORE zset +inf 5"),
            ("ZRANGEBYLEX lex - [m1", "ZRANGEBYLEX lex [m1 +"),
            ("ZREVRANGEBYLEX lex [m1 -", "ZREVRANGEBYLEX lex + [m1"),
            ("ZRANGE zset 9 5 BYSCORE REV", "ZRANGE zset 0 -1"),
            ("ZRANGESTORE out zset 0 9", "ZRANGESTORE lex zset 0 9"),
            ("XTRIM stream MAXLEN 5999", "XTRIM stream MAXLEN 9"),
            ("XRANGE stream 4000 4009", "XRANGE stream 9 +"),
            ("XREVRANGE stream 4009 4000", "XREVRANGE stream 4000 -"),
            ("GEORADIUS geo 45 0.1 99 km", "GEORADIUS geo 45 0.1 9000 km"),
            ("GEORADIUS geo 5 5 9 km STORE out", "GEORADIUS geo 5 5 9 km STORE zset"),
            (
                "GEOSEARCH geo FROMMEMBER m9 BYBOX 9 9 km",
                "GEOSEARCH geo FROMMEMBER m9 BYBOX 20000 20000 km",
            ),
            (
                "GEOSEARCHSTORE out geo FROMMEMBER m9 BYRADIUS 9 km",
                "GEOSEARCHSTORE zset geo FROMMEMBER m9 BYRADIUS 9 km",
            ),
        ] {
            let is_few = |line| bench.estimate(line).is_some_and(|count| count as u64 <= FEW);
            assert!(is_few(cheap), "{cheap}");
            assert!(!is_few(dear), "{dear}");
        }
    }
}
