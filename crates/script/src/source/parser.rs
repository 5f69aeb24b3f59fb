//! The state of the parser: tokens in and out, scopes, and limits. `statement` and `expression` have
//! the grammar.
//!
//! Both this parser and Luau's compiler recurse, and a stack overflow ends the process.
//! [`LEVELS_MAX`] bounds the parser. A chain such as `a.b.c` needs no recursion here, but makes the
//! compiler's syntax tree higher. So each rule returns the height of its tree, which [`HEIGHT_MAX`]
//! bounds.
//!
//! A rule for an expression leaves its node on the stack [`Parser::operands`]. The rule that contains it takes
//! it from there, and a statement takes all that its expressions have left.

use std::ops::Range;

use ochre_base::token;

use super::Checked;
use super::error::{Problem, SyntaxError};
use super::tree::{Chunk, Expression, LocalId, Statement};
use crate::tokens::{KEYWORDS, Lexer, Token};

/// Maximum nesting of blocks and expressions, as in Lua 5.1.
const LEVELS_MAX: usize = 200;
/// Maximum locals of one function, as in Lua 5.1.
const LOCALS_MAX: usize = 200;
/// Maximum upvalues of one function, as in Lua 5.1.
const UPVALUES_MAX: usize = 60;
/// Maximum height of the syntax tree.
const HEIGHT_MAX: Height = 1200;
/// Maximum locals of a function together with those around it. Bounds the cost of resolving a name.
const SCOPE_MAX: usize = 1000;

/// The memory budget is checked after so many tokens.
const TOKENS_PER_CHECK: usize = 1024;

/// The height of a syntax tree.
pub(super) type Height = usize;

pub(super) type Parsed<T = Height> = Result<T, Box<SyntaxError>>;

/// Parses Lua 5.1. Returns its text for Luau, and its tree.
pub(super) fn parse(code: &[u8]) -> Parsed<(Checked, Chunk<'_>)> {
    let mut parser = Parser {
        lexer: Lexer::new(code),
        token: None,
        out: Vec::new(),
        out_line: 1,
        tokens: 0,
        is_call_certain: false,
        levels: 0,
        locals: Vec::new(),
        declared: 0,
        operands: Vec::new(),
        function: Function { has_varargs: true, ..Function::default() },
        outer: Vec::new(),
        arg_places: Vec::new(),
    };

    parser.skip()?;
    parser.block()?;
    if parser.token.is_some() {
        return parser.fail(Problem::Expected("<eof>"));
    }

    let Parser { out, tokens, arg_places, function, declared, operands, .. } = parser;
    assert!(operands.is_empty(), "the proof must see every expression");
    let chunk = Chunk { statements: function.statements, locals: declared };

    let needs_pack = !arg_places.is_empty();
    let text = if needs_pack { with_arg(&out, arg_places) } else { out };
    Ok((Checked { text, tokens, is_prelude: false, needs_pack }, chunk))
}

/// Inserts the declarations of `arg`. They use no global, because a script may hide any.
fn with_arg(text: &[u8], mut places: Vec<ArgPlace>) -> Vec<u8> {
    // A text cannot contain its own hash, so this name is free.
    let pack = format!("_{}", crate::sha1_hex(text).escape_ascii());
    let filled = format!("local arg={pack}(...);");
    let mut out = format!("local {pack}=...;return function(...) ").into_bytes();

    places.sort_unstable_by_key(|place| place.offset);
    let mut copied = 0;
    for ArgPlace { offset, is_nil } in places {
        out.extend_from_slice(&text[copied..offset]);
        out.extend_from_slice(if is_nil { b"local arg;" } else { filled.as_bytes() });
        copied = offset;
    }

    out.extend_from_slice(&text[copied..]);
    out.extend_from_slice(b" end");
    out
}

/// The start of a function body that uses the implicit local `arg`.
pub(super) struct ArgPlace {
    /// The position in the output.
    pub(super) offset: usize,
    /// Lua 5.1 leaves `arg` nil in a function that also uses `...`.
    pub(super) is_nil: bool,
}

/// A local variable in scope.
pub(super) struct Local<'t> {
    name: &'t [u8],
    id: LocalId,
    pub(super) is_used: bool,
}

/// A function whose end has not been read yet.
#[derive(Default)]
pub(super) struct Function<'t> {
    /// The first line; 0 for the top level.
    line: usize,
    /// The index of the function's first variable in [`Parser::locals`].
    first_local: usize,
    /// The variables of outer functions that this one uses.
    upvalues: Vec<usize>,
    /// Number of loops around the current token.
    pub(super) loops: usize,
    pub(super) has_varargs: bool,
    pub(super) uses_varargs: bool,
    pub(super) statements: Vec<Statement<'t>>,
}

pub(super) struct Parser<'t> {
    pub(super) lexer: Lexer<'t>,
    /// The next token; `None` at the end of the text.
    pub(super) token: Option<Token<'t>>,
    pub(super) out: Vec<u8>,
    /// The line of the last token in `out`.
    pub(super) out_line: usize,
    tokens: usize,
    /// The next call begins a field of a table. Only there may a line break precede its parenthesis.
    pub(super) is_call_certain: bool,
    levels: usize,
    /// The visible variables, innermost last.
    pub(super) locals: Vec<Local<'t>>,
    /// Number of the locals that have been declared so far.
    pub(super) declared: usize,
    /// The parsed expressions that are not yet part of another node.
    pub(super) operands: Vec<Expression<'t>>,
    pub(super) function: Function<'t>,
    /// The functions around `function`, innermost last.
    outer: Vec<Function<'t>>,
    pub(super) arg_places: Vec<ArgPlace>,
}

/// Tokens.
impl<'t> Parser<'t> {
    pub(super) fn fail<T>(&self, problem: Problem) -> Parsed<T> {
        let near = self.lexer.spelling.clone();
        Err(Box::new(SyntaxError { problem, line: self.lexer.line, near }))
    }

    /// The next token if it is a word or sign; otherwise empty.
    pub(super) fn word(&self) -> &'t [u8] {
        match self.token {
            Some(Token::Name(word) | Token::Sign(word)) => word,
            _ => b"",
        }
    }

    pub(super) fn sees_name(&self) -> bool {
        let Some(Token::Name(name)) = self.token else { return false };
        !KEYWORDS.iter().any(|keyword| keyword.as_bytes() == name)
    }

    /// Consumes the next token without writing it.
    pub(super) fn skip(&mut self) -> Parsed<()> {
        self.tokens += 1;
        // The reservation covers the next growth of the longest list of nodes.
        if self.tokens.is_multiple_of(TOKENS_PER_CHECK)
            && token::reserve(self.tokens * size_of::<Statement<'_>>()).is_err()
        {
            return self.fail(Problem::NoMemory);
        }

        self.token = self.lexer.read().or_else(|error| self.fail(Problem::Malformed(error)))?;
        Ok(())
    }

    /// Consumes the next token, and writes it on its line.
    pub(super) fn accept(&mut self) -> Parsed<()> {
        self.out.extend(std::iter::repeat_n(b'\n', self.lexer.line - self.out_line));
        self.out_line = self.lexer.line;

        match self.token {
            Some(Token::Text(_)) => write_string(&mut self.out, self.lexer.string_value()),
            Some(Token::Number(f64::INFINITY)) => self.write(b"1e999"),
            Some(Token::Number(number)) => self.write(format!("{number:e}").as_bytes()),
            _ => self.write(self.word()),
        }
        self.skip()
    }

    pub(super) fn write(&mut self, text: &[u8]) {
        self.out.extend_from_slice(text);
        self.out.push(b' ');
    }

    /// Inserts text at an earlier position of the output.
    pub(super) fn insert(&mut self, offset: usize, text: &[u8]) {
        self.out.splice(offset..offset, text.iter().copied());

        // The functions that have ended after `offset` are the last in the list.
        for place in self.arg_places.iter_mut().rev().take_while(|place| place.offset > offset) {
            place.offset += text.len();
        }
    }

    /// Accepts the next token if it is this word or sign.
    pub(super) fn eat(&mut self, word: &str) -> Parsed<bool> {
        let is_next = self.word() == word.as_bytes();
        if is_next {
            self.accept()?;
        }
        Ok(is_next)
    }

    pub(super) fn expect(&mut self, word: &'static str) -> Parsed<()> {
        if self.eat(word)? { Ok(()) } else { self.fail(Problem::Expected(word)) }
    }

    /// Accepts the end of a bracket or block that has begun on `line`.
    pub(super) fn close(
        &mut self,
        open: &'static str,
        close: &'static str,
        line: usize,
    ) -> Parsed<()> {
        if self.word() != close.as_bytes() && line != self.lexer.line {
            return self.fail(Problem::Unclosed { open, close, line });
        }
        self.expect(close)
    }

    /// Accepts an identifier.
    pub(super) fn name(&mut self) -> Parsed<&'t [u8]> {
        if !self.sees_name() {
            return self.fail(Problem::Expected("<name>"));
        }

        let name = self.word();
        self.accept()?;
        Ok(name)
    }
}

/// The tree.
impl<'t> Parser<'t> {
    /// Runs a rule. Returns the nodes of the expressions that it has parsed, and its height.
    pub(super) fn nodes_of(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Parsed,
    ) -> Parsed<(Vec<Expression<'t>>, Height)> {
        let first = self.operands.len();
        let height = parse(self)?;
        Ok((self.operands.split_off(first), height))
    }

    /// Takes the node of the expression that has just been parsed.
    pub(super) fn last_node(&mut self) -> Expression<'t> {
        self.operands.pop().expect("each expression leaves a node")
    }

    /// Runs a rule whose expressions are only evaluated.
    pub(super) fn evaluate(&mut self, parse: impl FnOnce(&mut Self) -> Parsed) -> Parsed {
        let (nodes, height) = self.nodes_of(parse)?;
        self.function.statements.push(Statement::Evaluate(nodes));
        Ok(height)
    }
}

/// Scopes and limits.
impl<'t> Parser<'t> {
    /// Runs `parse` one level deeper. Every recursion of the grammar passes through here.
    pub(super) fn nested(&mut self, parse: impl FnOnce(&mut Self) -> Parsed) -> Parsed {
        if self.levels == LEVELS_MAX {
            return self.fail(Problem::TooDeep);
        }

        self.levels += 1;
        let height = parse(self)?;
        self.levels -= 1;

        if height > HEIGHT_MAX { self.fail(Problem::TooDeep) } else { Ok(height) }
    }

    /// Fails if the current function has too many of something.
    fn limit(&self, count: usize, limit: usize, what: &'static str) -> Parsed<()> {
        if count > limit {
            return self.fail(Problem::TooMany { what, limit, line: self.function.line });
        }
        Ok(())
    }

    /// Fails if an assignment may not have `count` targets after its first.
    pub(super) fn check_targets(&self, count: usize) -> Parsed<()> {
        self.limit(count, LEVELS_MAX - self.levels, "variables in assignment")
    }

    /// Fails if there is no room for `count` more locals.
    pub(super) fn check_locals(&self, count: usize) -> Parsed<()> {
        let in_scope = self.locals.len() + count;
        self.limit(in_scope - self.function.first_local, LOCALS_MAX, "local variables")?;
        self.limit(in_scope, SCOPE_MAX, "variables in scope")
    }

    pub(super) fn declare(&mut self, names: &[&'t [u8]]) -> Parsed<Range<LocalId>> {
        self.check_locals(names.len())?;
        let ids = self.declared..self.declared + names.len();
        self.declared = ids.end;
        self.locals.extend(names.iter().zip(ids.clone()).map(|(name, id)| Local {
            name,
            id,
            is_used: false,
        }));
        Ok(ids)
    }

    /// Accepts the name of a variable, and records its use.
    pub(super) fn variable(&mut self) -> Parsed<()> {
        let name = self.name()?;
        let index = self.locals.iter().rposition(|local| local.name == name);
        self.operands.push(Expression::Name(name, index.map(|index| self.locals[index].id)));
        let Some(index) = index else { return Ok(()) };
        self.locals[index].is_used = true;

        for function in self.outer.iter_mut().chain(std::iter::once(&mut self.function)).rev() {
            if function.first_local <= index || function.upvalues.contains(&index) {
                break;
            }
            if function.upvalues.len() == UPVALUES_MAX {
                let line = function.line;
                return self.fail(Problem::TooMany { what: "upvalues", limit: UPVALUES_MAX, line });
            }
            function.upvalues.push(index);
        }
        Ok(())
    }

    pub(super) fn begin_function(&mut self, line: usize) {
        let function = Function { line, first_local: self.locals.len(), ..Function::default() };
        self.outer.push(std::mem::replace(&mut self.function, function));
    }

    /// Ends the function, which becomes an operand.
    pub(super) fn end_function(&mut self, parameters: Range<LocalId>) {
        self.locals.truncate(self.function.first_local);
        let ended = std::mem::replace(&mut self.function, self.outer.pop().unwrap_or_default());
        self.operands.push(Expression::Function(parameters, ended.statements));
    }
}

/// Writes a string literal on one line.
fn write_string(out: &mut Vec<u8>, value: &[u8]) {
    out.push(b'"');
    for &byte in value {
        match byte {
            b'"' | b'\\' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            0 => out.extend_from_slice(b"\\000"),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}
