//! Prints a query as FT.EXPLAIN does.

use std::ops::Bound;

use super::{Clause, Near, Node, Pattern, Query};
use crate::schema::{FieldMask, Schema};
use crate::words::shown;

/// Formats the query's tree, one node per line.
pub(crate) fn explain(query: &Query, schema: &Schema) -> String {
    let mut printer = Printer { query, schema, out: String::new(), depth: 0 };
    match &query.knn {
        None => printer.node(&query.root),
        Some((count, near)) => {
            let what = format!("{{K={count} nearest vectors to {}}}", printer.near(near));
            match query.root.clause {
                Clause::All => printer.line(&format!("VECTOR {what}")),
                _ => printer.block("VECTOR ", [&query.root], &format!(" => {what}")),
            }
        }
    }
    printer.out
}

struct Printer<'a> {
    query: &'a Query,
    schema: &'a Schema,
    out: String,
    depth: usize,
}

impl Printer<'_> {
    fn line(&mut self, text: &str) {
        self.out += &format!("{}{text}\n", "  ".repeat(self.depth));
    }

    fn block<'n>(&mut self, head: &str, children: impl IntoIterator<Item = &'n Node>, tail: &str) {
        self.line(&format!("{head}{{"));
        self.depth += 1;
        for child in children {
            self.node(child);
        }
        self.depth -= 1;
        self.line(&format!("}}{tail}"));
    }

    fn name(&self, field: usize) -> String {
        shown(&self.schema.fields[field].name).into_owned()
    }

    /// The prefix that names some TEXT fields; empty for all.
    fn fields(&self, mask: FieldMask) -> String {
        let named = self.schema.fields.iter().filter(|field| field.bit() & mask != 0);
        match mask {
            FieldMask::MAX => String::new(),
            0 => "@NULL:".to_owned(),
            _ => format!("@{}:", Vec::from_iter(named.map(|field| shown(&field.name))).join("|")),
        }
    }

    /// The prefix of a part whose words are all searched in the same fields.
    fn shared_fields(&self, node: &Node) -> String {
        let mut masks = Vec::new();
        node.each_wanted(&mut |clause| match clause {
            Clause::Term { fields, .. } | Clause::Words(_, fields) => masks.push(*fields),
            Clause::And(..) | Clause::Or(_) => {}
            _ => masks.push(FieldMask::MAX),
        });
        masks.dedup();
        if let [mask] = masks[..] { self.fields(mask) } else { String::new() }
    }

    fn near(&self, near: &Near) -> String {
        let field = near.field.map_or(String::new(), |field| self.name(field));
        let mut text =
            format!("`${}` in vector index associated with field @{field}", shown(&near.parameter));
        text.extend(near.ef_runtime.map(|ef| format!(", EF_RUNTIME = {ef}")));
        text.extend(near.epsilon.map(|epsilon| format!(", EPSILON = {epsilon}")));
        text.extend(
            near.yields
                .map(|at| format!(", yields distance as `{}`", shown(&self.query.yields[at]))),
        );
        text
    }

    fn node(&mut self, node: &Node) {
        let tail = if node.weight == 1.0 {
            String::new()
        } else {
            format!(" => {{$weight: {};}}", node.weight)
        };
        let text = match &node.clause {
            Clause::And(children, window) => {
                let name = if window.is_phrase { "EXACT " } else { "INTERSECT " };
                return self.block(&(self.shared_fields(node) + name), children, &tail);
            }
            Clause::Or(children) => {
                return self.block(&(self.shared_fields(node) + "UNION "), children, &tail);
            }
            Clause::Not(child) => return self.block("NOT", [&**child], &tail),
            Clause::Optional(child) => return self.block("OPTIONAL", [&**child], &tail),
            Clause::Tags(field, tags) => {
                self.line(&format!("TAG:@{} {{", self.name(*field)));
                for tag in tags {
                    self.line(&format!("  {}", pattern(tag)));
                }
                "}".to_owned()
            }
            Clause::Nothing => "<empty>".to_owned(),
            Clause::All => "<WILDCARD>".to_owned(),
            Clause::Term { text, fields, is_expansion } => {
                let mark = if *is_expansion { "(expanded)" } else { "" };
                format!("{}{}{mark}", self.fields(*fields), shown(text))
            }
            Clause::Words(words, fields) => self.fields(*fields) + &pattern(words),
            Clause::Range(field, low, high) => {
                let (low, above) = bound(*low, -1.0);
                let (high, below) = bound(*high, 1.0);
                format!("NUMERIC {{{low:.6} {above} @{} {below} {high:.6}}}", self.name(*field))
            }
            Clause::Circle { field, center, meters } => format!(
                "GEO {}:{{{:.6},{:.6} --> {meters:.6} m}}",
                self.name(*field),
                center.longitude,
                center.latitude
            ),
            Clause::Shape(field, relation, _) => {
                format!("GEOSHAPE{{{relation:?} @{}}}", self.name(*field))
            }
            Clause::Missing(field) => format!("ISMISSING{{{}}}", self.name(*field)),
            Clause::Within(radius, near) => {
                format!(
                    "VECTOR {{Vectors that are within {radius} distance radius from {}}}",
                    self.near(near)
                )
            }
            Clause::Keys(keys) => format!("IDS {{{} keys}}", keys.len()),
        };
        self.line(&(text + &tail));
    }
}

fn bound(bound: Bound<f64>, side: f64) -> (f64, &'static str) {
    match bound {
        Bound::Included(x) => (x, "<="),
        Bound::Excluded(x) => (x, "<"),
        Bound::Unbounded => (side * f64::INFINITY, "<="),
    }
}

fn pattern(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Exact(text) => shown(text).into_owned(),
        Pattern::Prefix(text) => format!("PREFIX{{{}*}}", shown(text)),
        Pattern::Suffix(text) => format!("SUFFIX{{*{}}}", shown(text)),
        Pattern::Infix(text) => format!("INFIX{{*{}*}}", shown(text)),
        Pattern::Wildcard(text) => format!("WILDCARD{{{}}}", shown(text)),
        Pattern::Fuzzy(text, _) => format!("FUZZY{{{}}}", shown(text)),
    }
}
