//! The expressions of Lua 5.1. Source: sections 2.5 and 8 of its reference manual.

use super::error::Problem;
use super::parser::{Height, Parsed, Parser};
use crate::tokens::Token;

/// The precedence of `not`, `#` and the sign.
const UNARY: u8 = 7;

/// The role that an expression can have at the start of a statement.
pub(super) enum Kind {
    Variable,
    Call,
    Parenthesized,
}

/// The precedence of a binary operator; 0 for any other token.
fn precedence(word: &[u8]) -> u8 {
    match word {
        b"or" => 1,
        b"and" => 2,
        b"<" | b">" | b"<=" | b">=" | b"~=" | b"==" => 3,
        b".." => 4,
        b"+" | b"-" => 5,
        b"*" | b"/" | b"%" => 6,
        b"^" => 8,
        _ => 0,
    }
}

impl Parser<'_> {
    /// Parses one or more expressions separated by commas.
    pub(super) fn expressions(&mut self) -> Parsed {
        Ok(self.counted_expressions()?.1)
    }

    /// Like [`Parser::expressions`], and also returns their number.
    pub(super) fn counted_expressions(&mut self) -> Parsed<(usize, Height)> {
        let mut count = 1;
        let mut height = self.expression()?;
        while self.eat(",")? {
            count += 1;
            height = height.max(self.expression()?);
        }
        Ok((count, height))
    }

    pub(super) fn expression(&mut self) -> Parsed {
        self.operators_above(0)
    }

    /// Parses an expression up to the first operator whose precedence is `floor` or lower.
    fn operators_above(&mut self, floor: u8) -> Parsed {
        self.nested(|parser| {
            let mut height = parser.operand()?;
            while precedence(parser.word()) > floor {
                let operator = parser.word();
                parser.accept()?;

                let is_right_associative = matches!(operator, b".." | b"^");
                let right_floor = precedence(operator) - u8::from(is_right_associative);
                height = 1 + height.max(parser.operators_above(right_floor)?);
            }
            Ok(height)
        })
    }

    fn operand(&mut self) -> Parsed {
        match self.token {
            Some(Token::Text(_) | Token::Number(_) | Token::Name(b"nil" | b"true" | b"false")) => {
                self.accept()?;
                Ok(1)
            }
            Some(Token::Name(b"not") | Token::Sign(b"-" | b"#")) => {
                self.accept()?;
                Ok(1 + self.operators_above(UNARY)?)
            }
            Some(Token::Sign(b"...")) if !self.function.has_varargs => {
                self.fail(Problem::NoVarargs)
            }
            Some(Token::Sign(b"...")) => {
                self.function.uses_varargs = true;
                self.accept()?;
                Ok(1)
            }
            Some(Token::Sign(b"{")) => self.table(),
            Some(Token::Name(b"function")) => {
                self.accept()?;
                Ok(1 + self.body(false, self.lexer.line)?)
            }
            _ => Ok(self.suffixed()?.1),
        }
    }

    fn table(&mut self) -> Parsed {
        let line = self.lexer.line;
        self.expect("{")?;

        let mut height = 0;
        while self.word() != b"}" {
            if self.word() == b"[" {
                height = height.max(self.index()?);
                self.expect("=")?;
            } else if self.sees_name() {
                let second = self.lexer.peek();
                self.is_call_certain = second == Some(Token::Sign(b"("));
                if second == Some(Token::Sign(b"=")) {
                    self.name()?;
                    self.expect("=")?;
                }
            }

            height = height.max(self.expression()?);
            if !self.eat(",")? && !self.eat(";")? {
                break;
            }
        }

        self.close("{", "}", line)?;
        Ok(1 + height)
    }

    fn index(&mut self) -> Parsed {
        self.expect("[")?;
        let height = self.expression()?;
        self.expect("]")?;
        Ok(height)
    }

    /// Parses a name or parenthesized expression, and the fields, indices and calls after it.
    pub(super) fn suffixed(&mut self) -> Parsed<(Kind, Height)> {
        let (mut kind, mut height) = self.primary()?;
        loop {
            (kind, height) = match self.token {
                Some(Token::Sign(b".")) => {
                    self.accept()?;
                    self.name()?;
                    (Kind::Variable, 1 + height)
                }
                Some(Token::Sign(b"[")) => (Kind::Variable, 1 + height.max(self.index()?)),
                Some(Token::Sign(b":")) => {
                    self.accept()?;
                    self.name()?;
                    (Kind::Call, 2 + height.max(self.arguments()?))
                }
                Some(Token::Sign(b"(" | b"{") | Token::Text(_)) => {
                    (Kind::Call, 1 + height.max(self.arguments()?))
                }
                _ => return Ok((kind, height)),
            };
        }
    }

    fn primary(&mut self) -> Parsed<(Kind, Height)> {
        if self.sees_name() {
            self.variable()?;
            return Ok((Kind::Variable, 1));
        }

        let line = self.lexer.line;
        if !self.eat("(")? {
            return self.fail(Problem::UnexpectedSymbol);
        }
        let height = self.expression()?;
        self.close("(", ")", line)?;
        Ok((Kind::Parenthesized, 1 + height))
    }

    fn arguments(&mut self) -> Parsed {
        let line = self.lexer.line;
        match self.token {
            Some(Token::Sign(b"{") | Token::Text(_)) => self.operand(),
            Some(Token::Sign(b"(")) => {
                if !std::mem::take(&mut self.is_call_certain) && line != self.out_line {
                    return self.fail(Problem::AmbiguousCall);
                }

                // Luau always needs the parenthesis on the function's line.
                self.write(b"(");
                self.skip()?;
                let height = if self.word() == b")" { 0 } else { self.expressions()? };
                self.close("(", ")", line)?;
                Ok(height)
            }
            _ => self.fail(Problem::ExpectedArguments),
        }
    }
}
