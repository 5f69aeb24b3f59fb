//! Clients of the data types that Redis 8 bundles. Each writes a rising number, and must find it at
//! once. The end of a round compares their keys with the replica and the files.

use super::actor::{Actor, Kind};
use super::connection::{Connection, Outcome, ensure, texts};

pub(super) const CLIENTS: &[Kind] = &[
    Kind::new("search", 10, &[search, search]),
    Kind::new("families", 10, &[use_json, use_series, use_vectors, use_array]),
];

/// The client's next number; `None` on a server without these types.
fn next(me: &mut Actor) -> Option<i64> {
    let last = me.memory.entry("written".into()).or_default();
    *last += 1;
    me.round.is_ochre.then_some(*last)
}

fn expect(c: &mut Connection, command: &str, expected: &[String]) -> Outcome {
    let found = texts(&c.call(command)?);
    ensure(found == expected, || format!("{command}: {found:?}, and not {expected:?}"))
}

fn search(me: &mut Actor, c: &mut Connection) -> Outcome {
    let Some(n) = next(me) else { return Ok(()) };
    if n % 16 == 1 || !me.memory.contains_key("has index") {
        c.call("FT._CREATEIFNX docs PREFIX 1 doc: SCHEMA word TEXT owner TAG n NUMERIC")?;
        me.memory.insert("has index".into(), 1);
    }
    let owner = me.number;
    let key = format!("doc:{}:{}", me.number, n % 20);
    let write = format!("HSET {key} word w{n} owner {owner} n {n}");
    if n % 3 == 0 {
        c.exec(&[&write])?
    } else {
        c.call(&write)?
    };
    let query = format!("FT.SEARCH docs \"w{n} @owner:{{{owner}}}\" RETURN 1 n TIMEOUT 0");
    expect(c, &query, &["1".into(), key, "n".into(), n.to_string()])
}

fn use_json(me: &mut Actor, c: &mut Connection) -> Outcome {
    let Some(n) = next(me) else { return Ok(()) };
    c.call("JSON.SET json $ {} NX")?;
    c.call(&format!("JSON.SET json $.m{} [{n}]", n % 300))?;
    expect(c, &format!("JSON.GET json .m{}[0]", n % 300), &[n.to_string()])
}

fn use_series(me: &mut Actor, c: &mut Connection) -> Outcome {
    let Some(n) = next(me) else { return Ok(()) };
    if !me.memory.contains_key("has rule") {
        c.exec(&[
            "DEL series sums",
            "TS.CREATE series LABELS kind raw",
            "TS.CREATE sums",
            "TS.CREATERULE series sums AGGREGATION sum 3",
        ])?;
        me.memory.insert("has rule".into(), 1);
    }
    c.call(&format!("TS.ADD series {n} {n}"))?;
    expect(c, "TS.QUERYINDEX kind=raw", &["series".into()])?;
    expect(c, "TS.GET series", &[n.to_string(), n.to_string()])
}

fn use_vectors(me: &mut Actor, c: &mut Connection) -> Outcome {
    let Some(n) = next(me) else { return Ok(()) };
    let name = format!("e{}", n % 200);
    let [x, y, z] = [(); 3].map(|()| 1 + me.below(100));
    c.call(&format!("VADD vectors VALUES 3 {x} {y} {z} {name} SETATTR {n}"))?;
    c.call(&format!("VREM vectors e{}", (n + 100) % 200))?;
    expect(c, &format!("VGETATTR vectors {name}"), &[n.to_string()])
}

fn use_array(me: &mut Actor, c: &mut Connection) -> Outcome {
    let Some(n) = next(me) else { return Ok(()) };
    c.call(&format!("ARRING array 600 {n}"))?;
    expect(c, "ARLASTITEMS array 1", &[n.to_string()])
}
