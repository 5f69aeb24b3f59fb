//! Decides which commands must wait for the scan of an index.
//!
//! After FT.CREATE or a restart, every query waits. After FT.ALTER or FT.SYNUPDATE, a query waits only
//! if it names a new field. That is decided on the words of the command, because a client that waits
//! must not have begun. In doubt, the command waits.

use ochre_base::num::parse_u64;
use ochre_command::args::is;

use crate::index::Index;
use crate::schema::Field;
use crate::text;

/// The options whose counted arguments are no conditions on the index.
const LISTS: [&str; 4] = ["params", "return", "load", "inkeys"];

impl Index {
    /// Number of the leading fields that a query can read from the index without naming them in a
    /// condition. The others are still being added.
    pub(crate) fn complete_fields(&self) -> usize {
        self.definition().complete_fields.filter(|_| self.is_scanning()).unwrap_or(usize::MAX)
    }

    /// Whether a query should wait before it begins. It does not wait for a paused scan, but fails.
    pub(crate) fn waits_for_scan(&self, args: &[&[u8]]) -> bool {
        !self.scan.is_paused() && self.needs_scan(args)
    }

    /// Whether the arguments of a query, after the index's name, need a scan that has not ended.
    pub(crate) fn needs_scan(&self, args: &[&[u8]]) -> bool {
        if !self.is_scanning() {
            return false;
        }
        let definition = self.definition();
        let Some(complete) = definition.complete_fields else { return true };
        let new = &definition.schema.fields[complete..];
        !new.is_empty() && conditions(args).any(|word| names_any(word, new))
    }
}

/// The arguments that may name a field of the index.
fn conditions<'a>(mut args: &'a [&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
    // The first one is the query or a field, whatever it says.
    let mut is_first = true;
    std::iter::from_fn(move || {
        let word = *args.split_off_first()?;
        let begins_list = !std::mem::take(&mut is_first) && LISTS.iter().any(|it| is(word, it));
        if let Some(count) = args.first().and_then(|it| parse_u64(it))
            && begins_list
        {
            args = args.get((count as usize).saturating_add(1)..).unwrap_or(args);
        }
        Some(word)
    })
}

/// Whether an argument is the name of one of these fields, or has it after `@` or in `@a|b`.
fn names_any(word: &[u8], fields: &[Field]) -> bool {
    let is_field = |name: &[u8]| fields.iter().any(|field| field.name == name);
    if is_field(word) || word.strip_prefix(b"@").is_some_and(is_field) {
        return true;
    }
    let mut rest = word;
    while let Some(at) = rest.iter().position(|byte| *byte == b'@') {
        rest = &rest[at..];
        while let [b'@' | b'|', after @ ..] = rest {
            let (name, later) = after.split_at(text::word_len(after));
            if is_field(&text::unescape(name)) {
                return true;
            }
            rest = later;
        }
    }
    false
}

/// Whether a script's source or argument has the name of an FT.* command.
pub(crate) fn names_a_command(text: &[u8]) -> bool {
    let begins_word = |at: usize| at == 0 || text::is_separator(text[at - 1]);
    let mut starts = text.windows(3).enumerate().filter(|(_, part)| is(part, "ft."));
    starts.any(|(at, _)| begins_word(at))
}

#[cfg(test)]
#[test]
fn a_query_names_a_field_in_a_condition_but_not_in_a_list_of_values() {
    let schema = crate::schema::Schema::parse(&[b"SCHEMA", b"new-one", b"TAG"]).unwrap();
    for (line, is_named) in [
        (r"@new\-one:{a}", true),
        (r"a|@old|new\-one:word", true),
        ("* SORTBY new-one", true),
        ("* GROUPBY 1 @new-one", true),
        ("return SORTBY new-one", true),
        ("@new:{one} RETURN 1 new-one LOAD 1 @new-one PARAMS 2 v @new-one", false),
    ] {
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        assert_eq!(conditions(&args).any(|it| names_any(it, &schema.fields)), is_named, "{line}");
    }
}
