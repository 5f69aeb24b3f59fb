//! `--group`: shows, founds, creates and ends a group that elects by itself (`group-peers`).
//!
//! The server of `-h` and `-p` only supplies the list. The tool then connects to each node by its name in
//! that list, with the same login, so those names must also work where the tool runs.
//!
//! Failure: `create` and `leave` read the state before each step, so a second run finishes an interrupted one.

mod create;
mod found;
mod leave;
mod node;

use anyhow::{Result, bail, ensure};

use crate::options::Options;
use crate::print::{Format, Style};
use crate::words::{Word, text};
use crate::{Reported, out, say};
use node::{Node, PROMPTLY, State};

const USAGE: &str =
    "Use --group info, call COMMAND ..., found NODE, create NODE ... or leave. See --help.";

pub(crate) fn run(options: &Options) -> Result<()> {
    let words = Vec::from_iter(options.command.iter().map(|word| text(word)));
    let words = Vec::from_iter(words.iter().map(String::as_str));

    match *words {
        ["info"] => info(options),
        ["call", _, ..] => call(options, &options.command[1..]),
        ["found", founder] => found::run(options, founder),
        ["create", ref names @ ..] if !names.is_empty() => create::run(options, names),
        ["leave"] => leave::run(options),
        _ => bail!(USAGE),
    }
}

/// The names in a node's `group-peers`.
fn list_of(node: &mut Node) -> Result<Vec<String>> {
    let names = node.state()?.addresses("group_node");
    ensure!(!names.is_empty(), "{node} has no group-peers. Use --group create to set them.");
    Ok(names)
}

/// Prints each node's own view. Fails if any needs attention.
fn info(options: &Options) -> Result<()> {
    let mut problems = Vec::new();
    let names = list_of(&mut Node::entry(options)?)?;

    say!("{}  follows", State::heading());
    for name in names {
        match Node::connect(options, &name).and_then(|mut node| settled_state(&mut node)) {
            Ok(state) => {
                let leader = state.text("group_leader");
                let is_follower = !leader.is_empty() && !state.leads();
                say!("{}  {}", state.line(&name), if is_follower { leader } else { "-" });
                problems.extend(problems_of(&state).iter().map(|it| format!("{name}: {it}")));
            }
            Err(error) => {
                say!("{name:<28} silent");
                problems.push(format!("{name}: {error:#}"));
            }
        }
    }

    if problems.is_empty() {
        return Ok(());
    }
    say!("\n{}", problems.join("\n"));
    Err(Reported.into())
}

/// A node's state. A difference between the nodes counts only if it outlasts their next probes, because a
/// change that has just reached all of them still shows.
fn settled_state(node: &mut Node) -> Result<State> {
    let state = node.state()?;
    if ["group_other_users", "group_other_directives"].iter().all(|it| state.text(it).is_empty()) {
        return Ok(state);
    }

    std::thread::sleep(std::time::Duration::from_millis(700));
    node.state()
}

fn problems_of(state: &State) -> Vec<String> {
    if !state.has_list() {
        return vec!["It has no group-peers.".to_owned()];
    }

    let fields = [
        ("group_problem", ""),
        ("primary_port_wait_reason", "primary-port: "),
        ("sync_missing", "Missing members: "),
        ("group_other_users", "Other users are on "),
        ("group_other_directives", "Other directives are on "),
    ];
    let present = fields.iter().filter(|(field, _)| !state.text(field).is_empty());
    present.map(|(field, words)| format!("{words}{}", state.text(field))).collect()
}

/// Runs a command on each node that answers. Fails unless all have accepted it.
fn call(options: &Options, command: &[Word]) -> Result<()> {
    let names = list_of(&mut Node::entry(options)?)?;
    let mut failures = 0;

    for name in &names {
        let reply = Node::connect(options, name).and_then(|mut node| {
            node.connection.read_timeout = None;
            node.connection.call(command)
        });
        failures += usize::from(!reply.as_ref().is_ok_and(|reply| reply.error().is_none()));

        let mut line = format!("{name}: ").into_bytes();
        match reply {
            Ok(reply) => Style::new(Format::Raw).raw(&reply, &mut line),
            Err(error) => line.extend(format!("{error:#}").bytes()),
        }
        out::write(&[line.trim_ascii_end(), b"\n"].concat());
    }

    ensure!(failures == 0, "The command has failed on {failures} of {} nodes.", names.len());
    Ok(())
}

/// `--hand-over` on the leader of such a group: has it promote a follower, and waits until that serves.
pub(crate) fn hand_over(options: &Options) -> Result<()> {
    let mut node = Node::entry(options)?;
    // Writes wait during the hand-over, so it must end even if no follower catches up.
    node.connection.ask_line("FAILOVER TIMEOUT 5000")?;

    let state = node.await_state("ended the hand-over", PROMPTLY, |it| {
        it.text("master_failover_state") == "no-failover" && !it.text("group_leader").is_empty()
    })?;
    ensure!(!state.leads(), "No follower has taken over. The log of {node} has the reason.");
    say!("The new primary is {}.", state.text("group_leader"));
    Ok(())
}
