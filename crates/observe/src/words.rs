//! Sentences for operators. Each keeps its template, so that the console can translate it.

use std::fmt::{self, Display};

/// An English template with placeholders `{0}`, `{1}` and so on, and their values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Phrase {
    /// The template, which is also the key of its translations.
    pub template: &'static str,
    /// The values of the placeholders. They are not translated.
    pub args: Vec<String>,
}

/// Builds a [`Phrase`] from a template and its values.
#[macro_export]
macro_rules! phrase {
    ($template:literal $(, $arg:expr)* $(,)?) => {
        $crate::words::Phrase { template: $template, args: vec![$($arg.to_string()),*] }
    };
}

impl Display for Phrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for part in self.template.split('{') {
            let filled = part.split_once('}').and_then(|(number, rest)| {
                Some((self.args.get(number.parse::<usize>().ok()?)?.as_str(), rest))
            });
            let (arg, rest) = filled.unwrap_or(("", part));
            write!(f, "{arg}{rest}")?;
        }
        Ok(())
    }
}

/// A count with commas, such as `312,408`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    Vec::from_iter(groups).join(",")
}

/// A number of bytes, such as `1.5 GB`.
pub fn size(bytes: f64) -> String {
    scaled(bytes, &[("B", 1024.0), ("KB", 1024.0), ("MB", 1024.0), ("GB", f64::INFINITY)])
}

/// A length of time, such as `38 ms` or `11 h`.
pub fn duration(seconds: f64) -> String {
    const UNITS: &[(&str, f64)] =
        &[("ms", 1000.0), ("s", 60.0), ("min", 60.0), ("h", 24.0), ("d", f64::INFINITY)];
    scaled(seconds * 1000.0, UNITS)
}

/// Prints a value in the largest fitting unit. Each unit comes with the size of the next.
fn scaled(mut value: f64, units: &[(&str, f64)]) -> String {
    for (unit, next) in units {
        if value < *next {
            let text = format!("{value:.*}", usize::from(value < 10.0));
            return format!("{} {unit}", text.trim_end_matches(".0"));
        }
        value /= next;
    }
    value.to_string()
}

/// A client's bytes as text of at most about `most` bytes. Anything but printable ASCII is escaped.
pub fn shown(bytes: &[u8], most: usize) -> String {
    let cut = if bytes.len() > most { "..." } else { "" };
    format!("{}{cut}", bytes[..bytes.len().min(most)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_replaced_only_once() {
        assert_eq!(
            phrase!("{1} from {0}.", "{1}", count(1_312_408)).to_string(),
            "1,312,408 from {1}."
        );
        assert_eq!([size(1536.0), size(5e13), duration(0.038)], ["1.5 KB", "46566 GB", "38 ms"]);
        assert_eq!([duration(60.0), duration(39_600.0)], ["1 min", "11 h"]);
        assert_eq!(shown(b"a\n\xffbc", 4), "a\\n\\xffb...");
    }
}
