//! Finds each fsync in the server's sources, for the step that proves that each one is needed.

use anyhow::Result;

use crate::{root, tidy};

/// The directories whose code stores data.
const DIRS: [&str; 3] = ["crates/disk/src", "crates/server/src", "crates/backup/src"];

/// The place of each call of `File::sync` and `sync_directory`, as `FILE:LINE`.
pub(crate) fn calls() -> Result<Vec<String>> {
    let mut found = Vec::new();
    for dir in DIRS {
        for path in tidy::sources(&root().join(dir))? {
            let name = path.strip_prefix(root())?.display().to_string();
            if name.contains("/test") {
                continue;
            }
            let text = std::fs::read_to_string(&path)?;
            let code = text.lines().take_while(|line| *line != "mod tests {");
            for (index, _) in code.enumerate().filter(|(_, line)| is_call(line)) {
                found.push(format!("{name}:{}", index + 1));
            }
        }
    }
    found.sort();
    Ok(found)
}

/// The door passes its caller's place on to the trait `Disk`, so that call does not count.
fn is_call(line: &str) -> bool {
    let syncs_directory = line.contains("sync_directory(") && !line.contains("Disk::");
    (syncs_directory || line.contains(".sync()")) && !line.contains("fn ")
}
