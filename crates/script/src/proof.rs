//! Static analysis that proves a script or function touches only its declared keys. Such code locks
//! only these keys and runs concurrently.
//!
//! The analysis is conservative: any unrecognized construct fails the proof. `parser` collects the
//! commands in the text and the uses of each variable. This module then checks that every argument
//! in a key position is an element of the key list, or a local that is bound to one and never
//! assigned. The key list is KEYS in a script and the callback's first parameter in a library. It
//! must not be written to or passed on.
//!
//! A script keeps nothing between runs, so its closures may use its keys. A library keeps its
//! locals, so a closure or coroutine may outlive the call whose keys it captured. In a library, a
//! command with keys must therefore stand directly in a callback that only FCALL can call.
//!
//! The proof relies on the sandbox: globals and built-in libraries are read-only, and each run gets
//! a new key list without a metatable. A missing element is nil, which `redis.call` refuses.
//!
//! Costs: O(text), once for each script or library.

mod expression;
mod parser;

use std::collections::BTreeSet;

use ochre_command::spec::{Begin, CommandSpec, Find, Flags, KeyFlags, KeySpec};

use self::parser::{Command, Facts, FunctionId, Value, VariableId};
use crate::vm::Entry;

/// Finds the spec of a command by its name and its first argument.
pub type Lookup<'l, 's> = &'l dyn Fn(&[u8], Option<&[u8]>) -> Option<&'s CommandSpec>;

/// Whether a script's code stays within KEYS. `lookup` finds the spec of a command, given its name
/// and first argument when that is a literal.
pub fn is_confined(code: &[u8], lookup: Lookup<'_, '_>) -> bool {
    let Some(facts) = parser::parse(code, Entry::Script) else { return false };
    let is_list = |list| facts.unshared(list) == Some(Value::Keys);
    !has_unknown_companions(&facts, lookup)
        && facts.commands.iter().all(|command| stays_within(&facts, command, lookup, &is_list))
}

/// The names of a library's functions that stay within the keys declared by FCALL. `code` is the
/// text after the shebang. Names are spelled as registered.
pub fn confined_functions(code: &[u8], lookup: Lookup<'_, '_>) -> BTreeSet<String> {
    let facts = parser::parse(code, Entry::Function);
    let Some(facts) = facts.filter(|facts| !has_unknown_companions(facts, lookup)) else {
        return BTreeSet::new();
    };
    let callbacks: BTreeSet<_> =
        facts.registered.iter().filter_map(|&(_, callback)| private(&facts, callback)).collect();

    let mut unconfined = BTreeSet::new();
    for command in &facts.commands {
        let is_private = callbacks.contains(&command.function);
        let own_list = Some(Value::FirstParameter(command.function));
        let is_list = |list| is_private && facts.unshared(list) == own_list;
        if !stays_within(&facts, command, lookup, &is_list) {
            if !is_private {
                // Any function of the library may reach this command.
                return BTreeSet::new();
            }
            unconfined.insert(command.function);
        }
    }

    // Conditional code may register one name in several places, and FCALL ignores case.
    let refused: BTreeSet<_> = facts
        .registered
        .iter()
        .filter(|(_, callback)| {
            private(&facts, *callback).is_some_and(|function| unconfined.contains(&function))
        })
        .map(|(name, _)| name.to_ascii_lowercase())
        .collect();
    let names = facts.registered.iter().map(|(name, _)| name);
    names
        .filter(|name| !refused.contains(&name.to_ascii_lowercase()))
        .map(|name| String::from_utf8_lossy(name).into_owned())
        .collect()
}

/// The function behind a registered callback; `None` if the library could also call it in another
/// way.
fn private(facts: &Facts<'_>, callback: Value<'_>) -> Option<FunctionId> {
    let value = match callback {
        Value::Variable(variable) => facts.unshared(variable)?,
        other => other,
    };
    match value {
        Value::Function(function) => Some(function),
        _ => None,
    }
}

/// The spec of a command whose name is a literal.
fn spec_of<'s>(command: &Command<'_>, lookup: Lookup<'_, 's>) -> Option<&'s CommandSpec> {
    let literal = |index: usize| match command.arguments.get(index) {
        Some(&Value::Text(text)) => Some(text),
        _ => None,
    };
    lookup(literal(0)?, literal(1))
}

fn has_unknown_companions(facts: &Facts<'_>, lookup: Lookup<'_, '_>) -> bool {
    let specs = facts.commands.iter().filter_map(|command| spec_of(command, lookup));
    Flags::from_iter(specs.map(|spec| spec.flags)).contains(Flags::UNKNOWN_COMPANIONS)
}

/// Whether all keys of a command come from a variable that `is_list` accepts.
fn stays_within(
    facts: &Facts<'_>,
    command: &Command<'_>,
    lookup: Lookup<'_, '_>,
    is_list: &dyn Fn(VariableId) -> bool,
) -> bool {
    let Some(spec) = spec_of(command, lookup) else { return false };
    let loose = Flags::BEYOND_KEYS.union(Flags::MOVABLEKEYS);
    if spec.flags.intersects(loose) || !spec.subcommands.is_empty() {
        return false;
    }
    let is_key = |argument: &Value<'_>| match *argument {
        Value::Element(list) | Value::Elements(list) => is_list(list),
        Value::Variable(alias) => {
            matches!(facts.variables[alias].value, Value::Element(list) if is_list(list))
        }
        _ => false,
    };
    spec.keys.iter().all(|keys| keys_are_declared(keys, &command.arguments, &is_key))
}

/// Whether `is_key` accepts every argument that a key spec may select. Positions are exact, because
/// only the last argument can expand to several values.
fn keys_are_declared(
    keys: &KeySpec,
    arguments: &[Value<'_>],
    is_key: &dyn Fn(&Value<'_>) -> bool,
) -> bool {
    let Begin::Index(first) = keys.begin else { return false };
    let Find::Range { last, step, limit } = keys.find else { return false };
    let Ok(first) = usize::try_from(first) else { return false };
    let Ok(step) = usize::try_from(step) else { return false };
    if keys.flags.intersects(KeyFlags::INCOMPLETE) || limit > 1 || step == 0 || last < -1 {
        return false;
    }
    // A `last` of -1 means that keys extend to the end.
    let end = usize::try_from(last).map_or(usize::MAX, |last| first + last + 1);
    let expanding = arguments.last().filter(|argument| argument.may_expand());
    if end > arguments.len() && expanding.is_some_and(|argument| !is_key(argument)) {
        return false;
    }
    arguments.iter().take(end).skip(first).step_by(step).all(is_key)
}

#[cfg(test)]
mod tests;
