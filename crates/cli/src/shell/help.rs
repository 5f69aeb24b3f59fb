//! `help`, `help COMMAND` and `help @GROUP`.

use std::collections::BTreeSet;

use crate::table::Table;
use crate::words::{self, Word, begins};
use crate::{hints, out};

const OVERVIEW: &str = "\
help COMMAND     The syntax and meaning of a command.
help @GROUP      The commands of a group.
Tab              Complete a command, option or key.
Ctrl-R           Search the history.
Ctrl-C           Cancel a command, or end a subscription.
quit, Ctrl-D     Leave.
3 COMMAND        Run a command three times.
COMMAND | less   Give the raw reply to a shell command.
:peek KEY        Show a key of any type.
connect HOST PORT

:set NAME turns a setting on, and :set noNAME off.
~/.ochreclirc may hold such lines.
  hints          Show the syntax while typing. On.
  keys           Complete keys with SCAN. On.
  confirm        Ask before FLUSHALL of many keys. On.
  pager          Stop after each screen. On.
  ascii          Show text as escapes. Off.
  json           Indent strings that hold JSON. Off.
  label TEXT     A red prompt, such as production.
";

pub(crate) fn is_request(command: &[Word]) -> bool {
    begins(command, "help") || begins(command, "?")
}

/// Prints help outside the interactive shell. redis-cli and valkey-cli use colours and CRLF there,
/// too.
pub(crate) fn print(table: &Table, topic: &[Word]) {
    out::styled(&text(table, topic, true).replace('\n', "\r\n"));
}

/// Whether a command of the group `module` belongs to a family such as `json` or `search`.
fn is_of_family(command: &str, family: &str) -> bool {
    let prefix = match family {
        "search" => "ft",
        "timeseries" => "ts",
        other => other,
    };
    command.split_once('.').is_some_and(|(own, _)| own == prefix)
}

pub(super) fn text(table: &Table, topic: &[Word], has_colors: bool) -> String {
    let topic = words::text(&topic.join(&b' ')).to_lowercase();
    if topic.is_empty() {
        let groups = BTreeSet::from_iter(
            table.commands.values().map(|command| format!("@{}", command.group)),
        );
        return format!("{OVERVIEW}\nGroups: {}\n", Vec::from_iter(groups).join(" "));
    }

    let paint = |code: u8, text: &str| {
        if has_colors { format!("\x1b[{code}m{text}\x1b[0m") } else { text.into() }
    };

    let mut help = String::new();
    for (name, command) in &table.commands {
        let is_in_group =
            topic.strip_prefix('@').is_some_and(|it| it == command.group || is_of_family(name, it));
        let is_named =
            name.strip_prefix(&topic).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
        if is_in_group || is_named {
            help += &format!(
                "\n  {} {}\n",
                paint(1, &name.to_uppercase()),
                paint(90, &hints::syntax(&command.arguments))
            );
            help += &format!("  {} {}\n", paint(33, "summary:"), command.summary);
            help += &format!("  {} {}\n", paint(33, "since:"), command.since);
            if !is_in_group {
                help += &format!("  {} {}\n", paint(33, "group:"), command.group);
            }
        }
    }
    help + "\n"
}
