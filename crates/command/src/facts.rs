//! Facts in a command's spec that only a few commands have: channels, databases and scripts.

use crate::args::is;

/// The arguments that name channels, for ACL rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channels {
    /// The command needs no right to a channel.
    None,
    /// The first argument is a channel.
    First,
    /// Every argument is a channel.
    All,
    /// Every argument is a pattern of channels.
    Patterns,
}

/// The databases that a command acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Databases {
    /// The selected database, if the command uses keys.
    Selected,
    /// Every database.
    All,
    /// The databases whose numbers are the arguments, as in SELECT and SWAPDB.
    Arguments,
    /// The selected database, and the one whose number is the argument at this index.
    AlsoAt(usize),
    /// The selected database, and the one after the option DB. Options begin at this index.
    AlsoOption(usize),
}

impl Databases {
    /// The indices of the arguments that are numbers of databases.
    pub fn positions(self, args: &[&[u8]]) -> impl Iterator<Item = usize> {
        (1..args.len()).filter(move |&at| match self {
            Self::Selected | Self::All => false,
            Self::Arguments => true,
            Self::AlsoAt(index) => at == index,
            Self::AlsoOption(first) => at > first && is(args[at - 1], "db"),
        })
    }

    /// Whether the command may write its key into another database than the selected one.
    pub fn may_cross(self) -> bool {
        matches!(self, Self::AlsoAt(_) | Self::AlsoOption(_))
    }
}

/// The meaning of the first argument of a command that runs a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptArgument {
    /// The script's source code.
    Source,
    /// The SHA-1 of a loaded script.
    Sha,
    /// The name of a function.
    Function,
}

/// The placeholder for a secret argument in logs and in MONITOR.
pub const REDACTED: &[u8] = b"(redacted)";

/// The arguments that follow a keyword, for [`redact_options`].
#[derive(Debug, Clone, Copy)]
pub enum Follows {
    /// This number of secret arguments follows.
    Secrets(usize),
    /// This number of values follows. They are not keywords, whatever they spell.
    Values(usize),
}

/// Redacts the secrets among the options that begin at argument `from`.
pub fn redact_options(args: &mut [&[u8]], from: usize, keywords: &[(&str, Follows)]) {
    let mut at = from;
    while let Some(arg) = args.get(at) {
        let follows = keywords.iter().find(|(word, _)| is(arg, word)).map(|(_, follows)| *follows);
        at += 1;
        match follows {
            Some(Follows::Secrets(count)) => {
                for secret in args[at..].iter_mut().take(count) {
                    *secret = REDACTED;
                }
                at += count;
            }
            Some(Follows::Values(count)) => at = at.saturating_add(count),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_that_name_a_database_are_found() {
        let find = |databases: Databases, line: &str| {
            let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
            Vec::from_iter(databases.positions(&args))
        };
        assert_eq!(find(Databases::Arguments, "swapdb 1 2"), [1, 2]);
        assert_eq!(find(Databases::AlsoAt(2), "move k 1"), [2]);
        assert_eq!(find(Databases::AlsoOption(3), "copy db db replace DB 1"), [5]);
        assert_eq!(find(Databases::AlsoOption(3), "copy a b db"), []);
    }
}
