//! The console's files, which are compiled into the server. No build step touches them.

use crate::http::{Request, Response};

macro_rules! files {
    ($($name:literal),+ $(,)?) => { &[$(($name, include_bytes!(concat!("../assets/", $name)))),+] };
}

const FILES: &[(&str, &[u8])] = files![
    "index.html",
    "icon.svg",
    "console.css",
    "sans.woff2",
    "mono.woff2",
    "main.js",
    "api.js",
    "dom.js",
    "words.js",
    "state.js",
    "timeline.js",
    "overview.js",
    "sizing.js",
    "keys.js",
    "scan.js",
    "seen.js",
    "tree.js",
    "sweep.js",
    "value.js",
    "json.js",
    "series.js",
    "decode.js",
    "reader.js",
    "java.js",
    "indexes.js",
    "store.js",
    "latency.js",
    "nodes.js",
    "recovery.js",
    "streams.js",
    "settings.js",
    "access.js",
    "prompt.js"
];

const TYPES: &[(&str, &str)] = &[
    (".html", "text/html; charset=utf-8"),
    (".css", "text/css; charset=utf-8"),
    (".js", "text/javascript; charset=utf-8"),
    (".svg", "image/svg+xml"),
    (".woff2", "font/woff2"),
];

/// Answers a request for a file.
pub fn serve(request: &Request<'_>) -> Response {
    let name =
        if request.path == "/" { "index.html" } else { request.path.trim_start_matches('/') };
    let file = FILES.iter().find(|(known, _)| *known == name);
    let kind = TYPES.iter().find(|(ending, _)| name.ends_with(ending));
    let response = match file.zip(kind) {
        _ if !matches!(request.method, "GET" | "HEAD") => {
            Response::text(405, "Only GET is allowed.")
        }
        Some(((_, bytes), (_, kind))) => Response::new(200, kind, *bytes),
        None => Response::text(404, "There is no such file."),
    };
    response.for_method(request.method)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(name: &str) -> &'static str {
        std::str::from_utf8(FILES.iter().find(|(known, _)| *known == name).unwrap().1).unwrap()
    }

    #[test]
    fn the_page_is_below_320_kb() {
        assert!(FILES.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() < 320 << 10);
    }

    /// The page's texts are the literals of `t('...')`. The server's are those of `phrase!("...")`.
    #[test]
    fn every_text_has_a_translation_and_none_is_unused() {
        const SERVER: [&str; 12] = [
            include_str!("../../observe/src/findings/clients.rs"),
            include_str!("../../observe/src/findings/cluster.rs"),
            include_str!("../../observe/src/findings/data.rs"),
            include_str!("../../observe/src/findings/disk.rs"),
            include_str!("../../observe/src/findings/group.rs"),
            include_str!("../../observe/src/findings/load.rs"),
            include_str!("../../observe/src/findings/memory.rs"),
            include_str!("../../observe/src/findings/replication.rs"),
            include_str!("../../observe/src/findings/symptoms.rs"),
            include_str!("../../observe/src/deletions.rs"),
            include_str!("../../engine/src/maintenance/recording.rs"),
            include_str!("../../server/src/persist/aof/undo.rs"),
        ];
        let literals = |source: &'static str, call: &'static str, quote: char| {
            let calls = source
                .match_indices(call)
                .filter(move |(at, _)| !source[..*at].ends_with(char::is_alphanumeric));
            calls.filter_map(move |(at, _)| {
                source[at + call.len()..].trim_start().strip_prefix(quote)?.split(quote).next()
            })
        };
        let scripts = FILES.iter().filter(|(name, _)| name.ends_with(".js") && *name != "words.js");
        let mut used = std::collections::BTreeSet::new();
        used.extend(scripts.flat_map(|(name, _)| literals(text(name), "t(", '\'')));
        used.extend(SERVER.iter().flat_map(|source| literals(source, "phrase!(", '"')));
        let known = text("words.js")
            .lines()
            .filter_map(|line| line.strip_prefix("  '")?.split('\'').next());
        let known = std::collections::BTreeSet::from_iter(known);
        assert!(used.len() > 200);
        assert_eq!(Vec::from_iter(used.difference(&known)), [&""; 0], "these lack a translation");
        assert_eq!(Vec::from_iter(known.difference(&used)), [&""; 0], "these are not used");
    }
}
