//! The history: all lines in memory, and those without a secret in a file that only its owner reads.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use reedline::{
    FileBackedHistory, HistoryItem, HistoryItemId, HistorySessionId, Result, SearchQuery,
};

use super::{Shared, lines};
use crate::batch::repeats;
use crate::table::Table;
use crate::words::{begins, spans};
use crate::{variable, warn};

/// Number of entries that are kept.
const ENTRIES_MAX: usize = 5000;

/// Stands for a line end inside an entry.
const LINE_END: &str = "<\\n>";

pub(super) struct History {
    /// The editor's own history, without a file.
    memory: FileBackedHistory,
    /// The path of the history file; `None` after a failed write.
    path: Option<PathBuf>,
    shell: Shared,
}

/// Whether any command in `input` may contain a password. Its quotes may be unbalanced.
fn has_secret(table: &Table, input: &str) -> bool {
    lines(input).into_iter().map(str::as_bytes).any(|line| {
        let words = Vec::from_iter(
            spans(line).iter().map(|span| span.word(line, true).unwrap_or_default()),
        );
        let command = repeats(&words).map_or(&*words, |(_, command)| command);
        let is_ours = ["help", "connect", ":set", ":peek"].iter().any(|name| begins(command, name));
        // A URI may hold a password.
        if is_ours {
            line.contains(&b'@') && begins(command, "connect")
        } else {
            table.is_secret(command)
        }
    })
}

impl History {
    pub(super) fn load(shell: &Shared) -> History {
        let path = variable("HISTFILE")
            .map(PathBuf::from)
            .or_else(|| Some(std::env::home_dir()?.join(".ochrecli_history")));
        let saved =
            path.as_ref().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
        let entries = Vec::from_iter(saved.lines());
        let kept = &entries[entries.len().saturating_sub(ENTRIES_MAX)..];
        let mut memory = FileBackedHistory::new(ENTRIES_MAX).unwrap_or_default();
        for entry in kept {
            // The history in memory accepts everything.
            drop(reedline::History::save(
                &mut memory,
                HistoryItem::from_command_line(entry.replace(LINE_END, "\n")),
            ));
        }
        let mut history = History { memory, path, shell: shell.clone() };
        if entries.len() > 2 * ENTRIES_MAX {
            history.write(&kept.join("\n"), OpenOptions::new().write(true).truncate(true));
        }
        history
    }

    fn write(&mut self, text: &str, options: &mut OpenOptions) {
        let Some(path) = &self.path else { return };
        let file = options.create(true).mode(0o600).open(path);
        if let Err(error) = file.and_then(|mut file| file.write_all(format!("{text}\n").as_bytes()))
        {
            warn!("\r\nThe history is not saved: {}: {error}\r", path.display());
            self.path = None;
        }
    }
}

impl reedline::History for History {
    fn save(&mut self, item: HistoryItem) -> Result<HistoryItem> {
        let item = self.memory.save(item)?;
        // A repetition of the last entry gets no id.
        if item.id.is_some() && !has_secret(&self.shell.lock().table, &item.command_line) {
            self.write(&item.command_line.replace('\n', LINE_END), OpenOptions::new().append(true));
        }
        Ok(item)
    }

    fn load(&self, id: HistoryItemId) -> Result<HistoryItem> {
        self.memory.load(id)
    }

    fn count(&self, query: SearchQuery) -> Result<i64> {
        self.memory.count(query)
    }

    fn search(&self, query: SearchQuery) -> Result<Vec<HistoryItem>> {
        self.memory.search(query)
    }

    fn update(
        &mut self,
        id: HistoryItemId,
        updater: &dyn Fn(HistoryItem) -> HistoryItem,
    ) -> Result<()> {
        self.memory.update(id, updater)
    }

    fn clear(&mut self) -> Result<()> {
        self.memory.clear()
    }

    fn delete(&mut self, id: HistoryItemId) -> Result<()> {
        self.memory.delete(id)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn session(&self) -> Option<HistorySessionId> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_found_anywhere_in_the_input() {
        for input in ["ping\nauth x", "2 auth x", "\"AUTH\" \"x\"y", "auth \"x"] {
            assert!(has_secret(&crate::table::OCHRE, input), "{input}");
        }
        assert!(!has_secret(&crate::table::OCHRE, "help auth\nget a | less"));
    }
}
