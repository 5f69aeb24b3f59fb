//! The expressions of Lua 5.1. Source: sections 2.5 and 8 of its reference manual.

use super::error::Problem;
use super::parser::{Height, Parsed, Parser};
use super::tree::{Expression, Suffix};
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
        let mut height = self.expression()?;
        while self.eat(",")? {
            height = height.max(self.expression()?);
        }
        Ok(height)
    }

    pub(super) fn expression(&mut self) -> Parsed {
        self.operators_above(0)
    }

    /// Parses an expression up to the first operator whose precedence is `floor` or lower.
    fn operators_above(&mut self, floor: u8) -> Parsed {
        self.nested(|parser| {
            let first = parser.operands.len();
            let mut height = parser.operand()?;
            while precedence(parser.word()) > floor {
                let operator = parser.word();
                parser.accept()?;

                let is_right_associative = matches!(operator, b".." | b"^");
                let right_floor = precedence(operator) - u8::from(is_right_associative);
                height = 1 + height.max(parser.operators_above(right_floor)?);
            }

            if parser.operands.len() > first + 1 {
                let operands = parser.operands.split_off(first);
                parser.operands.push(Expression::Operation(operands));
            }
            Ok(height)
        })
    }

    fn operand(&mut self) -> Parsed {
        match self.token {
            Some(Token::Text(_) | Token::Number(_) | Token::Name(b"nil" | b"true" | b"false")) => {
                self.operands.push(match self.token {
                    Some(Token::Text(Some(text))) => Expression::Text(text),
                    Some(Token::Number(number)) => Expression::Number(number),
                    _ => Expression::Constant,
                });
                self.accept()?;
                Ok(1)
            }
            Some(Token::Name(b"not") | Token::Sign(b"-" | b"#")) => {
                let is_length = self.word() == b"#";
                self.accept()?;
                let height = self.operators_above(UNARY)?;
                let operand = self.last_node();
                self.operands.push(if is_length {
                    Expression::Length(operand.into())
                } else {
                    Expression::Operation(vec![operand])
                });
                Ok(1 + height)
            }
            Some(Token::Sign(b"...")) if !self.function.has_varargs => {
                self.fail(Problem::NoVarargs)
            }
            Some(Token::Sign(b"...")) => {
                self.function.uses_varargs = true;
                self.operands.push(Expression::Varargs);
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
        let mut fields = Vec::new();
        while self.word() != b"}" {
            let mut name = None;
            if self.word() == b"[" {
                height = height.max(self.index()?);
                fields.push((None, self.last_node()));
                self.expect("=")?;
            } else if self.sees_name() {
                let second = self.lexer.peek();
                self.is_call_certain = second == Some(Token::Sign(b"("));
                if second == Some(Token::Sign(b"=")) {
                    name = Some(self.name()?);
                    self.expect("=")?;
                }
            }

            height = height.max(self.expression()?);
            fields.push((name, self.last_node()));
            if !self.eat(",")? && !self.eat(";")? {
                break;
            }
        }

        self.close("{", "}", line)?;
        self.operands.push(Expression::Table(fields));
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
        let mut suffixes = Vec::new();
        loop {
            (kind, height) = match self.token {
                Some(Token::Sign(b".")) => {
                    self.accept()?;
                    suffixes.push(Suffix::Field(self.name()?));
                    (Kind::Variable, 1 + height)
                }
                Some(Token::Sign(b"[")) => {
                    let inner = self.index()?;
                    suffixes.push(Suffix::Index(self.last_node()));
                    (Kind::Variable, 1 + height.max(inner))
                }
                Some(Token::Sign(b":")) => {
                    self.accept()?;
                    self.name()?;
                    let (arguments, inner) = self.nodes_of(Self::arguments)?;
                    suffixes.push(Suffix::Method(arguments));
                    (Kind::Call, 2 + height.max(inner))
                }
                Some(Token::Sign(b"(" | b"{") | Token::Text(_)) => {
                    let (arguments, inner) = self.nodes_of(Self::arguments)?;
                    suffixes.push(Suffix::Call(arguments));
                    (Kind::Call, 1 + height.max(inner))
                }
                _ => break,
            };
        }

        if !suffixes.is_empty() {
            let base = self.last_node();
            self.operands.push(Expression::Suffixed(base.into(), suffixes));
        }
        Ok((kind, height))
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
        let (inner, height) = self.nodes_of(Self::expression)?;
        self.close("(", ")", line)?;
        self.operands.push(Expression::Operation(inner));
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
