//! The one command table at run time: every row of every crate, found by name.
//!
//! Names are folded to lower case in two 64-bit words and looked up by open addressing; the few
//! names longer than sixteen bytes are kept in a list. A container's subcommands follow it and are
//! found by the second argument.
//!
//! **Renamed commands** (`rename-command`): a row keeps its original name for ACL rules,
//! statistics, MONITOR, logging, blocked commands, files and the primary's stream. Only clients and
//! scripts see the renames ([`Registry::resolve_called`]). The name that they send is replaced by
//! the original at once, so the replication log is independent of renames. Without renames this
//! costs one branch.

use std::collections::BTreeMap;

use ochre_command::spec::{Begin, CommandSpec, Find, Flags, KeyFlags, Special};

/// A command's index in the command table and in the statistics.
pub type RowId = u16;

/// The way a command is executed.
#[derive(Clone, Copy)]
pub enum Run {
    /// The handler runs under the locks of the command's keys.
    Data,
    /// The handler is in the engine, and takes its own locks.
    Server,
}

/// An entry of the command table.
pub struct Row {
    /// The command spec.
    pub spec: CommandSpec,
    /// The way the command is executed.
    pub run: Run,
    /// The command's index in the command table.
    pub id: RowId,
    /// The full command name, such as `get` or `config|set`.
    pub full_name: String,
    /// The command table indices of the subcommands.
    pub subcommands: Vec<RowId>,
    /// The command table index of the container command, for a subcommand.
    pub parent: Option<RowId>,
    /// The command under which calls are counted. Redis and Valkey count all DEBUG subcommands as
    /// one.
    pub counts_as: RowId,
    /// The first argument is the only key, so the lock set is one shard.
    pub one_key: bool,
    /// `rename-command` has changed the name that clients use.
    pub is_renamed: bool,
    /// A data command that has no subcommands and is not protected. With the right arity, it skips
    /// the gate's syntax checks.
    pub is_plain: bool,
    /// The replicas of Redis and Valkey that are known to lack the command.
    pub lacked_by: super::vocabulary::Versions,
}

impl std::fmt::Debug for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Row").field(&self.full_name).finish()
    }
}

/// An invalid `rename-command` directive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenameError {
    /// No command has the old name.
    NoSuchCommand,
    /// Another command has the new name.
    NameInUse,
}

impl std::fmt::Display for RenameError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NoSuchCommand => "No such command in rename-command",
            Self::NameInUse => "Target command name already exists",
        })
    }
}

impl std::error::Error for RenameError {}

/// The command table.
#[derive(Debug)]
pub struct Registry {
    /// This is the smaller table of a sentinel.
    pub is_of_sentinel: bool,
    rows: Vec<Row>,
    slots: Vec<(u64, u64, RowId)>,
    long: Vec<RowId>,
    /// Renames by lower-case name; `None` for a name that was removed.
    renamed: BTreeMap<Vec<u8>, Option<RowId>>,
}

const FREE: RowId = RowId::MAX;
/// Maximum length of a name that fits into two 64-bit words.
const SHORT_MAX: usize = 16;

#[inline]
fn fold(name: &[u8]) -> (u64, u64) {
    let mut bytes = [0u8; SHORT_MAX];
    bytes[..name.len()].copy_from_slice(name);
    let words = u128::from_le_bytes(bytes);
    // Sets the case bit of every byte from A to Z. Command names hold letters, digits, '-', '|', '.'
    // and '_': those have the bit set or are not changed by it in a way that makes two names equal.
    let lower = words | (upper_mask(words) >> 2);
    (lower as u64, (lower >> 64) as u64)
}

/// 0x80 in every byte that is an upper-case letter.
#[inline]
fn upper_mask(words: u128) -> u128 {
    const ONES: u128 = 0x0101_0101_0101_0101_0101_0101_0101_0101;
    // Adding to seven bits never carries into the next byte. Bit 7 of each sum then says
    // whether the byte is above `Z`, or at least `A`.
    let heptets = words & (ONES * 0x7F);
    let above_z = heptets + ONES * (0x7F - b'Z' as u128);
    let from_a = heptets + ONES * (0x80 - b'A' as u128);
    !words & (from_a ^ above_z) & (ONES * 0x80)
}

#[inline]
fn mix(words: (u64, u64)) -> usize {
    ((words.0 ^ words.1.rotate_left(31)).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40) as usize
}

impl Registry {
    /// Builds the table from the data commands and the server commands with their subcommands. The
    /// server commands get the last ids, in order.
    pub fn new(data: &[&[CommandSpec]], server: &[(CommandSpec, Vec<CommandSpec>)]) -> Self {
        let mut table = Self {
            is_of_sentinel: false,
            rows: Vec::new(),
            slots: Vec::new(),
            long: Vec::new(),
            renamed: BTreeMap::new(),
        };
        for spec in data.iter().copied().flatten() {
            table.add(*spec, Run::Data, None);
            let parent = table.last();
            for sub in spec.subcommands {
                table.add_sub(*sub, Run::Data, parent);
            }
        }
        for (spec, subcommands) in server {
            table.add(*spec, Run::Server, None);
            let parent = table.last();
            for sub in subcommands {
                table.add_sub(*sub, Run::Server, parent);
            }
        }
        table.index();
        table
    }

    fn last(&self) -> RowId {
        (self.rows.len() - 1) as RowId
    }

    fn add(&mut self, spec: CommandSpec, run: Run, parent: Option<RowId>) {
        let full_name = match parent {
            Some(parent) => format!("{}|{}", self.rows[usize::from(parent)].spec.name, spec.name),
            None => spec.name.to_owned(),
        };
        let id = self.rows.len() as RowId;
        let one_key = match spec.keys {
            [key] => {
                key.begin == Begin::Index(1)
                    && matches!(key.find, Find::Range { last: 0, .. })
                    && !key.flags.contains(KeyFlags::NOT_KEY)
                    && !spec.flags.contains(Flags::ALL_KEYS)
                    && matches!(run, Run::Data)
            }
            _ => false,
        };

        let counts_as = match parent {
            Some(parent) if self.row(parent).spec.special == Special::Debug => parent,
            _ => id,
        };
        let subcommands = Vec::new();
        let is_renamed = false;
        let is_plain = matches!(run, Run::Data)
            && spec.subcommands.is_empty()
            && !spec.flags.contains(Flags::PROTECTED);

        self.rows.push(Row {
            lacked_by: super::vocabulary::Versions::lacking(&spec),
            spec,
            run,
            id,
            full_name,
            subcommands,
            parent,
            counts_as,
            one_key,
            is_renamed,
            is_plain,
        });
    }

    fn add_sub(&mut self, spec: CommandSpec, run: Run, parent: RowId) {
        self.add(spec, run, Some(parent));
        let id = self.last();
        self.rows[usize::from(parent)].subcommands.push(id);
    }

    fn index(&mut self) {
        let tops: Vec<RowId> =
            self.rows.iter().filter(|row| row.parent.is_none()).map(|row| row.id).collect();
        // At most a quarter of the slots is used, so every probe soon meets a free one.
        self.slots = vec![(0, 0, FREE); (tops.len() * 4).next_power_of_two()];
        for id in tops {
            let name = self.rows[usize::from(id)].spec.name.as_bytes();
            if name.len() > SHORT_MAX {
                self.long.push(id);
                continue;
            }
            let words = fold(name);
            let mut at = mix(words) & (self.slots.len() - 1);
            while self.slots[at].2 != FREE {
                at = (at + 1) & (self.slots.len() - 1);
            }
            self.slots[at] = (words.0, words.1, id);
        }
    }

    /// Looks up a top-level command by name, ignoring case.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<&Row> {
        if name.len() > SHORT_MAX {
            return self.long.iter().map(|&id| self.row(id)).find(|row| is_named(row, name));
        }
        let words = fold(name);
        let mut at = mix(words) & (self.slots.len() - 1);
        loop {
            let (low, high, id) = self.slots[at];
            if id == FREE {
                return None;
            }
            if (low, high) == words {
                // Names are padded with zero bytes, so `GET\0` folds like `GET`.
                return Some(self.row(id)).filter(|row| row.spec.name.len() == name.len());
            }
            at = (at + 1) & (self.slots.len() - 1);
        }
    }

    /// Finds the command table entry for `args`. For a container command, returns the subcommand's
    /// entry if the subcommand is known.
    #[inline]
    pub fn resolve(&self, args: &[&[u8]]) -> Option<&Row> {
        let row = self.find(args.first()?)?;
        if row.subcommands.is_empty() || args.len() < 2 {
            return Some(row);
        }
        Some(self.subcommand(row, args[1]).unwrap_or(row))
    }

    /// Renames a command, or disables it if `new` is empty.
    pub fn rename(&mut self, old: &[u8], new: &[u8]) -> Result<(), RenameError> {
        let row = self.find_called(old).ok_or(RenameError::NoSuchCommand)?.id;
        let old = old.to_ascii_lowercase();
        let new = new.to_ascii_lowercase();
        if !new.is_empty() && new != old && self.find_called(&new).is_some() {
            return Err(RenameError::NameInUse);
        }
        self.rows[usize::from(row)].is_renamed = true;
        for at in self.rows[usize::from(row)].subcommands.clone() {
            self.rows[usize::from(at)].is_renamed = true;
        }
        self.renamed.insert(old, None);
        if !new.is_empty() {
            self.renamed.insert(new, Some(row));
        }
        Ok(())
    }

    /// Looks up a command by the name that clients use, honoring renames.
    pub fn find_called(&self, name: &[u8]) -> Option<&Row> {
        if self.renamed.is_empty() {
            return self.find(name);
        }
        match self.renamed.get(&name.to_ascii_lowercase()) {
            Some(row) => row.map(|id| self.row(id)),
            None => self.find(name),
        }
    }

    /// Like [`Registry::resolve`], but honors renames. Used for clients and scripts.
    #[inline]
    pub fn resolve_called(&self, args: &[&[u8]]) -> Option<&Row> {
        if self.renamed.is_empty() {
            return self.resolve(args);
        }
        let row = self.find_called(args.first()?)?;
        let sub = args.get(1).and_then(|word| self.subcommand(row, word));
        Some(sub.unwrap_or(row))
    }

    /// Looks up a full name such as `config|get`, honoring renames.
    pub fn by_called_name(&self, name: &[u8]) -> Option<&Row> {
        match name.iter().position(|&b| b == b'|') {
            None => self.find_called(name),
            Some(at) => self.subcommand(self.find_called(&name[..at])?, &name[at + 1..]),
        }
    }

    /// Returns the original top-level name of a command, ignoring renames.
    pub fn first_word(&self, row: &Row) -> &'static str {
        row.parent.map_or(row, |id| self.row(id)).spec.name
    }

    /// The name by which clients call a top-level command; `None` if it is disabled.
    pub fn called_name(&self, name: &'static str) -> Option<&[u8]> {
        let id = self.find(name.as_bytes())?.id;
        let mut names = [name.as_bytes()].into_iter().chain(self.renamed.keys().map(Vec::as_slice));
        names.find(|name| self.find_called(name).is_some_and(|row| row.id == id))
    }

    /// Whether a client can call the command by any name.
    pub fn is_callable(&self, row: &Row) -> bool {
        let top = row.parent.map_or(row, |id| self.row(id));
        let own = self.find_called(top.spec.name.as_bytes()).is_some_and(|row| row.id == top.id);
        own || self.renamed.values().any(|id| *id == Some(top.id))
    }

    /// Looks up a subcommand of the container `row`.
    pub fn subcommand(&self, row: &Row, word: &[u8]) -> Option<&Row> {
        row.subcommands.iter().map(|&id| self.row(id)).find(|sub| is_named(sub, word))
    }

    /// Returns the command table entry with this ID.
    #[inline]
    pub fn row(&self, id: RowId) -> &Row {
        &self.rows[usize::from(id)]
    }

    /// All command table entries, subcommands included.
    pub fn rows(&self) -> &[Row] {
        &self.rows
    }

    /// The row of a full name such as `config|get`.
    pub fn by_full_name(&self, name: &[u8]) -> Option<&Row> {
        match name.iter().position(|&b| b == b'|') {
            None => self.find(name),
            Some(at) => self.subcommand(self.find(&name[..at])?, &name[at + 1..]),
        }
    }
}

fn is_named(row: &Row, name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(row.spec.name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_folding_changes_only_letters() {
        for byte in 0..=255u8 {
            let folded = fold(&[byte]).0 as u8;
            assert_eq!(folded, byte.to_ascii_lowercase(), "{byte}");
        }
        assert_eq!(fold(b"GETRANGE"), fold(b"getrange"));
    }
}
