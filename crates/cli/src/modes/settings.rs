//! Tries the directives and ACL rules of another server with Ochre's own parsers, for `--switch-check`.

use ochre_acl::{Commands, Context, RowId, RuleError, Selector};
use ochre_command::spec::Categories;
use ochre_config::special::Refusal;
use ochre_config::{Id, Status, Value};

use crate::table::OCHRE;

/// The reason why Ochre would not start with a value.
#[derive(Debug, thiserror::Error)]
pub(super) enum Objection {
    #[error("has a value that Ochre refuses: {0}")]
    Invalid(Refusal),
    #[error("is set, and needs what Ochre lacks: {0}")]
    Lacks(&'static str),
}

/// Checks a value as CONFIG GET shows it.
pub(super) fn try_value(id: Id, text: &[u8]) -> Result<(), Objection> {
    let directive = id.directive();
    let value = Value::parse_shown(directive, text).map_err(Objection::Invalid)?;
    match directive.status {
        Status::Later(feature) if value != Value::default_of(directive) => {
            Err(Objection::Lacks(feature))
        }
        _ => Ok(()),
    }
}

/// Ochre's commands by their full names. That is enough to parse a rule, but not to apply it.
pub(super) struct CommandNames {
    names: Vec<String>,
    subcommands: Vec<Vec<RowId>>,
}

impl CommandNames {
    pub(super) fn new() -> Self {
        let names = Vec::from_iter(OCHRE.commands.keys().map(|name| name.replace(' ', "|")));
        let subcommands_of = |container: &String| {
            let is_part = |name: &str| name.split_once('|').is_some_and(|it| it.0 == container);
            (0..).zip(&names).filter(|(_, name)| is_part(name)).map(|(row, _)| row).collect()
        };
        Self { subcommands: names.iter().map(subcommands_of).collect(), names }
    }

    /// Checks a rule about a command or a category.
    pub(super) fn try_rule(&self, rule: &str) -> Result<(), RuleError> {
        let context = Context { commands: self, all_channels: false, terse: false };
        Selector::new(self, false).apply(rule.as_bytes(), context)
    }
}

impl Commands for CommandNames {
    fn count(&self) -> usize {
        self.names.len()
    }

    fn by_name(&self, name: &[u8]) -> Option<RowId> {
        let row = self.names.iter().position(|it| it.as_bytes().eq_ignore_ascii_case(name))?;
        row.try_into().ok()
    }

    fn full_name(&self, row: RowId) -> &str {
        &self.names[usize::from(row)]
    }

    fn categories(&self, _: RowId) -> Categories {
        Categories::empty()
    }

    fn subcommands(&self, row: RowId) -> &[RowId] {
        &self.subcommands[usize::from(row)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_tried_with_the_parser_of_its_directive() {
        let is_fine = |name: &str, text: &str| {
            let (_, id) = ochre_config::table::find(name.as_bytes()).unwrap();
            try_value(id, text.as_bytes()).is_ok()
        };
        assert!(
            is_fine("notify-keyspace-events", "AocKE") && !is_fine("notify-keyspace-events", "q")
        );
        assert!(is_fine("search-min-stem-len", "4") && !is_fine("search-min-stem-len", "2"));
        assert!(is_fine("save", "") && is_fine("save", "60 1") && is_fine("replicaof", ""));
    }

    #[test]
    fn a_rule_is_tried_with_the_parser_of_users() {
        let names = CommandNames::new();
        for rule in ["+@all", "-@pathhash", "-backup", "+config|get", "+select|0"] {
            assert!(names.try_rule(rule).is_ok(), "{rule}");
        }
        for rule in ["-@other", "-module.command", "+config|other"] {
            assert!(names.try_rule(rule).is_err(), "{rule}");
        }
    }
}
