//! The report: a server's state as typed fields, with the names and sections of INFO.
//!
//! The engine and the sentinel each fill one. INFO, the metrics and the findings only read it.

mod names;

use std::borrow::Cow;
use std::fmt::{self, Display, Write};

use ochre_base::num::{I64_TEXT_MAX, format_i64};

pub use self::names::{Field, Part, Table};

/// The printed name of a field, a row or a part. Some are made at run time, such as `p99.9`.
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
    pub fn part(&self, name: Part) -> Option<&Value> {
        let Self::Parts(parts) = self else { return None };
        parts.iter().find(|(part, _)| part == name.as_str()).map(|(_, value)| value)
    }

    /// Appends a part to a value that [`parts!`](crate::parts) has built.
    pub fn push_part(&mut self, name: Part, value: Value) {
        debug_assert!(matches!(self, Self::Parts(_)));
        if let Self::Parts(parts) = self {
            parts.push((name.as_str().into(), value));
        }
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Int(number) => number.fmt(f),
            Self::Real(number, decimals) => write!(f, "{number:.decimals$}"),
            Self::Text(text) => f.write_str(text),
            Self::Parts(parts) => {
                for (at, (name, value)) in parts.iter().enumerate() {
                    let separator = if at > 0 { "," } else { "" };
                    write!(f, "{separator}{name}={value}")?;
                }
                Ok(())
            }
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

/// Appends fields to a [`Report`]: `fields!(report, USED_MEMORY: bytes)`. Each name is a [`Field`].
#[macro_export]
macro_rules! fields {
    ($report:expr, $($name:ident: $value:expr),+ $(,)?) => {{
        $( $report.add($crate::report::Field::$name, $crate::report::Value::from($value.to_owned())); )+
    }};
}

/// Builds a [`Value::Parts`]: `parts!(KEYS: 1, EXPIRES: 0)`. Each name is a [`Part`].
#[macro_export]
macro_rules! parts {
    ($($name:ident: $value:expr),+ $(,)?) => {
        $crate::report::Value::Parts(vec![
            $((
                $crate::report::Part::$name.as_str().into(),
                $crate::report::Value::from($value.to_owned()),
            )),+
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
    pub fn add(&mut self, name: Field, value: Value) {
        self.fields.push((name.as_str().into(), value));
    }

    /// Appends a row to the last section. Its name is the table's prefix followed by `id`.
    pub fn add_row(&mut self, table: Table, id: impl Display, value: Value) {
        self.fields.push((format!("{table}{id}").into(), value));
    }

    /// All fields, in order.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.fields.iter().map(|(name, value)| (&**name, value))
    }

    /// The field with this name. O(fields).
    pub fn get(&self, name: Field) -> Option<&Value> {
        self.fields().find(|(field, _)| *field == name.as_str()).map(|(_, value)| value)
    }

    /// A numeric field; 0 if the report lacks it.
    pub fn number(&self, name: Field) -> f64 {
        self.get(name).and_then(Value::number).unwrap_or(0.0)
    }

    /// A text field; empty if the report lacks it.
    pub fn text(&self, name: Field) -> &str {
        match self.get(name) {
            Some(Value::Text(text)) => text,
            _ => "",
        }
    }

    /// The rows of a table that have parts, each with its ID.
    pub fn rows(&self, table: Table) -> impl Iterator<Item = (&str, &Value)> {
        let rows = self.fields().filter(|(_, value)| matches!(value, Value::Parts(_)));
        rows.filter_map(move |(name, value)| Some((name.strip_prefix(table.as_str())?, value)))
    }

    /// The report as INFO prints it.
    pub fn info_text(&self) -> String {
        let mut out = String::with_capacity(32 * self.fields.len());
        for (at, (title, first)) in self.sections.iter().enumerate() {
            let end = self.sections.get(at + 1).map_or(self.fields.len(), |(_, next)| *next);
            out.extend([if at > 0 { "\r\n# " } else { "# " }, title, "\r\n"]);

            for (name, value) in &self.fields[*first..end] {
                let start = out.len();
                out.extend([name, ":"]);

                // Most fields are numbers with a fixed name, and need neither `fmt` nor the check below.
                if let (Cow::Borrowed(_), Value::Int(number)) = (name, value) {
                    let mut buffer = [0; I64_TEXT_MAX];
                    out.extend(format_i64(*number, &mut buffer).iter().copied().map(char::from));
                    out.push_str("\r\n");
                    continue;
                }

                // Writing to a string cannot fail.
                let _ = write!(out, "{value}");
                // Names and values may come from clients. None of them may begin a line of its own.
                if !out.as_bytes()[start..].iter().all(|byte| (b' '..=b'~').contains(byte)) {
                    let line = out.split_off(start);
                    out.push_str(&line.replace(char::is_control, "_"));
                }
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
        fields!(report, LOADING: true, USED_CPU_SYS: Value::Real(1.256, 2), CLUSTER_STATE: "ok");
        report.begin("Empty");
        report.begin("Keyspace");
        report.add_row(Table::DB, 3, parts!(KEYS: 7, EXPIRES: 0));
        let text = "# One\r\nloading:1\r\nused_cpu_sys:1.26\r\ncluster_state:ok\r\n\r\n# Empty\r\n\r\n\
                    # Keyspace\r\ndb3:keys=7,expires=0\r\n";
        assert_eq!(report.info_text(), text);
        assert_eq!(
            (report.number(Field::USED_CPU_SYS), report.text(Field::CLUSTER_STATE)),
            (1.256, "ok")
        );
        let (db, counts) = report.rows(Table::DB).next().unwrap();
        assert_eq!((db, counts.part(Part::KEYS)), ("3", Some(&Value::Int(7))));
    }
}
