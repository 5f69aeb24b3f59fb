//! Static analysis that proves a script touches only KEYS. Such scripts lock only their declared
//! keys and run concurrently.
//!
//! The analysis is lexical and conservative: any unrecognized construct fails the proof. Every use
//! of `redis` (or `server`) has to be a harmless member, or `redis.call(` and `redis.pcall(` with a
//! literal command; where the command's spec has a key, the argument has to be `KEYS[...]`; and
//! nothing may rebind or alias `redis`, `server`, `KEYS` or `unpack`, write to an element of KEYS,
//! or name a function that reaches globals or compiles text.
//!
//! Argument positions are exact. Every expression except the last yields one value. The last (a
//! call or `...`) may yield several, which follow all counted arguments.
//!
//! Costs: O(text), once for each script.

use ochre_command::spec::{Begin, CommandSpec, Find, Flags, KeyFlags, KeySpec};

use crate::tokens::{Code, Token};

/// Finds the spec of a command by its name and its first argument.
pub type Lookup<'l, 's> = &'l dyn Fn(&[u8], Option<&[u8]>) -> Option<&'s CommandSpec>;

/// Whether a script's code stays within KEYS. `lookup` finds the spec of a command, given its name
/// and first argument when that is a literal.
pub fn is_confined<'s>(code: &[u8], lookup: Lookup<'_, 's>) -> bool {
    Code::new(code).is_some_and(|code| Checker { code: &code, lookup }.check())
}

/// Members of `redis` that run no command.
const HARMLESS: &[&[u8]] = &[
    b"log",
    b"sha1hex",
    b"error_reply",
    b"status_reply",
    b"setresp",
    b"set_repl",
    b"replicate_commands",
    b"breakpoint",
    b"debug",
];

struct Checker<'t, 'l, 's> {
    code: &'t Code<'t>,
    lookup: Lookup<'l, 's>,
}

impl Checker<'_, '_, '_> {
    fn check(&self) -> bool {
        let code = self.code;
        code.names().all(|(at, name)| match name {
            b"redis" | b"server" => self.api(at),
            b"KEYS" => code.reads_list(at),
            _ => code.is_tame(at),
        })
    }

    fn api(&self, at: usize) -> bool {
        let code = self.code;
        if code.is_bound(at) || !code.sign(at + 1, b".") {
            return false;
        }
        match code.name(at + 2) {
            Some(b"call" | b"pcall") => code.sign(at + 3, b"(") && self.command(at + 4),
            Some(name) => {
                HARMLESS.contains(&name)
                    || name.iter().all(|b| b.is_ascii_uppercase() || *b == b'_')
            }
            None => false,
        }
    }

    /// Whether every key argument of the call starting at token `at` comes from KEYS.
    fn command(&self, at: usize) -> bool {
        let Some(arguments) = self.code.arguments(at) else { return false };
        let literal = |index: usize| match arguments
            .get(index)
            .map(|&(from, to)| &self.code.tokens()[from..to])
        {
            Some([Token::Text(text)]) => *text,
            _ => None,
        };
        let Some(name) = literal(0) else { return false };
        let Some(spec) = (self.lookup)(name, literal(1)) else { return false };
        let loose = Flags::ALL_KEYS.union(Flags::WALKS_SHARDS).union(Flags::MOVABLEKEYS);
        if spec.flags.intersects(loose) || !spec.subcommands.is_empty() {
            return false;
        }
        spec.keys.iter().all(|keys| self.keys_are_declared(keys, &arguments))
    }

    fn keys_are_declared(&self, keys: &KeySpec, arguments: &[(usize, usize)]) -> bool {
        if keys.flags.intersects(KeyFlags::INCOMPLETE) {
            return false;
        }
        let (Begin::Index(first), Find::Range { last, step, limit }) = (keys.begin, keys.find)
        else {
            return false;
        };
        let (Ok(first), Ok(step)) = (usize::try_from(first), usize::try_from(step)) else {
            return false;
        };
        if limit > 1 || step == 0 {
            return false;
        }
        let count = arguments.len();
        let open = last < 0;
        // If keys extend to the last argument, its expanded values are keys too.
        let end = if open { count } else { first + last as usize + 1 };
        if open && last != -1 {
            return false;
        }
        if open && self.may_expand(arguments[count - 1]) {
            return step == 1
                && self.is_all_keys(arguments[count - 1])
                && (first..count - 1).all(|at| self.is_key(arguments[at]));
        }
        if !open && end > count && self.may_expand(arguments[count - 1]) {
            return false;
        }
        (first..end.min(count)).step_by(step).all(|at| self.is_key(arguments[at]))
    }

    fn is_key(&self, (from, to): (usize, usize)) -> bool {
        self.code.name(from) == Some(b"KEYS") && self.code.element(from) == Some(to)
    }

    /// Whether an argument is exactly `unpack(KEYS)`.
    fn is_all_keys(&self, (from, to): (usize, usize)) -> bool {
        let name = |at| self.code.name(at);
        to == from + 4 && name(from) == Some(b"unpack") && name(from + 2) == Some(b"KEYS")
    }

    /// Whether an argument may expand to several values.
    fn may_expand(&self, (from, to): (usize, usize)) -> bool {
        let one_name = to == from + 1 && self.code.name(from).is_some();
        let one_value = from < to
            && matches!(
                &self.code.tokens()[to - 1],
                Token::Number | Token::Text(_) | Token::Sign(b"]")
            );
        !(one_name || one_value)
    }
}

#[cfg(test)]
mod tests;
