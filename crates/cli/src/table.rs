//! The client's knowledge of commands and directives, for hints, completion, history and checks.
//!
//! `commands.txt` is generated from the server by `cargo xtask codegen`. Its lines are fields
//! separated by tabs, and an argument's line begins with a tab for each level of nesting:
//!
//! ```text
//! command    NAME  GROUP  SINCE  SECRET  SUMMARY       SECRET: `*`, or the words that make it one
//!            KIND  NAME  TOKEN  FLAGS                  FLAGS: `?` optional, `+` repeats, `t` with its token
//! directive  NAME  DEFAULT  MISSING                    MISSING: the feature that other values need
//! category   NAME
//! ```

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ochre_resp::parse::Value;

use crate::connection::{field, pairs, string};
use crate::out::sanitize_line;
use crate::words::{Word, text};

/// Ochre's commands, directives and ACL categories.
pub static OCHRE: LazyLock<Table> = LazyLock::new(|| Table::parse(include_str!("commands.txt")));

/// Commands, directives and ACL categories.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    /// Commands by their lower-case names, such as `config set`.
    pub commands: BTreeMap<String, Command>,
    /// Directives by their names and aliases.
    pub directives: BTreeMap<String, Directive>,
    /// ACL categories, without the `@`.
    pub categories: Vec<String>,
}

/// A command's documentation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Command {
    /// The group of COMMAND DOCS.
    pub group: String,
    /// The version that introduced the command.
    pub since: String,
    /// The keywords that introduce a secret argument, or `*` if the command always contains a
    /// secret.
    pub secret: String,
    /// A one-sentence description of the command.
    pub summary: String,
    /// The syntax.
    pub arguments: Vec<Argument>,
}

/// A part of a command's syntax.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Argument {
    /// The type of COMMAND DOCS, such as `key`, `pure-token`, `oneof` or `block`.
    pub kind: String,
    /// The name that a hint shows for a value.
    pub name: String,
    /// The word before the value; empty for none.
    pub token: String,
    /// `?` if optional, `+` if it may repeat, `t` if the token repeats too.
    pub flags: String,
    /// The parts of a `oneof` or a `block`.
    pub parts: Vec<Argument>,
}

/// A configuration directive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Directive {
    /// The default value.
    pub default: String,
    /// The feature that a non-default value needs and Ochre lacks; empty if none.
    pub missing_feature: String,
}

impl Table {
    /// Parses the text of `commands.txt`.
    pub fn parse(lines: &str) -> Table {
        let mut table = Table::default();
        let mut command = None;

        for line in lines.lines() {
            let depth = line.len() - line.trim_start_matches('\t').len();
            let mut fields = line[depth..].split('\t').map(str::to_owned);
            let mut next = || fields.next().unwrap_or_default();
            match (depth, next()) {
                (0, kind) if kind == "command" => {
                    let entry = table.commands.entry(next()).or_default();
                    entry.group = next();
                    entry.since = next();
                    entry.secret = next();
                    entry.summary = next();
                    command = Some(entry);
                }
                (0, kind) if kind == "directive" => {
                    table
                        .directives
                        .insert(next(), Directive { default: next(), missing_feature: next() });
                }
                (0, kind) if kind == "category" => table.categories.push(next()),
                (0, _) => {}
                (_, kind) => {
                    let top = command.as_mut().map(|command| &mut command.arguments);
                    let siblings =
                        (1..depth).fold(top, |outer, _| Some(&mut outer?.last_mut()?.parts));
                    let argument = Argument {
                        kind,
                        name: next(),
                        token: next(),
                        flags: next(),
                        parts: Vec::new(),
                    };
                    if let Some(siblings) = siblings {
                        siblings.push(argument);
                    }
                }
            }
        }

        table
    }

    /// Writes the text of `commands.txt`.
    pub fn to_text(&self) -> String {
        fn write(arguments: &[Argument], depth: usize, lines: &mut Vec<String>) {
            for Argument { kind, name, token, flags, parts } in arguments {
                lines.push(format!("{}{kind}\t{name}\t{token}\t{flags}", "\t".repeat(depth)));
                write(parts, depth + 1, lines);
            }
        }
        let mut lines =
            vec!["# Written by `cargo xtask codegen`. table.rs describes the format.".to_owned()];
        for (name, Command { group, since, secret, summary, arguments }) in &self.commands {
            lines.push(format!("command\t{name}\t{group}\t{since}\t{secret}\t{summary}"));
            write(arguments, 1, &mut lines);
        }
        for (name, Directive { default, missing_feature }) in &self.directives {
            lines.push(format!("directive\t{name}\t{default}\t{missing_feature}"));
        }
        lines.extend(self.categories.iter().map(|name| format!("category\t{name}")));
        lines.iter().map(|line| line.trim_end().to_owned() + "\n").collect()
    }

    /// Adds the commands of a reply to COMMAND DOCS that the table lacks. Its texts are not trusted.
    pub fn add_docs(&mut self, docs: &Value) {
        for (name, doc) in pairs(docs) {
            let command = Command {
                group: line(field(doc, "group")),
                since: line(field(doc, "since")),
                secret: String::new(),
                summary: line(field(doc, "summary")),
                arguments: arguments(doc),
            };
            self.commands
                .entry(line(Some(name)).replace('|', " ").to_lowercase())
                .or_insert(command);
            if let Some(inner) = field(doc, "subcommands") {
                self.add_docs(inner);
            }
        }
    }

    /// Removes the options that Valkey lacks.
    pub(crate) fn fit_valkey(&mut self) {
        let arguments = self.commands.get_mut("set").into_iter().flat_map(|set| &mut set.arguments);
        for choice in arguments {
            choice.parts.retain(|it| !["IFNE", "IFDEQ", "IFDNE"].contains(&&*it.token));
        }
    }

    /// The command that `words` begin with, and the number of words in its name.
    pub(crate) fn find(&self, words: &[Word]) -> Option<(&Command, usize)> {
        let named = |count: usize| {
            let name = text(&words.get(..count)?.join(&b' ')).to_lowercase();
            Some((self.commands.get(&name)?, count))
        };
        named(2).or_else(|| named(1))
    }

    /// Whether a command may contain a password, so that it must not be written to a file.
    pub(crate) fn is_secret(&self, words: &[Word]) -> bool {
        // The peers' programs know these beside Ochre's table.
        const OTHERS: &str = "auth-pass sentinel-pass primaryauth";
        // A misplaced quote joins words.
        let line = text(&words.join(&b' ')).to_lowercase();
        let Some((command, count)) = self.find(words) else {
            // A mistyped command may be AUTH.
            return line.contains(' ') || line.contains("auth");
        };
        let is_container = command.arguments.is_empty() && words.len() > count + 1;
        let is_named = |trigger: &str| line.split(' ').any(|word| word == trigger);
        let is_login = line.starts_with("hello ") && words.len() > 2;
        let mut triggers = command.secret.split_whitespace().chain(OTHERS.split(' '));
        command.secret == "*" || is_container || is_login || triggers.any(is_named)
    }
}

/// A string of a reply as one harmless line.
fn line(reply: Option<&Value>) -> String {
    sanitize_line(reply.map(string).unwrap_or_default().as_bytes())
}

fn arguments(doc: &Value) -> Vec<Argument> {
    let argument = |doc: &Value| {
        let flags = field(doc, "flags").and_then(Value::items).unwrap_or_default();
        let marks = [("optional", '?'), ("multiple", '+'), ("multiple_token", 't')];
        let marks = marks.iter().filter(|(name, _)| flags.iter().any(|flag| string(flag) == *name));
        Argument {
            kind: line(field(doc, "type")),
            name: line(field(doc, "display_text").or(field(doc, "name"))),
            token: line(field(doc, "token")),
            flags: marks.map(|(_, mark)| mark).collect(),
            parts: arguments(doc),
        }
    };
    field(doc, "arguments")
        .and_then(Value::items)
        .unwrap_or_default()
        .iter()
        .map(argument)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_with_passwords_are_known() {
        let is_secret =
            |line: &str| OCHRE.is_secret(&crate::words::split(line.as_bytes()).unwrap());
        let secrets = "AUTH x; hello 3 auth u x; acl setuser u >x; config set port 1 RequirePass x; auht x; \
                       migrate h 1 k 0 1 AUTH2 u x; sentinel set m auth-pass x; acl setusr u >x; \
                       'auth x'; config set 'requirepass x'; hello 3 u x";
        for line in secrets.split(';') {
            assert!(is_secret(line), "{line}");
        }
        for line in
            ["hello 3", "config set port 1", "set auth x", "acl whoami", "migrate h 1 k 0 1"]
        {
            assert!(!is_secret(line), "{line}");
        }
    }
}
