//! One call of a command: first its shape from the syntax, then its values from `words.txt`.

use std::sync::LazyLock;

use ochre_base::rng::Rng;

use super::scope::{KEYS, Scope};
use super::table::{Argument, Row, Walker};
use super::{Command, Connection, ask, items, one_in, pick, text};
use crate::{Value, line};

/// A line of `words.txt`.
struct Pool {
    prefixes: Vec<&'static str>,
    names: Vec<&'static str>,
    values: Vec<&'static str>,
    /// Values at the edge of what the command accepts.
    extremes: Vec<&'static str>,
}

static POOLS: LazyLock<Vec<Pool>> = LazyLock::new(|| {
    let lines = include_str!("words.txt").lines();
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let parse = |line: &'static str| {
        let mut columns = line.splitn(4, " : ");
        let mut next = |separator| {
            Vec::from_iter(columns.next().unwrap_or_default().split_terminator(separator))
        };
        Pool { prefixes: next(" "), names: next(" "), values: next(" | "), extremes: next(" | ") }
    };
    lines.map(parse).collect()
});

/// Chooses a value that suits an argument.
fn choose_value(row: &Row, argument: &Argument, rng: &mut Rng) -> &'static str {
    let fits = |pool: &&Pool| {
        pool.prefixes.iter().any(|it| *it == "*" || row.name.starts_with(it))
            && pool.names.iter().any(|it| ["*", &argument.name, &argument.kind].contains(it))
    };
    let pool = POOLS.iter().find(fits).expect("the last line fits all arguments");

    let is_extreme = !pool.extremes.is_empty() && one_in(rng, 5);
    pick::<&str>(rng, if is_extreme { &pool.extremes } else { &pool.values })
}

/// A place in a call.
#[derive(Clone, Copy)]
enum Slot<'a> {
    Token(&'a Argument),
    Value(&'a Argument),
    /// The scope's key with this number.
    Key(&'a Argument, usize),
}

impl Slot<'_> {
    fn id(self) -> usize {
        let (Self::Token(argument) | Self::Value(argument) | Self::Key(argument, _)) = self;
        argument.id
    }
}

/// A call whose options and keys are chosen, but not its values.
pub(super) struct Shape<'a> {
    row: &'a Row,
    rng: Rng,
    /// The IDs of the arguments that must occur.
    wanted: Vec<usize>,
    /// The length of all lists, because keys must match their weights or IDs.
    length: usize,
    next_key: usize,
    slots: Vec<Slot<'a>>,
    used: Vec<usize>,
}

/// A command that is ready to be sent.
pub(super) struct Call<'a> {
    pub(super) row: &'a Row,
    pub(super) words: Command,
    /// The IDs of the arguments that occur.
    pub(super) used: Vec<usize>,
}

impl<'a> Walker<'a> for Shape<'a> {
    fn times(&mut self, argument: &'a Argument) -> usize {
        let is_wanted = self.wanted.iter().any(|id| argument.contains(*id));
        if argument.is_optional && !is_wanted && !one_in(&mut self.rng, 3) {
            return 0;
        }

        self.used.push(argument.id);
        if argument.is_multiple {
            return self.length;
        }
        // Many commands accept an option twice.
        1 + usize::from(argument.is_optional && one_in(&mut self.rng, 20))
    }

    fn alternative(&mut self, choice: &'a Argument) -> usize {
        let leads_to = |id: &usize| choice.parts.iter().position(|part| part.contains(*id));
        let wanted = self.wanted.iter().find_map(leads_to);
        wanted.unwrap_or_else(|| self.rng.below(choice.parts.len() as u64) as usize)
    }

    fn token(&mut self, argument: &'a Argument) {
        self.slots.push(Slot::Token(argument));
    }

    fn value(&mut self, argument: &'a Argument) {
        if !argument.is_key() {
            return self.slots.push(Slot::Value(argument));
        }

        self.slots.push(Slot::Key(argument, self.next_key % KEYS));
        // Some calls name a key twice.
        self.next_key += usize::from(!one_in(&mut self.rng, 8));
    }
}

impl<'a> Shape<'a> {
    /// Chooses a shape that has the `wanted` arguments, as far as they go together.
    pub(super) fn new(row: &'a Row, wanted: Vec<usize>, first_key: usize, rng: &mut Rng) -> Self {
        let mut shape = Self {
            row,
            rng: Rng::new(rng.next_u64()),
            wanted,
            length: *pick(rng, &[1, 1, 2, 2, 3]),
            next_key: first_key,
            slots: Vec::new(),
            used: Vec::new(),
        };
        row.walk(&mut shape);
        shape
    }

    /// The argument's ID and the number of each key that the call names.
    pub(super) fn keys(&self) -> impl Iterator<Item = (usize, usize)> {
        self.slots.iter().filter_map(|slot| match slot {
            Slot::Key(argument, number) => Some((argument.id, *number)),
            _ => None,
        })
    }

    /// Chooses the values. Payloads, digests and the time come from the server.
    pub(super) fn fill(mut self, scope: &Scope, connection: &mut dyn Connection) -> Call<'a> {
        let mut words = Vec::from_iter(self.row.name.split('|').map(Vec::from));
        let is_lower_case = one_in(&mut self.rng, 4);
        for (at, slot) in self.slots.iter().enumerate() {
            match *slot {
                Slot::Token(it) if is_lower_case => words.push(it.token.to_lowercase().into()),
                Slot::Token(it) => words.push(it.token.clone().into()),
                Slot::Key(_, number) => words.push(scope.key(number).into()),
                // The syntax has these symbols as names.
                Slot::Value(it) if it.name == "*" || it.name == "$" => {
                    words.push(it.name.clone().into());
                }
                Slot::Value(argument) => {
                    let value = choose_value(self.row, argument, &mut self.rng);
                    let value = value
                        .replace('^', &scope.tag)
                        .replace("I64", "9223372036854775807")
                        .replace("U64", "18446744073709551615");
                    words.extend(evaluate(&value, &self.slots[at + 1..], connection));
                }
            }
        }

        Call { row: self.row, words, used: self.used }
    }
}

/// Turns a value of `words.txt` into words. `rest` is the part of the call behind it.
fn evaluate(value: &str, rest: &[Slot<'_>], connection: &mut dyn Connection) -> Command {
    let number = |n: i64| vec![n.to_string().into_bytes()];
    let parse = |text: &str| text.parse::<i64>().expect("a number");

    match value.split_once(' ').unwrap_or((value, "")) {
        ("!nothing", _) => Vec::new(),
        ("!count", factor) => {
            let count = rest.iter().filter(|slot| slot.id() == rest[0].id()).count();
            number(count as i64 * parse(factor))
        }
        ("!now", offset) => match items(Some(&ask(connection, &["TIME"]))) {
            [s, us] => {
                number(parse(text(Some(s))) * 1000 + parse(text(Some(us))) / 1000 + parse(offset))
            }
            _ => number(0),
        },
        ("!reply", command) => {
            let reply = ask(connection, &line::words(command));
            let word = |item: &Value| match item {
                Value::Integer(n) => n.to_string().into_bytes(),
                other => other.bytes().unwrap_or_default().to_vec(),
            };
            reply.items().unwrap_or(std::slice::from_ref(&reply)).iter().map(word).collect()
        }
        _ => line::words(value),
    }
}
