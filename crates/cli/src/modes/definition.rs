//! Turns the reply to FT.INFO back into the arguments of FT.CREATE, for `--switch-check`.
//!
//! Source: the replies of RediSearch 2.10.5. A name that is not known here is passed on as it is, so
//! that the parser refuses what Ochre lacks.

use ochre_resp::parse::Value;

use crate::connection::{field, pairs, string};
use crate::out::is_printable;
use crate::print::quote;

/// The reason why Ochre cannot load the index that `info` describes, if there is one.
pub(super) fn index_problem(info: &Value) -> Option<String> {
    let words = arguments(info);
    let words = Vec::from_iter(words.iter().map(String::as_bytes));
    ochre_search::check_definition(&words).err().map(|why| why.to_string())
}

/// The notes of `--switch-check` on the index `name`, which `info` describes.
pub(super) fn notes(name: &str, info: &Value) -> Vec<String> {
    let mut words = arguments(info);
    words.retain(|word| word.as_bytes() != ochre_search::NEXT_FIELD);
    words.insert(0, name.to_owned());

    let command = Vec::from_iter(words.iter().map(|word| typed(word))).join(" ");
    let name = typed(name);
    let mut notes = vec![format!(
        "If the index {name} is missing after the copy, this is its definition as far as FT.INFO shows it: FT.CREATE {command}"
    )];
    if words.windows(2).any(|pair| pair[0] == "COMPRESSION" && pair[1] != "NO_COMPRESSION") {
        notes.push(format!(
            "The index {name} will need more memory: Ochre ignores COMPRESSION and REDUCE."
        ));
    }
    notes
}

/// A word as a user types it into ochre-cli. A user may also paste it into a shell, which must expand nothing.
fn typed(word: &str) -> String {
    let is_plain = |it: char| it.is_alphanumeric() || "_:.-".contains(it);
    // Between single quotes, a shell and ochre-cli agree on all other characters.
    let is_literal = |it: char| is_printable(it) && it != '\'' && it != '\\';
    if word.is_empty() {
        "\"\"".to_owned()
    } else if word.chars().all(is_plain) {
        word.to_owned()
    } else if word.chars().all(is_literal) {
        format!("'{word}'")
    } else {
        let quoted = quote(word.as_bytes(), true);
        quoted.replace('$', "\\x24").replace('`', "\\x60").replace('!', "\\x21")
    }
}

/// The arguments of FT.CREATE after the index's name. `info` is a reply in RESP2.
fn arguments(info: &Value) -> Vec<String> {
    let list = |name| field(info, name).and_then(Value::items).unwrap_or_default();
    let mut words = Vec::from_iter(list("index_options").iter().map(string));
    for (name, value) in field(info, "index_definition").map(pairs).unwrap_or_default() {
        let option = match &*string(name) {
            "prefixes" => {
                words.extend(counted("PREFIX", value.items().unwrap_or_default()));
                continue;
            }
            // This option changes nothing in Ochre.
            "indexes_all" => continue,
            "key_type" => "ON".to_owned(),
            name => name.trim_start_matches("default_").to_uppercase(),
        };
        words.extend([option, string(value)]);
    }
    if let Some(stop_words) = field(info, "stopwords_list").and_then(Value::items) {
        words.extend(counted("STOPWORDS", stop_words));
    }

    words.push("SCHEMA".to_owned());
    for attribute in list("attributes") {
        words.push(String::from_utf8_lossy(ochre_search::NEXT_FIELD).into_owned());
        words.extend(field_arguments(attribute.items().unwrap_or_default()));
    }
    words
}

fn counted(option: &str, values: &[Value]) -> impl Iterator<Item = String> {
    [option.to_owned(), values.len().to_string()].into_iter().chain(values.iter().map(string))
}

/// The arguments for one field. Its description has pairs, and then flags without values.
fn field_arguments(description: &[Value]) -> Vec<String> {
    let mut rest = description.iter().map(string);
    let mut words = Vec::new();
    let mut vector = Vec::new();
    let mut flags = Vec::new();

    while let Some(name) = rest.next() {
        match &*name {
            "identifier" | "type" | "algorithm" | "coord_system" => words.extend(rest.next()),
            "attribute" => words.extend(["AS".to_owned()].into_iter().chain(rest.next())),
            // A JSON tag has no separator by default.
            "WEIGHT" | "SEPARATOR" => {
                words.extend(
                    rest.next()
                        .filter(|it| !it.is_empty())
                        .into_iter()
                        .flat_map(|it| [name.clone(), it]),
                );
            }
            "data_type" => vector.extend(["TYPE".to_owned()].into_iter().chain(rest.next())),
            _ if name == "M" || name.chars().any(char::is_lowercase) => {
                vector.extend([name.to_uppercase()].into_iter().chain(rest.next()));
            }
            _ => flags.push(name),
        }
    }

    if !vector.is_empty() {
        words.push(vector.len().to_string());
    }
    [words, vector, flags].concat()
}
