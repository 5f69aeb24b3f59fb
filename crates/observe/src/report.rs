//! The report: a server's state as typed fields, with the names and sections of INFO.
//!
//! The engine and the sentinel each fill one. INFO, the metrics and the findings only read it.

use std::borrow::Cow;
use std::fmt::{self, Display};

/// The name of a field, or of a part of one.
pub type Name = Cow<'static, str>;

/// The value of a field.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// A count, a size, a time, or a flag as 0 or 1.
    Int(i64),
    /// A ratio or a time, and the decimals that INFO shows of it.
    Real(f64, usize),
    /// A word or a text.
    Text(String),
    /// Named parts, such as `keys=1,expires=0`.
    Parts(Vec<(Name, Value)>),
}

impl Value {
    /// The value as a number; `None` for texts and parts.
    pub fn number(&self) -> Option<f64> {
        match self {
            Self::Int(number) => Some(*number as f64),
            Self::Real(number, _) => Some(*number),
            Self::Text(_) | Self::Parts(_) => None,
        }
    }

    /// The part with this name, if the value has parts.
    pub fn part(&self, name: &str) -> Option<&Value> {
        let Self::Parts(parts) = self else { return None };
        parts.iter().find(|(part, _)| part == name).map(|(_, value)| value)
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(number) => number.fmt(f),
            Self::Real(number, decimals) => write!(f, "{number:.decimals$}"),
            Self::Text(text) => f.write_str(text),
            Self::Parts(parts) => parts.iter().enumerate().try_for_each(|(at, (name, value))| {
                write!(f, "{}{name}={value}", if at > 0 { "," } else { "" })
            }),
        }
    }
}

macro_rules! from_integers {
    ($($type:ty),*) => {$(
        impl From<$type> for Value {
            fn from(number: $type) -> Self {
                Self::Int(i64::try_from(i128::from(number)).unwrap_or(i64::MAX))
            }
        }
    )*};
}
from_integers!(bool, u16, u32, u64, i32, i64);

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Self::from(number as u64)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

/// Appends fields to a [`Report`]: `fields!(report, "name": value,)`.
#[macro_export]
macro_rules! fields {
    ($report:expr, $($name:literal: $value:expr),+ $(,)?) => {{
        $( $report.add($name, $crate::report::Value::from($value.to_owned())); )+
    }};
}

/// Builds a [`Value::Parts`]: `parts!("keys": 1, "expires": 0)`.
#[macro_export]
macro_rules! parts {
    ($($name:tt: $value:expr),+ $(,)?) => {
        $crate::report::Value::Parts(vec![
            $( ($name.into(), $crate::report::Value::from($value.to_owned())) ),+
        ])
    };
}

/// Fields in their order, grouped into sections.
#[derive(Debug, Default, Clone)]
pub struct Report {
    fields: Vec<(Name, Value)>,
    /// Each section's title, and the index of its first field.
    sections: Vec<(&'static str, usize)>,
}

impl Report {
    /// Begins a section.
    pub fn begin(&mut self, title: &'static str) {
        self.sections.push((title, self.fields.len()));
    }

    /// Appends a field to the last section.
    pub fn add(&mut self, name: impl Into<Name>, value: Value) {
        self.fields.push((name.into(), value));
    }

    /// All fields, in order.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.fields.iter().map(|(name, value)| (&**name, value))
    }

    /// The field with this name. O(fields).
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.fields().find(|(field, _)| *field == name).map(|(_, value)| value)
    }

    /// A numeric field; 0 if the report lacks it.
    pub fn number(&self, name: &str) -> f64 {
        self.get(name).and_then(Value::number).unwrap_or(0.0)
    }

    /// A text field; empty if the report lacks it.
    pub fn text(&self, name: &str) -> &str {
        match self.get(name) {
            Some(Value::Text(text)) => text,
            _ => "",
        }
    }

    /// The fields with parts whose names begin with `prefix`, each with the rest of its name.
    pub fn rows<'r>(&'r self, prefix: &'r str) -> impl Iterator<Item = (&'r str, &'r Value)> {
        let rows = self.fields().filter(|(_, value)| matches!(value, Value::Parts(_)));
        rows.filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value)))
    }

    /// The report as INFO prints it.
    pub fn info_text(&self) -> String {
        let mut out = String::with_capacity(32 * self.fields.len());
        for (at, (title, first)) in self.sections.iter().enumerate() {
            let end = self.sections.get(at + 1).map_or(self.fields.len(), |(_, next)| *next);
            out.extend([if at > 0 { "\r\n# " } else { "# " }, title, "\r\n"]);
            for (name, value) in &self.fields[*first..end] {
                // Names and values may come from clients. None of them may begin a line of its own.
                let line = format!("{name}:{value}");
                out.extend(line.chars().map(|it| if it.is_control() { '_' } else { it }));
                out.push_str("\r\n");
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_has_titles_and_a_line_for_each_field() {
        let mut report = Report::default();
        report.begin("One");
        fields!(report, "on": true, "ratio": Value::Real(1.256, 2), "word": "ok");
        report.begin("Empty");
        report.begin("Keyspace");
        report.add("db3", parts!("keys": 7, "expires": 0));
        let text = "# One\r\non:1\r\nratio:1.26\r\nword:ok\r\n\r\n# Empty\r\n\r\n\
                    # Keyspace\r\ndb3:keys=7,expires=0\r\n";
        assert_eq!(report.info_text(), text);
        assert_eq!((report.number("ratio"), report.text("word")), (1.256, "ok"));
        let (db, counts) = report.rows("db").next().unwrap();
        assert_eq!((db, counts.part("keys")), ("3", Some(&Value::Int(7))));
    }
}
