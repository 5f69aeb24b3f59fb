//! The FILTER expressions of VSIM, such as `.year >= 1980 and .genre in ["drama", "crime"]`.
//!
//! An expression is compiled to postfix steps by the shunting-yard algorithm, and runs on a stack.
//! Neither phase recurses. Operators, from the tightest binding:
//!
//! ```text
//! not !      **      * / %      + -      == != < <= > >= in      and &&      or ||
//! ```
//!
//! Two texts are equal if their bytes are. All other comparisons and arithmetic use numbers: a
//! text counts as the number that it spells, and anything else as 0. An element does not match if
//! it lacks any field that the expression names, even behind an `or`.
//!
//! Source: the documentation of filter expressions, and the replies of Redis 8.8.

mod json;
mod lex;

use std::borrow::Cow;

use ochre_base::num::parse_f64;

use self::lex::{Lexer, Token};

/// The longest expression, in bytes.
const TEXT_MAX: usize = 64 << 10;
/// Maximum number of operands and operators in an expression. A list counts as one.
const STEPS_MAX: usize = 4096;
/// The longest text that is read as a number, as in Redis.
const NUMBER_MAX: usize = 255;

/// A compiled expression. Its steps leave exactly one value on the stack.
#[derive(Debug)]
pub(crate) struct Filter<'a> {
    steps: Vec<Step<'a>>,
}

/// The reason why an expression was refused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Invalid<'a> {
    /// A syntax error, with the text that the reply quotes.
    Near(&'a [u8]),
    /// The expression exceeds a limit.
    TooLong,
}

#[derive(Debug)]
enum Step<'a> {
    Literal(Value<'a>),
    Field(&'a [u8]),
    Not,
    Binary(Binary),
}

#[derive(Debug, Clone, PartialEq)]
enum Value<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Vec<Value<'a>>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Binary {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

impl<'a> Filter<'a> {
    /// Compiles an expression.
    pub(crate) fn compile(text: &'a [u8]) -> Result<Self, Invalid<'a>> {
        if text.len() > TEXT_MAX {
            return Err(Invalid::TooLong);
        }
        // Redis quotes the whole expression unless the error is in the middle of it.
        let near = |rest: &'a [u8]| Invalid::Near(if rest.is_empty() { text } else { rest });
        let mut lexer = Lexer::new(text);
        let tokens = lexer.tokens().ok_or_else(|| near(lexer.rest()))?;
        let steps = postfix(tokens).filter(|steps| is_balanced(steps)).ok_or(near(b""))?;
        if steps.len() > STEPS_MAX { Err(Invalid::TooLong) } else { Ok(Self { steps }) }
    }

    /// Whether the expression is true for these attributes.
    pub(crate) fn matches(&self, attributes: &[u8]) -> bool {
        self.run(attributes) == Some(true)
    }

    fn run(&self, attributes: &[u8]) -> Option<bool> {
        let mut stack: Vec<Cow<'_, Value<'_>>> = Vec::new();
        for step in &self.steps {
            let value = match step {
                Step::Literal(value) => Cow::Borrowed(value),
                Step::Field(name) => Cow::Owned(json::field(attributes, name)?),
                Step::Not => Cow::Owned(Value::Number((!stack.pop()?.is_true()).into())),
                Step::Binary(operator) => {
                    let right = stack.pop()?;
                    let left = stack.pop()?;
                    Cow::Owned(Value::Number(operator.apply(&left, &right)))
                }
            };
            stack.push(value);
        }
        debug_assert_eq!(stack.len(), 1, "a compiled expression is balanced");
        Some(stack.pop()?.is_true())
    }
}

/// Converts tokens to postfix order. Fails if the parentheses do not match.
fn postfix(tokens: Vec<Token<'_>>) -> Option<Vec<Step<'_>>> {
    let mut steps = Vec::new();
    // `None` stands for an open parenthesis.
    let mut waiting = Vec::<Option<Step<'_>>>::new();
    for token in tokens {
        match token {
            Token::Open => waiting.push(None),
            Token::Close => {
                while let Some(step) = waiting.pop()? {
                    steps.push(step);
                }
            }
            Token::Step(step @ (Step::Literal(_) | Step::Field(_))) => steps.push(step),
            Token::Step(step) => {
                // Only `**` groups from the right.
                let least = step.binding() + u8::from(matches!(step, Step::Binary(Binary::Power)));
                let is_due = |top: &mut Option<Step<'_>>| {
                    top.as_ref().is_some_and(|top| top.binding() >= least)
                };
                while let Some(Some(due)) = waiting.pop_if(is_due) {
                    steps.push(due);
                }
                waiting.push(Some(step));
            }
        }
    }

    for step in waiting.into_iter().rev() {
        steps.push(step?);
    }
    Some(steps)
}

/// Whether each operator finds its operands, and one value is left.
fn is_balanced(steps: &[Step<'_>]) -> bool {
    let depth = steps.iter().try_fold(0_usize, |depth, step| {
        let operands = match step {
            Step::Literal(_) | Step::Field(_) => 0,
            Step::Not => 1,
            Step::Binary(_) => 2,
        };
        Some(depth.checked_sub(operands)? + 1)
    });
    depth == Some(1)
}

impl Step<'_> {
    /// The precedence of an operator. A larger number binds more tightly.
    fn binding(&self) -> u8 {
        match self {
            Self::Binary(Binary::Or) => 0,
            Self::Binary(Binary::And) => 1,
            Self::Binary(Binary::Add | Binary::Subtract) => 3,
            Self::Binary(Binary::Multiply | Binary::Divide | Binary::Remainder) => 4,
            Self::Binary(Binary::Power) => 5,
            Self::Binary(_) => 2,
            Self::Not | Self::Literal(_) | Self::Field(_) => 6,
        }
    }
}

impl Binary {
    fn apply(self, left: &Value<'_>, right: &Value<'_>) -> f64 {
        match self {
            Self::Or => (left.is_true() || right.is_true()).into(),
            Self::And => (left.is_true() && right.is_true()).into(),
            Self::Equal => left.equals(right).into(),
            Self::NotEqual => (!left.equals(right)).into(),
            Self::Less => (left.number() < right.number()).into(),
            Self::LessOrEqual => (left.number() <= right.number()).into(),
            Self::Greater => (left.number() > right.number()).into(),
            Self::GreaterOrEqual => (left.number() >= right.number()).into(),
            Self::In => right.contains(left).into(),
            Self::Add => left.number() + right.number(),
            Self::Subtract => left.number() - right.number(),
            Self::Multiply => left.number() * right.number(),
            Self::Divide => left.number() / right.number(),
            Self::Remainder => left.number() % right.number(),
            Self::Power => left.number().powf(right.number()),
        }
    }
}

impl Value<'_> {
    fn is_true(&self) -> bool {
        match self {
            Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(_) => true,
        }
    }

    fn number(&self) -> f64 {
        match self {
            Self::Number(number) => *number,
            Self::Text(text) if text.len() <= NUMBER_MAX => {
                // Only the second parser reads hexadecimal numbers.
                let text = text.trim_ascii_start();
                decimal(text).or_else(|| parse_f64(text)).unwrap_or(0.0)
            }
            _ => 0.0,
        }
    }

    fn equals(&self, other: &Value<'_>) -> bool {
        match (self, other) {
            (Self::Text(a), Value::Text(b)) => a == b,
            (Self::Null, Value::Null) => true,
            (Self::Null, _) | (_, Value::Null) => false,
            _ => self.number() == other.number(),
        }
    }

    fn contains(&self, part: &Value<'_>) -> bool {
        match (self, part) {
            (Self::List(items), _) => items.iter().any(|item| item.equals(part)),
            // The search of `str` takes linear time; a comparison of windows would not.
            (Self::Text(text), Value::Text(part)) => {
                String::from_utf8_lossy(text).contains(&*String::from_utf8_lossy(part))
            }
            _ => false,
        }
    }
}

/// Parses a decimal number. One that is too large is infinite.
fn decimal(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok().filter(|text| text.len() <= NUMBER_MAX)?.parse().ok()
}

/// The unread part of an expression or of attributes.
#[derive(Debug)]
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    /// Skips white space. Returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.0 = self.0.trim_ascii_start();
        self.0.first().copied()
    }

    /// Skips white space, and then `word` if it follows. Returns whether it does.
    fn take(&mut self, word: &str) -> bool {
        self.peek();
        let Some(rest) = self.0.strip_prefix(word.as_bytes()) else { return false };
        self.0 = rest;
        true
    }

    /// Takes `word`; `None` if something else follows.
    fn need(&mut self, word: &str) -> Option<()> {
        if self.take(word) { Some(()) } else { None }
    }

    /// Takes the bytes that `belongs` accepts.
    fn run(&mut self, belongs: impl Fn(u8) -> bool) -> &'a [u8] {
        let len = self.0.iter().take_while(|byte| belongs(**byte)).count();
        let (run, rest) = self.0.split_at(len);
        self.0 = rest;
        run
    }

    /// Takes a string that begins with its quote. Returns its content with the escapes as they are.
    fn quoted(&mut self) -> Option<&'a [u8]> {
        let (quote, text) = self.0.split_first()?;
        self.0 = b"";
        let mut end = 0;
        while text.get(end)? != quote {
            end += if text[end] == b'\\' { 2 } else { 1 };
        }
        self.0 = &text[end + 1..];
        Some(&text[..end])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MOVIE: &[u8] = br#"{"year": 1984, "cast": {"a": "]"}, "tags": ["x", 2], "name": "A\"B"}"#;

    #[test]
    fn operators_bind_and_convert_as_in_redis() {
        let holds = |text: &str| Filter::compile(text.as_bytes()).unwrap().matches(MOVIE);
        for text in [
            ".year >= 1980 and .year < 1990",
            "1 or 0 and 0",
            "2 ** 3 ** 2 == 512 && 8 - 2 - 2 == 4",
            ".year -4 == 1980",
            "'x' in .tags and '2.0' in .tags",
            r#"'"' in .name"#,
            "not (.year in [1, -2,])",
        ] {
            assert!(holds(text), "{text}");
        }
        for text in ["1 or .missing", ".cast", "not 0 == 2", "null == 0", "'a' < 'b'"] {
            assert!(!holds(text), "{text}");
        }
    }

    #[test]
    fn depth_and_length_are_bounded() {
        let nested = format!("{}1{}", "(".repeat(30_000), ")".repeat(30_000));
        assert!(Filter::compile(nested.as_bytes()).unwrap().matches(b""));
        let long = format!("1{}", "+1".repeat(STEPS_MAX));
        assert_eq!(Filter::compile(long.as_bytes()).unwrap_err(), Invalid::TooLong);
        let deep = format!(r#"{{"a":{}"#, "[".repeat(100_000));
        assert!(!Filter::compile(b".a").unwrap().matches(deep.as_bytes()));
    }

    proptest! {
        #[test]
        fn no_input_panics(
            text in r#"(\.a|[-+*!()\[\],'"\\ 1e.<=]|in|or|null){0,8}"#,
            attributes in r#"\{"a":([-\[\]{},:"\\ 1e.]|"a"|null){0,8}"#,
        ) {
            for filter in [text.as_bytes(), b".a", b".b"].map(Filter::compile).iter().flatten() {
                filter.matches(attributes.as_bytes());
            }
        }
    }
}
