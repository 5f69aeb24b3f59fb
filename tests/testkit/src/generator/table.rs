//! A server's command table, read from COMMAND DOCS and COMMAND INFO, and the walk over a row's syntax.

use super::{Connection, ask, field, items, text};
use crate::Value;

/// The groups whose commands work on data.
const GROUPS: &str =
    "generic string list hash set sorted-set stream geo hyperloglog bitmap array module";
/// Commands that need other servers.
const LEFT_OUT: [&str; 5] = ["migrate", "wait", "waitaof", "ft._getcatalog", "ft._setcatalog"];

/// One command of the server's command table.
#[derive(Debug)]
pub struct Row {
    /// The name, with a bar before a subcommand.
    pub name: String,
    /// The group of COMMAND DOCS.
    pub group: String,
    /// The flags and the tips of COMMAND INFO, joined by spaces.
    pub flags: String,
    /// The syntax after the name.
    pub arguments: Vec<Argument>,
}

/// A node of a command's syntax.
#[derive(Debug)]
pub struct Argument {
    /// The node's index in [`Row::all_arguments`].
    pub id: usize,
    /// The argument's name, such as `seconds`.
    pub name: String,
    /// The type of COMMAND DOCS, such as `key`, `integer` or `oneof`.
    pub kind: String,
    /// The keyword before the value; empty if there is none.
    pub token: String,
    /// The argument may be left out.
    pub is_optional: bool,
    /// The argument may be repeated.
    pub is_multiple: bool,
    /// The keyword precedes each repetition.
    pub repeats_token: bool,
    /// The members of a block, or the alternatives of a choice.
    pub parts: Vec<Argument>,
}

/// The decisions and the output of one walk over a command's syntax.
pub(crate) trait Walker<'a> {
    /// Chooses how often an argument occurs.
    fn times(&mut self, argument: &'a Argument) -> usize;
    /// Chooses one of the alternatives of `choice`.
    fn alternative(&mut self, choice: &'a Argument) -> usize;
    /// Appends the argument's keyword.
    fn token(&mut self, argument: &'a Argument);
    /// Appends a value for the argument.
    fn value(&mut self, argument: &'a Argument);
}

/// Reads the rows of all commands and subcommands that `is_wanted` by name and group, sorted by name.
pub fn rows(connection: &mut dyn Connection, is_wanted: fn(&str, &str) -> bool) -> Vec<Row> {
    let docs = ask(connection, &["COMMAND", "DOCS"]);
    let mut rows = Vec::new();
    let mut open = Vec::from_iter(items(Some(&docs)).as_chunks::<2>().0);
    while let Some(pair) = open.pop() {
        let name = text(pair.first());
        let group = text(field(&pair[1], "group"));
        let subcommands = items(field(&pair[1], "subcommands"));
        open.extend(subcommands.as_chunks::<2>().0);
        if !subcommands.is_empty() || !is_wanted(name, group) {
            continue;
        }

        let info = ask(connection, &["COMMAND", "INFO", name]);
        let facts = items(items(Some(&info)).first());
        let flags = [items(facts.get(2)), items(facts.get(7))].concat();
        rows.push(Row {
            name: name.to_owned(),
            group: group.to_owned(),
            flags: Vec::from_iter(flags.iter().map(|flag| text(Some(flag)))).join(" "),
            arguments: Argument::parse_parts(&pair[1], &mut 0),
        });
    }

    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

/// Whether a command needs no other server.
pub(crate) fn is_local(name: &str, group: &str) -> bool {
    group != "cluster" && !LEFT_OUT.contains(&name)
}

/// Whether a command works on data and needs no other server.
pub(crate) fn is_on_data(name: &str, group: &str) -> bool {
    is_local(name, group) && GROUPS.split(' ').any(|it| it == group)
}

impl Row {
    /// Whether COMMAND INFO lists this flag or tip.
    pub fn has_flag(&self, flag: &str) -> bool {
        self.flags.split(' ').any(|it| it == flag)
    }

    /// The command's prefix, such as `json`, or else its group.
    pub fn family(&self) -> &str {
        match self.name.split_once('.') {
            Some((prefix, _)) => prefix,
            None if self.group == "module" => "vectors",
            None => &self.group,
        }
    }

    /// All nodes of the syntax, each before its parts.
    pub fn all_arguments(&self) -> Vec<&Argument> {
        let mut all = Vec::new();
        let mut open = Vec::from_iter(self.arguments.iter().rev());
        while let Some(argument) = open.pop() {
            all.push(argument);
            open.extend(argument.parts.iter().rev());
        }
        all
    }

    /// The arguments that are keywords or may be left out.
    pub(crate) fn options(&self) -> impl Iterator<Item = &Argument> {
        let is_option =
            |it: &&Argument| !it.token.is_empty() || (it.is_optional && it.kind != "oneof");
        self.all_arguments().into_iter().filter(is_option)
    }

    /// Walks over the syntax once.
    pub(crate) fn walk<'a>(&'a self, walker: &mut impl Walker<'a>) {
        for argument in &self.arguments {
            argument.walk(walker);
        }
    }
}

impl Argument {
    fn parse_parts(docs: &Value, count: &mut usize) -> Vec<Self> {
        items(field(docs, "arguments")).iter().map(|docs| Self::parse(docs, count)).collect()
    }

    fn parse(docs: &Value, count: &mut usize) -> Self {
        let id = *count;
        *count += 1;

        let flags = items(field(docs, "flags"));
        let has_flag = |name| flags.iter().any(|flag| text(Some(flag)) == name);
        Self {
            id,
            name: text(field(docs, "name")).to_owned(),
            kind: text(field(docs, "type")).to_owned(),
            token: text(field(docs, "token")).to_owned(),
            is_optional: has_flag("optional"),
            is_multiple: has_flag("multiple"),
            repeats_token: has_flag("multiple_token"),
            parts: Self::parse_parts(docs, count),
        }
    }

    /// Whether the node `id` is this one or lies below it.
    pub(crate) fn contains(&self, id: usize) -> bool {
        self.id == id || self.parts.iter().any(|part| part.contains(id))
    }

    /// Whether the value names a key.
    pub(crate) fn is_key(&self) -> bool {
        self.kind == "key" || self.name.ends_with("key")
    }

    fn walk<'a>(&'a self, walker: &mut impl Walker<'a>) {
        for time in 0..walker.times(self) {
            if !self.token.is_empty() && (time == 0 || self.repeats_token || !self.is_multiple) {
                walker.token(self);
            }

            match self.kind.as_str() {
                "pure-token" => {}
                "block" => self.parts.iter().for_each(|part| part.walk(walker)),
                "oneof" => self.parts[walker.alternative(self)].walk(walker),
                _ => walker.value(self),
            }
        }
    }
}
