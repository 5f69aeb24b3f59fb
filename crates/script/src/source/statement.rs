//! The statements of Lua 5.1. Source: section 8 of its reference manual.

use super::error::Problem;
use super::expression::Kind;
use super::parser::{ArgPlace, Parsed, Parser};
use super::tree::Statement;

/// A `for` loop keeps its state in three locals without names.
const LOOP_STATE: &[&[u8]] = &[b"", b"", b""];

impl<'t> Parser<'t> {
    /// Parses statements in a scope of their own.
    pub(super) fn block(&mut self) -> Parsed {
        let visible = self.locals.len();
        let height = self.nested(Self::statements)?;
        self.locals.truncate(visible);
        Ok(height)
    }

    fn ends_block(&self) -> bool {
        self.token.is_none() || matches!(self.word(), b"end" | b"else" | b"elseif" | b"until")
    }

    fn statements(&mut self) -> Parsed {
        let mut height = 0;
        let mut was_last = false;
        while !was_last && !self.ends_block() {
            was_last = matches!(self.word(), b"return" | b"break");
            height = height.max(1 + self.statement()?);
            if !self.eat(";")? {
                self.write(b";");
            }
        }
        Ok(1 + height)
    }

    fn statement(&mut self) -> Parsed {
        let line = self.lexer.line;
        if self.eat("local")? {
            self.local()
        } else if self.eat("if")? {
            self.branches(line)
        } else if self.eat("for")? {
            self.for_loop(line)
        } else if self.eat("while")? {
            let condition = self.evaluate(Self::expression)?;
            Ok(condition.max(self.loop_body("while", line)?))
        } else if self.eat("repeat")? {
            self.repeat_loop(line)
        } else if self.eat("do")? {
            let height = self.block()?;
            self.close("do", "end", line)?;
            Ok(height)
        } else if self.eat("function")? {
            self.function_statement(line)
        } else if self.eat("return")? {
            if self.ends_block() || self.word() == b";" {
                Ok(0)
            } else {
                self.evaluate(Self::expressions)
            }
        } else if self.eat("break")? {
            if self.function.loops == 0 { self.fail(Problem::NoLoop) } else { Ok(0) }
        } else {
            self.call_or_assignment()
        }
    }

    /// Parses the names of new locals.
    fn names(&mut self) -> Parsed<Vec<&'t [u8]>> {
        let mut names = Vec::new();
        while names.is_empty() || self.eat(",")? {
            names.push(self.name()?);
            self.check_locals(names.len())?;
        }
        Ok(names)
    }

    fn local(&mut self) -> Parsed {
        if self.eat("function")? {
            let name = self.name()?;
            let ids = self.declare(&[name])?;
            let (function, height) =
                self.nodes_of(|parser| parser.body(false, parser.lexer.line))?;
            self.function.statements.push(Statement::Local(ids, function));
            return Ok(height);
        }

        let names = self.names()?;
        let (values, height) =
            if self.eat("=")? { self.nodes_of(Self::expressions)? } else { (Vec::new(), 0) };
        let ids = self.declare(&names)?;
        self.function.statements.push(Statement::Local(ids, values));
        Ok(height)
    }

    fn branches(&mut self, line: usize) -> Parsed {
        let mut height = 0;
        // Each `elseif` is a child of the branch before it.
        let mut branches = 0;
        while branches == 0 || self.eat("elseif")? {
            branches += 1;
            let condition = self.evaluate(Self::expression)?;
            self.expect("then")?;
            height = height.max(branches + condition.max(self.block()?));
        }

        if self.eat("else")? {
            height = height.max(branches + self.block()?);
        }
        self.close("if", "end", line)?;
        Ok(height)
    }

    fn for_loop(&mut self, line: usize) -> Parsed {
        let names = self.names()?;
        let is_generic = names.len() > 1 || self.word() == b"in";
        let (values, header) = if is_generic {
            self.expect("in")?;
            self.nodes_of(Self::expressions)?
        } else if self.eat("=")? {
            self.nodes_of(Self::range)?
        } else {
            return self.fail(Problem::ExpectedEither("=", "in"));
        };

        let visible = self.locals.len();
        self.declare(LOOP_STATE)?;
        let ids = self.declare(&names)?;
        let statement =
            if is_generic { Statement::ForIn(ids, values) } else { Statement::Evaluate(values) };
        self.function.statements.push(statement);

        let body = self.loop_body("for", line)?;
        self.locals.truncate(visible);
        Ok(header.max(body))
    }

    /// Parses the start, limit and step of a numeric loop.
    fn range(&mut self) -> Parsed {
        let start = self.expression()?;
        self.expect(",")?;
        let limit = self.expression()?;
        let step = if self.eat(",")? { self.expression()? } else { 0 };
        Ok(start.max(limit).max(step))
    }

    fn loop_body(&mut self, keyword: &'static str, line: usize) -> Parsed {
        self.expect("do")?;

        self.function.loops += 1;
        let height = self.block()?;
        self.function.loops -= 1;

        self.close(keyword, "end", line)?;
        Ok(height)
    }

    fn repeat_loop(&mut self, line: usize) -> Parsed {
        let visible = self.locals.len();
        self.function.loops += 1;
        let body = self.nested(Self::statements)?;
        self.function.loops -= 1;
        self.close("repeat", "until", line)?;

        // The condition sees the locals of the body.
        let condition = self.evaluate(Self::expression)?;
        self.locals.truncate(visible);
        Ok(body.max(condition))
    }

    /// Parses `function a.b:c() ... end` after its first word.
    fn function_statement(&mut self, line: usize) -> Parsed {
        self.variable()?;
        let target = self.last_node();

        let mut height = 1;
        let mut is_method = false;
        while !is_method && matches!(self.word(), b"." | b":") {
            is_method = self.word() == b":";
            self.accept()?;
            self.name()?;
            height += 1;
        }

        let (function, body) = self.nodes_of(|parser| parser.body(is_method, line))?;
        self.function.statements.push(Statement::Assign(vec![target], function));
        Ok(height.max(body))
    }

    /// Parses the parameters and block of a function.
    pub(super) fn body(&mut self, is_method: bool, line: usize) -> Parsed {
        self.begin_function(line);
        let first_parameter = self.declared;
        if is_method {
            self.declare(&[b"self"])?;
        }

        self.expect("(")?;
        if self.word() != b")" {
            self.parameters()?;
        }
        self.expect(")")?;
        // The implicit `arg` is declared last, and is no argument.
        let parameters = first_parameter..self.declared - usize::from(self.function.has_varargs);

        let offset = self.out.len();
        let height = self.block()?;
        self.close("function", "end", line)?;

        if self.function.has_varargs && self.locals.last().is_some_and(|arg| arg.is_used) {
            self.arg_places.push(ArgPlace { offset, is_nil: self.function.uses_varargs });
        }
        self.end_function(parameters);
        Ok(1 + height)
    }

    fn parameters(&mut self) -> Parsed<()> {
        while self.sees_name() {
            let name = self.name()?;
            self.declare(&[name])?;
            if !self.eat(",")? {
                return Ok(());
            }
        }

        if !self.eat("...")? {
            return self.fail(Problem::ExpectedParameter);
        }
        self.function.has_varargs = true;
        self.declare(&[b"arg"]).map(drop)
    }

    fn call_or_assignment(&mut self) -> Parsed {
        let start = self.out.len();
        let mut height = 0;
        let mut targets = Vec::new();
        // The targets that are plain names, each after a comma.
        let mut names = Vec::new();

        while targets.is_empty() || self.eat(",")? {
            let name = self.sees_name().then(|| self.word());
            let (kind, target) = self.suffixed()?;
            let node = self.last_node();
            self.check_targets(targets.len())?;
            match kind {
                Kind::Call if targets.is_empty() => {
                    self.function.statements.push(Statement::Evaluate(vec![node]));
                    return Ok(target);
                }
                Kind::Variable => height = height.max(target),
                _ => return self.fail(Problem::NotAssignable),
            }

            if let Some(name) = name.filter(|_| target == 1) {
                names.push(b',');
                names.extend_from_slice(name);
            }
            targets.push(node);
        }

        self.expect("=")?;
        let first_value = self.out.len();
        let (values, value_height) = self.nodes_of(Self::expressions)?;

        // Luau writes a local before it evaluates the next value, unless a later value names it.
        if values.len() > 1 && !names.is_empty() {
            if values.len() >= targets.len() {
                // Surplus names cost no instruction.
                self.write(&names);
            } else {
                // The last value may have several results, so it must stay the last. Luau looks at
                // the values of fields after those of locals.
                self.insert(first_value, &[b"false and {0", &names[..], b"},"].concat());
                self.insert(start, b"({}).x,");
            }
        }

        self.function.statements.push(Statement::Assign(targets, values));
        Ok(height.max(value_height))
    }
}
