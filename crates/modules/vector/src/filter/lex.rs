//! The tokens of a filter expression.
//!
//! ```text
//! field    .name of letters, digits, _ and -
//! number   [-]digits with . and e, without a sign in the exponent
//! text     '..' or ".."; a backslash protects the next byte, and both stay in the text
//! list     [number or text, ..]
//! ```
//!
//! A minus begins a number only where an operand is due. After a failure the lexer stands where
//! Redis 8.8 does, because the error quotes the rest.

use super::{Binary, Input, Step, Value, decimal};

/// The spellings of the binary operators. A longer one precedes its prefix.
const OPERATORS: &[(&str, Binary)] = &[
    ("or", Binary::Or),
    ("||", Binary::Or),
    ("and", Binary::And),
    ("&&", Binary::And),
    ("==", Binary::Equal),
    ("!=", Binary::NotEqual),
    ("<=", Binary::LessOrEqual),
    ("<", Binary::Less),
    (">=", Binary::GreaterOrEqual),
    (">", Binary::Greater),
    ("in", Binary::In),
    ("+", Binary::Add),
    ("-", Binary::Subtract),
    ("**", Binary::Power),
    ("*", Binary::Multiply),
    ("/", Binary::Divide),
    ("%", Binary::Remainder),
];

#[derive(Debug)]
pub(super) enum Token<'a> {
    Open,
    Close,
    Step(Step<'a>),
}

#[derive(Debug)]
pub(super) struct Lexer<'a>(Input<'a>);

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a [u8]) -> Self {
        Self(Input(text))
    }

    /// The text that is not read yet.
    pub(super) fn rest(&self) -> &'a [u8] {
        self.0.0
    }

    /// Reads all tokens; `None` at the first error.
    pub(super) fn tokens(&mut self) -> Option<Vec<Token<'a>>> {
        let mut tokens = Vec::new();
        while self.0.peek().is_some() {
            let follows_operand = matches!(
                tokens.last(),
                Some(Token::Close | Token::Step(Step::Literal(_) | Step::Field(_)))
            );
            let literal = |value| Token::Step(Step::Literal(value));
            tokens.push(match self.rest() {
                [b'-', b'0'..=b'9', ..] if !follows_operand => literal(self.scalar()?),
                [b'0'..=b'9' | b'"' | b'\'', ..] => literal(self.scalar()?),
                [b'[', ..] => literal(self.list()?),
                [b'.', next, ..] if is_in_name(*next) => {
                    self.0.take(".");
                    Token::Step(Step::Field(self.0.run(is_in_name)))
                }
                _ => self.word()?,
            });
        }
        Some(tokens)
    }

    fn word(&mut self) -> Option<Token<'a>> {
        let input = &mut self.0;
        Some(if let Some((_, operator)) = OPERATORS.iter().find(|(word, _)| input.take(word)) {
            Token::Step(Step::Binary(*operator))
        } else if input.take("not") || input.take("!") {
            Token::Step(Step::Not)
        } else if input.take("(") {
            Token::Open
        } else if input.take(")") {
            Token::Close
        } else if !input.0.get(4).is_some_and(u8::is_ascii_alphabetic) && input.take("null") {
            Token::Step(Step::Literal(Value::Null))
        } else {
            input.run(|byte| byte.is_ascii_alphabetic() || b"+-*%/!()<>=|&".contains(&byte));
            return None;
        })
    }

    /// Reads a number or a text.
    fn scalar(&mut self) -> Option<Value<'a>> {
        match self.0.peek()? {
            b'"' | b'\'' => Some(Value::Text(self.0.quoted()?.into())),
            b'-' | b'0'..=b'9' => {
                let start = self.rest();
                self.0.take("-");
                self.0.run(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E'));
                decimal(&start[..start.len() - self.rest().len()]).map(Value::Number)
            }
            _ => None,
        }
    }

    fn list(&mut self) -> Option<Value<'a>> {
        self.0.take("[");
        let mut items = Vec::new();
        while !self.0.take("]") {
            items.push(self.scalar()?);
            if !self.0.take(",") && self.0.peek()? != b']' {
                return None;
            }
        }
        Some(Value::List(items))
    }
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-'
}
