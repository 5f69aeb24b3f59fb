//! One line of advice after an error reply.

use super::Shell;
use super::complete::keys_of;
use super::editor::typed;
use crate::connection::string;
use crate::hints;
use crate::words::{Word, text};

/// Fragments of error replies, each with advice for the user.
const ADVICE: &[(&str, &str)] = &[
    ("NOAUTH", "Log in with AUTH [user] password, or start the client with --askpass."),
    (
        "WRONGPASS",
        "Check the user and the password. ACL LOG shows failed logins to an administrator.",
    ),
    ("DENIED", "The server is in protected mode. Set a password on it, from its own machine."),
    ("MOVED", "Another node has this key. Start the client with -c to follow redirections."),
    ("ASK ", "The key's slot is moving. Start the client with -c to follow redirections."),
    ("CROSSSLOT", "The keys must share a slot. Give them the same hash tag, such as {user:7}."),
    ("CLUSTERDOWN", "Some slots have no primary. ochre-cli --cluster check HOST:PORT shows which."),
    ("TRYAGAIN", "The keys' slot is moving. Repeat the command in a moment."),
    ("READONLY", "This server is a replica. ROLE shows its primary."),
    ("MASTERDOWN", "This replica has lost its primary. INFO replication shows the link."),
    ("NOREPLICAS", "Too few replicas are in sync for min-replicas-to-write. See INFO replication."),
    ("LOADING", "The server is loading its data. INFO persistence shows the progress."),
    (
        "MISCONF",
        "A save has failed, so writes are refused. See INFO persistence and the server's log.",
    ),
    (
        "OOM",
        "The server has reached maxmemory. See INFO memory; ochre-cli --memkeys finds large keys.",
    ),
    (
        "BUSY ",
        "A script runs for too long. SCRIPT KILL or FUNCTION KILL ends it, unless it has written.",
    ),
    ("BUSYKEY", "The key exists. Add REPLACE to overwrite it."),
    ("NOSCRIPT", "The server does not have this script. Send it with EVAL or SCRIPT LOAD."),
    ("NOGROUP", "Create the group with XGROUP CREATE key group 0 MKSTREAM."),
    (
        "EXECABORT",
        "A command was refused when it was queued, so nothing has run. Begin again with MULTI.",
    ),
    (
        "ERR Can't execute",
        "RESP2 allows few commands while subscribed. Ctrl-C ends the subscriptions.",
    ),
    (
        "ERR max number of clients",
        "The server has reached maxclients. CLIENT LIST shows who is connected.",
    ),
    ("ERR DB index", "CONFIG GET databases shows how many there are."),
];

/// Types, and the commands that read them.
const READERS: [(&str, &str); 6] = [
    ("string", "GET"),
    ("hash", "HGET or HGETALL"),
    ("list", "LRANGE"),
    ("set", "SMEMBERS or SSCAN"),
    ("zset", "ZRANGE"),
    ("stream", "XRANGE"),
];

pub(super) fn advise(shell: &mut Shell, command: &[Word], error: &str) -> Option<String> {
    let found = shell.table.find(command);
    let name = found.map(|(_, count)| text(&command[..count].join(&b' ')).to_uppercase());
    if error.starts_with("WRONGTYPE") {
        describe_types(shell, command)
    } else if error.starts_with("NOPERM") {
        let rule = match keys_of(&shell.table, command).first() {
            _ if error.contains("' command") => {
                format!("+{}", name?.to_lowercase().replace(' ', "|"))
            }
            Some(key) if !error.contains("channel") => {
                format!("~{}", typed(key, shell.style.shows_text))
            }
            _ => "&CHANNEL".into(),
        };
        Some(format!("The user lacks an ACL rule such as {rule}. ACL WHOAMI shows the user."))
    } else if error.starts_with("ERR unknown command")
        || error.starts_with("ERR unknown subcommand")
    {
        let count = if error.contains("subcommand") { 2 } else { 1 };
        suggest_command(shell, command.get(..count)?)
    } else if ["ERR wrong number", "ERR syntax", "ERR value is not"]
        .iter()
        .any(|start| error.starts_with(start))
    {
        Some(format!("Usage: {} {}", name?, hints::syntax(&found?.0.arguments)))
    } else {
        ADVICE
            .iter()
            .find(|(start, _)| error.starts_with(start))
            .map(|(_, advice)| (*advice).to_owned())
    }
}

/// Names the types of a command's first keys, and the commands that read them.
fn describe_types(shell: &mut Shell, command: &[Word]) -> Option<String> {
    let mut sentences = Vec::new();
    for key in keys_of(&shell.table, command).into_iter().take(3) {
        let reply = shell.side.with(&shell.session, |side| side.ask(&[&b"TYPE"[..], key]));
        let Ok(reply) = reply else { continue };
        let kind = string(&reply);
        if let Some((_, readers)) = READERS.iter().find(|(name, _)| *name == kind) {
            let key = typed(key, shell.style.shows_text);
            sentences.push(format!("{key} is a {kind}; use {readers}."));
        }
    }
    if sentences.is_empty() { None } else { Some(sentences.join(" ")) }
}

/// Suggests the command that is nearest to an unknown name, within two edits.
fn suggest_command(shell: &Shell, name: &[Word]) -> Option<String> {
    let typed = text(&name.join(&b' ')).to_lowercase();
    if typed.len() >= 64 {
        return None;
    }
    let others = shell.table.commands.keys().filter(|name| **name != typed);
    let (edits, nearest) = others.map(|name| (distance(name, &typed), name)).min()?;
    (edits <= 2).then(|| format!("Did you mean {}?", nearest.to_uppercase()))
}

/// The Levenshtein distance.
fn distance(first: &str, second: &str) -> usize {
    let mut row = Vec::from_iter(0..=second.len());
    for (index, a) in first.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], index + 1);
        for (column, b) in second.bytes().enumerate() {
            let steps = (diagonal + usize::from(a != b)).min(row[column].min(row[column + 1]) + 1);
            diagonal = std::mem::replace(&mut row[column + 1], steps);
        }
    }
    row[second.len()]
}
