//! Fuzzes the nodes.conf parser.

use ochre_cluster::file::Saved;

/// Parses the input as nodes.conf.
pub fn check(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(saved) = Saved::parse(text, false) {
        assert_eq!(Saved::parse(&saved.text(false), false), Ok(saved));
    }
}
