//! A JSON path on the first line, and a document after it. What the path selects must be valid JSON.

use ochre_json::path::Path;
use ochre_json::{Json, print};

/// Applies the path to the document, and reads the printed result again.
pub fn check(data: &[u8]) {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let path = Path::parse(parts.next().unwrap_or_default());
    let document = Json::parse(parts.next().unwrap_or_default());
    // Both parsers run before either result is checked, so every input exercises both.
    let Ok(path) = path else { return };
    let Ok(document) = document else { return };
    for node in path.select(document.root()).unwrap_or_default().into_iter().take(20) {
        let text = print::text(node);
        assert_eq!(Json::parse(&text).map(|again| print::text(again.root())), Ok(text));
    }
}
