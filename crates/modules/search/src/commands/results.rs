//! The shape of the results of FT.SEARCH and FT.AGGREGATE.
//!
//! ```text
//! RESP2   [total, the elements of each result..]
//! RESP3   {attributes, total_results, format, results: [{.., extra_attributes, values}..], warning}
//! ```

use ochre_command::Reply;

use crate::query::run::Warning;
use crate::value::Value;

/// Begins a reply of `count` results. In RESP2, each result has `elements` elements. In RESP3, the
/// map has `more` additional pairs.
pub(crate) fn begin(
    reply: &mut Reply<'_>,
    total: usize,
    count: usize,
    elements: usize,
    more: usize,
) {
    if !reply.is_resp3() {
        reply.array(1 + count * elements);
        return reply.integer(total as i64);
    }
    reply.map(5 + more);
    reply.status("attributes");
    reply.empty_array();
    reply.status("total_results");
    reply.integer(total as i64);
    for word in ["format", "STRING", "results"] {
        reply.status(word);
    }
    reply.array(count);
}

/// Writes the name of a result's element. RESP2 has none.
pub(crate) fn label(reply: &mut Reply<'_>, name: &str) {
    if reply.is_resp3() {
        reply.status(name);
    }
}

/// Ends a result with its fields, if it shows any.
pub(crate) fn fields(reply: &mut Reply<'_>, pairs: Option<&[(&Vec<u8>, &Value)]>) {
    if let Some(pairs) = pairs {
        label(reply, "extra_attributes");
        row(reply, pairs);
    }
    if reply.is_resp3() {
        reply.status("values");
        reply.empty_array();
    }
}

/// Writes names and values as a map.
pub(crate) fn row(reply: &mut Reply<'_>, pairs: &[(&Vec<u8>, &Value)]) {
    reply.map(pairs.len());
    for (name, value) in pairs {
        reply.bulk(name);
        value.write(reply);
    }
}

pub(crate) fn end(reply: &mut Reply<'_>, warning: Option<Warning>) {
    if reply.is_resp3() {
        reply.status("warning");
        reply.array(warning.iter().len());
        if let Some(warning) = warning {
            reply.status(warning.text());
        }
    }
}
