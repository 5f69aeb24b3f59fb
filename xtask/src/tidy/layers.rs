//! Checks the layers within the engine and the server, and that only handlers know commands by name.

/// The top-level modules of a crate, from the lowest layer up. A module may import those of its
/// own layer and of lower ones.
const LAYERS: &[(&str, &[&[&str]])] = &[
    (
        "crates/engine/src/",
        &[
            &["state", "version"],
            &["engine", "host", "worker", "session", "context", "docs"],
            &["actions"],
            &["request", "maintenance", "cluster"],
            &["report"],
            &["commands"],
            &["testing"],
        ],
    ),
    (
        "crates/server/src/",
        &[
            &["process", "jemalloc", "testing"],
            &["sockets"],
            &["web"],
            &["persist"],
            &["link"],
            &["cluster"],
            &["sentinel"],
            &["sentinel_port"],
            &["check"],
            &["event_loop"],
            &["start"],
        ],
    ),
];

/// The one upward import: a command is dispatched to its handler.
const DISPATCH: (&str, &str) = ("crates/engine/src/request/handler.rs", "commands");

/// Directories whose code takes its facts about a command from the row.
const USE_ROWS: &[&str] =
    &["crates/acl/", "crates/command/", "crates/engine/", "crates/server/src/persist/"];
/// A handler that serves several commands may tell them apart by name.
const HANDLERS: &str = "crates/engine/src/commands/";

/// Names each fault of a file that is not a test. `code` is its text without the tests.
pub(super) fn complaints(name: &str, code: &str) -> Vec<String> {
    let lines = Vec::from_iter(code.lines().map(str::trim).filter(|line| !line.starts_with("//")));
    let mut found = upward_imports(name, &lines.join(" "));
    if USE_ROWS.iter().any(|dir| name.starts_with(dir)) && !name.starts_with(HANDLERS) {
        let comparisons = lines.iter().filter(|line| compares_name(line));
        found.extend(comparisons.map(|line| format!("{name}: put this into the row: {line}")));
    }
    found
}

fn upward_imports(name: &str, code: &str) -> Vec<String> {
    let find = |(dir, layers): &(&str, _)| Some((name.strip_prefix(dir)?, *layers));
    let Some((path, layers)) = LAYERS.iter().find_map(find) else { return Vec::new() };
    let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let Some(own) = layer_of(first_word(path)) else {
        let is_root = matches!(path, "lib.rs" | "main.rs");
        return Vec::from_iter((!is_root).then(|| format!("{name}: is in no layer")));
    };
    let depth = path.matches('/').count() + usize::from(!path.ends_with("/mod.rs"));
    let code = code.replace(&"super::".repeat(depth), "crate::");
    let imported = code.split("crate::").skip(1).flat_map(heads);
    imported
        .filter(|module| layer_of(module) > Some(own) && (name, *module) != DISPATCH)
        .map(|module| format!("{name}: imports {module}, which is in a higher layer"))
        .collect()
}

/// The first segment of a path, or of each path in a list such as `{a, b::c}`.
fn heads(text: &str) -> Vec<&str> {
    match text.strip_prefix('{').and_then(|list| list.split(';').next()) {
        Some(list) => list.split(',').map(|path| first_word(path.trim_start())).collect(),
        None => vec![first_word(text)],
    }
}

fn first_word(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

fn compares_name(line: &str) -> bool {
    const TESTS: [&str; 7] =
        [" == \"", " != \"", ", \"", ".as_str(), \"", " {", ".starts_with(", ".ends_with("];
    ["spec.name", "full_name"].iter().any(|field| {
        line.split(field).skip(1).any(|rest| TESTS.iter().any(|test| rest.starts_with(test)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(file: &str, code: &str) -> bool {
        !complaints(&format!("crates/{file}"), code).is_empty()
    }

    #[test]
    fn a_lower_layer_may_not_import_a_higher_one() {
        assert!(is_refused("engine/src/state/a.rs", "use crate::engine::Engine;"));
        assert!(is_refused("engine/src/context.rs", "crate::actions::slowlog::consider();"));
        assert!(is_refused("engine/src/actions/a.rs", "use super::super::request::run;"));
        assert!(is_refused("engine/src/request/run.rs", "use crate::commands::table;"));
        assert!(is_refused("server/src/link/mod.rs", "use crate::{persist,\n start::host};"));
        assert!(is_refused("engine/src/report/a.rs", "use crate::commands::memory;"));
        assert!(is_refused("server/src/new.rs", ""));
        assert!(!is_refused("engine/src/request/handler.rs", "use crate::commands::table;"));
        assert!(!is_refused("server/src/link/a.rs", "use crate::persist::aof; use super::start;"));
        assert!(!is_refused("server/src/link/a.rs", "// See crate::start."));
    }

    #[test]
    fn only_handlers_compare_the_names_of_commands() {
        for code in ["row.spec.name == \"exec\"", "matches!(row.full_name.as_str(), \"a\" | \"b\")"]
        {
            assert!(is_refused("engine/src/request/run.rs", code));
            assert!(!is_refused("engine/src/commands/cluster.rs", code));
        }
        assert!(!is_refused("engine/src/request/run.rs", "wrong_arity(&row.full_name)"));
    }
}
