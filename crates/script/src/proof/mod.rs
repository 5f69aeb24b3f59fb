//! Static analysis that proves a script or function touches only its declared keys. Such code locks
//! only these keys and runs concurrently.
//!
//! The analysis is conservative: any unrecognized construct fails the proof. `facts` collects the
//! commands in the text and the uses of each variable. This module then checks that every argument
//! in a key position is an element of the key list, or a local that only ever holds one. The key
//! list is KEYS in a script and the callback's first parameter in a library. It must not be written
//! to or passed on.
//!
//! A command may take its name from a fixed place in the list of arguments. The proof then has a
//! `Condition`, which is checked before each run.
//!
//! A script keeps nothing between runs, so its closures may use its keys. A library keeps its
//! locals, so a closure or coroutine may outlive the call whose keys it captured. In a library, a
//! command with keys must therefore stand directly in a callback that only FCALL can call.
//!
//! The proof relies on the sandbox: globals and built-in libraries are read-only, and each run gets
//! a new key list without a metatable. A missing element is nil, which `redis.call` refuses.
//!
//! Costs: O(text), once for each script or library.

mod facts;
mod state;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ochre_command::spec::{Begin, CommandSpec, Find, Flags, KeyFlags, KeySpec};

use self::facts::{Command, Facts, FunctionId, Value, VariableId};
use crate::source;
use crate::vm::Entry;

/// Finds the spec of a command by its name and its first argument. A command with subcommands has
/// no spec of its own.
pub type Lookup<'l, 's> = &'l dyn Fn(&[u8], Option<&[u8]>) -> Option<&'s CommandSpec>;

/// The reason why code must run in exclusive mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProofError {
    /// The line of the source, from 1.
    line: usize,
    reason: &'static str,
}

impl fmt::Display for ProofError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.reason)
    }
}

/// The highest line that a reason can name. It bounds the memory of the analysis.
const LINES_MAX: usize = 1 << 20;

const UNREADABLE: &str = "the analysis cannot follow this code";
const UNKNOWN_NAME: &str = "the name of the command is not known";
const LOOSE: &str = "the command may use keys that it does not name in fixed places";
const UNDECLARED: &str = "a key of the command is not known to be a declared key";
const HAS_STATE: &str = "the library may change its own variables";

/// The analysis' result for a script or function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof(Result<Vec<Condition>, ProofError>);

/// A command whose name is an argument of the run.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    line: usize,
    /// The index of that argument, from 0.
    name_at: usize,
    shape: Shape,
}

/// The places of declared keys among a command's words.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Shape {
    /// Whether each word is a declared key.
    is_key: Vec<bool>,
    /// The last expression may yield any number of words that are not declared keys.
    has_unknown_rest: bool,
}

impl Proof {
    /// The result for code that was not analyzed.
    pub const NONE: Self = Self(Err(ProofError { line: 1, reason: UNREADABLE }));

    /// Checks that a run with these arguments stays within its declared keys.
    pub fn check(&self, args: &[&[u8]], lookup: Lookup<'_, '_>) -> Result<(), ProofError> {
        for condition in self.0.as_ref().map_err(|proof_error| *proof_error)? {
            let Some(name) = args.get(condition.name_at) else { continue };
            let proof_error = |reason| ProofError { line: condition.line, reason };
            let spec = lookup(name, None).ok_or(proof_error(UNKNOWN_NAME))?;
            if spec.flags.intersects(Flags::UNKNOWN_COMPANIONS) {
                return Err(proof_error(LOOSE));
            }
            condition.shape.check(spec).map_err(proof_error)?;
        }
        Ok(())
    }

    /// Adds the verdict on one more command.
    fn add(&mut self, verdict: Result<Option<Condition>, ProofError>) {
        match (&mut self.0, verdict) {
            (Ok(conditions), Ok(condition)) => conditions.extend(condition),
            (Ok(_), Err(proof_error)) => self.0 = Err(proof_error),
            (Err(_), _) => {}
        }
    }
}

/// Analyzes a script. `lookup` finds the spec of a command, given its name and first argument when
/// that is a literal.
pub fn of_script(code: &[u8], lookup: Lookup<'_, '_>) -> Proof {
    let conditions = Analysis::new(code, Entry::Script, lookup).and_then(|analysis| {
        let commands = analysis.facts.commands.iter();
        commands
            .filter_map(|command| analysis.prove_command(command, Some(0)).transpose())
            .collect()
    });
    Proof(conditions)
}

/// The analysis' results for the functions of a library.
#[derive(Debug)]
pub struct LibraryProof(Result<BTreeMap<Vec<u8>, Arc<Proof>>, ProofError>);

impl LibraryProof {
    /// The result for one function.
    pub fn of(&self, name: &str) -> Arc<Proof> {
        match &self.0 {
            Ok(proofs) => {
                let proof = proofs.get(&name.as_bytes().to_ascii_lowercase());
                proof.cloned().unwrap_or_else(|| Arc::new(Proof::NONE))
            }
            Err(proof_error) => Arc::new(Proof(Err(*proof_error))),
        }
    }
}

/// Analyzes a library. `code` is the text after the shebang.
pub fn of_library(code: &[u8], lookup: Lookup<'_, '_>) -> LibraryProof {
    LibraryProof(Analysis::new(code, Entry::Function, lookup).and_then(|it| it.prove_functions()))
}

/// The result for all functions of a library that may change its own variables; `None` for any other
/// library. Such functions take turns in one interpreter: see [`crate::resident`].
pub fn of_library_with_state(code: &[u8]) -> Option<Proof> {
    let line = match source::tree_of(code) {
        Ok(chunk) => Lines::new(code).of(state::check(&chunk).err()?),
        Err(line) => line,
    };
    Some(Proof(Err(ProofError { line, reason: HAS_STATE })))
}

/// A parsed text.
struct Analysis<'t, 'l, 's> {
    facts: Facts<'t>,
    lines: Lines,
    lookup: Lookup<'l, 's>,
}

/// The addresses of the line breaks in a text.
struct Lines(Vec<usize>);

impl Lines {
    fn new(code: &[u8]) -> Self {
        let breaks = memchr::memchr_iter(b'\n', code).take(LINES_MAX);
        Self(breaks.map(|at| code.as_ptr().addr() + at).collect())
    }

    /// The line on which a part of the text begins; 1 for an empty one.
    fn of(&self, part: &[u8]) -> usize {
        if part.is_empty() {
            return 1;
        }
        1 + self.0.partition_point(|end| *end < part.as_ptr().addr())
    }
}

impl<'t, 'l, 's> Analysis<'t, 'l, 's> {
    fn new(code: &'t [u8], entry: Entry, lookup: Lookup<'l, 's>) -> Result<Self, ProofError> {
        let lines = Lines::new(code);
        let unreadable = |line| ProofError { line, reason: UNREADABLE };
        let chunk = source::tree_of(code).map_err(unreadable)?;
        let facts = facts::collect(&chunk, entry).map_err(|name| unreadable(lines.of(name)))?;

        let mut flags = Flags::empty();
        for command in &facts.commands {
            flags |= spec_of(command, lookup).map_or(Flags::empty(), |spec| spec.flags);
            if flags.contains(Flags::UNKNOWN_COMPANIONS) {
                return Err(ProofError { line: lines.of(command.place), reason: LOOSE });
            }
        }
        Ok(Self { facts, lines, lookup })
    }

    /// The result for each registered name, in lower case.
    fn prove_functions(&self) -> Result<BTreeMap<Vec<u8>, Arc<Proof>>, ProofError> {
        let facts = &self.facts;
        let unconditional = Arc::new(Proof(Ok(Vec::new())));
        let callbacks = facts.registered.iter().filter_map(|(_, it)| private(facts, *it));
        let mut proofs = BTreeMap::from_iter(callbacks.map(|it| (it, Arc::clone(&unconditional))));

        for command in &facts.commands {
            match proofs.get_mut(&command.function) {
                Some(proof) => {
                    Arc::make_mut(proof).add(self.prove_command(command, Some(command.function)));
                }
                // Any function of the library may reach this command.
                None => drop(self.prove_command(command, None)?),
            }
        }

        let mut by_name = BTreeMap::new();
        for (name, callback) in &facts.registered {
            let proof = private(facts, *callback).map_or(&unconditional, |it| &proofs[&it]);
            // Conditional code may register one name in several places, and FCALL ignores case.
            let known = by_name.entry(name.to_ascii_lowercase()).or_insert(Arc::clone(proof));
            let are_unconditional = *known == unconditional && *proof == unconditional;
            if !Arc::ptr_eq(known, proof) && !are_unconditional {
                *known = Arc::new(Proof::NONE);
            }
        }
        Ok(by_name)
    }

    /// Judges one command. `entry` is the function whose parameters are the lists of keys and
    /// arguments, if the command may rely on them.
    fn prove_command(
        &self,
        command: &Command<'_>,
        entry: Option<FunctionId>,
    ) -> Result<Option<Condition>, ProofError> {
        let line = self.lines.of(command.place);
        let is_parameter = |list: VariableId, index| {
            entry.is_some_and(|it| self.facts.unshared(list) == Some(Value::Parameter(it, index)))
        };
        let is_key = |argument: &Value<'_>| match self.facts.resolved(*argument) {
            Value::Element(list, _) | Value::Elements(list) => is_parameter(list, 0),
            _ => false,
        };
        let shape = Shape {
            is_key: command.arguments.iter().map(is_key).collect(),
            has_unknown_rest: command
                .arguments
                .last()
                .is_some_and(|it| it.may_expand() && !is_key(it)),
        };

        let name = command.arguments.first().map(|name| self.facts.resolved(*name));
        if let Some(Value::Element(list, Some(index @ 1..))) = name
            && is_parameter(list, 1)
        {
            return Ok(Some(Condition { line, name_at: index - 1, shape }));
        }

        let spec =
            spec_of(command, self.lookup).ok_or(ProofError { line, reason: UNKNOWN_NAME })?;
        shape.check(spec).map_err(|reason| ProofError { line, reason })?;
        Ok(None)
    }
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

impl Shape {
    /// Checks that all keys of a command with this shape are declared. The error is the reason.
    fn check(&self, spec: &CommandSpec) -> Result<(), &'static str> {
        let loose = Flags::BEYOND_KEYS.union(Flags::MOVABLEKEYS);
        if spec.flags.intersects(loose) {
            return Err(LOOSE);
        }
        if spec.keys.iter().all(|keys| self.declares(keys)) { Ok(()) } else { Err(UNDECLARED) }
    }

    /// Whether each word that a key spec may select is a declared key. Positions are exact, because
    /// only the last expression can yield several words.
    fn declares(&self, keys: &KeySpec) -> bool {
        let Begin::Index(first) = keys.begin else { return false };
        let Find::Range { last, step, limit } = keys.find else { return false };
        let Ok(first) = usize::try_from(first) else { return false };
        let Ok(step) = usize::try_from(step) else { return false };
        if keys.flags.intersects(KeyFlags::INCOMPLETE) || limit > 1 || step == 0 || last < -1 {
            return false;
        }
        // A `last` of -1 means that keys extend to the end.
        let end = usize::try_from(last).map_or(usize::MAX, |last| first + last + 1);
        if end > self.is_key.len() && self.has_unknown_rest {
            return false;
        }
        self.is_key.iter().take(end).skip(first).step_by(step).all(|is_key| *is_key)
    }
}

#[cfg(test)]
mod tests;
