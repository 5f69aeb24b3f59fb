//! `:peek KEY`: a key's type, TTL, memory and first elements, whatever its type.

use anyhow::Result;
use ochre_resp::parse::Value;

use crate::connection::{Connection, string};
use crate::out::sanitize;
use crate::print::Style;

/// For each type, the commands that read its length and its first elements.
const READERS: [(&str, &str, &str); 6] = [
    ("string", "STRLEN KEY", "GETRANGE KEY 0 999"),
    ("list", "LLEN KEY", "LRANGE KEY 0 19"),
    ("hash", "HLEN KEY", "HRANDFIELD KEY 20 WITHVALUES"),
    ("set", "SCARD KEY", "SRANDMEMBER KEY 20"),
    ("zset", "ZCARD KEY", "ZRANGE KEY 0 19 WITHSCORES"),
    ("stream", "XLEN KEY", "XRANGE KEY - + COUNT 20"),
];

pub(super) fn peek(connection: &mut Connection, key: &[u8], style: &Style) -> Result<Vec<u8>> {
    let command = |line: &'static str| {
        Vec::from_iter(
            line.split(' ').map(|word| if word == "KEY" { key } else { word.as_bytes() }),
        )
    };

    let kind = string(&connection.ask(&command("TYPE KEY"))?);
    if kind == "none" {
        return Ok("(no such key)\n".into());
    }

    let mut facts = vec![kind.clone()];
    let mut beginning = Vec::new();
    if let Some((_, length, first)) = READERS.iter().find(|(name, ..)| *name == kind) {
        facts.push(format!("length {}", string(&connection.ask(&command(length))?)));
        let mut reply = connection.ask(&command(first))?;
        if let (Some(items), "hash" | "zset") = (reply.items(), &*kind) {
            reply = Value::Map(
                items
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .map(|pair| (pair[0].clone(), pair[1].clone()))
                    .collect(),
            );
        }
        beginning = style.reply(&[], &reply);
    }

    facts.push(match connection.ask(&command("PTTL KEY"))?.integer() {
        Some(ms @ 0..) => format!("expires in {:.1} s", ms as f64 / 1000.0),
        _ => "no TTL".into(),
    });
    facts.extend(
        connection
            .call(&command("MEMORY USAGE KEY"))?
            .integer()
            .map(|bytes| format!("{bytes} bytes of memory")),
    );

    Ok([sanitize(facts.join(", ").as_bytes()).as_bytes(), b"\n", &beginning].concat())
}
