//! A one-pass parser of Lua 5.1 that resolves names and collects the facts for the proof. This file
//! has the statements; `expression` has the rest.
//!
//! Every method returns `None` to refuse the text. Syntax that only Luau has (types, `continue`,
//! `if` expressions, compound assignment) does not fit the grammar, so it is refused.

use crate::tokens::{KEYWORDS, Token, tokens};
use crate::vm::Entry;

/// Maximum nesting of blocks and expressions. Bounds the parser's stack.
const DEPTH_MAX: usize = 64;

/// Maximum number of variables in scope. Bounds the cost of resolving a name.
const SCOPE_MAX: usize = 1024;

/// An index into [`Facts::variables`].
pub(super) type VariableId = usize;

/// The index of the token that opens a function's parameters. The top level is 0.
pub(super) type FunctionId = usize;

/// The known origin of an expression's value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Value<'t> {
    /// The argument at this index, from 0, that is passed to a function. KEYS and ARGV count as the
    /// arguments of a script's top level.
    Parameter(FunctionId, usize),
    /// The nil of a local that is declared without a value.
    Unset,
    /// A function literal.
    Function(FunctionId),
    /// A string literal without escapes.
    Text(&'t [u8]),
    /// A local variable, KEYS or ARGV.
    Variable(VariableId),
    /// `redis.call` or `redis.pcall` as the initial value of a local, which may then only be called.
    Caller,
    /// Any other global variable.
    Global,
    /// `list[index]`, with the index if it is known. In a variable it may also be nil.
    Element(VariableId, Option<usize>),
    /// `unpack(list)`.
    Elements(VariableId),
    /// Any number of unknown values: a call or `...`.
    Many,
    /// One unknown value.
    Unknown,
}

impl Value<'_> {
    /// Whether the expression may yield several values at the end of a list.
    pub(super) fn may_expand(self) -> bool {
        matches!(self, Self::Many | Self::Elements(_))
    }
}

/// One declaration of a variable.
#[derive(Debug)]
pub(super) struct Variable<'t> {
    /// The common origin of the initial value and all assigned ones.
    pub(super) value: Value<'t>,
    /// Other code may obtain the variable's value, or the script writes to one of its elements.
    pub(super) shared: bool,
}

/// One `redis.call` or `redis.pcall` in the text.
#[derive(Debug)]
pub(super) struct Command<'t> {
    /// The name of the called function in the text.
    pub(super) place: &'t [u8],
    /// The innermost function around the call.
    pub(super) function: FunctionId,
    pub(super) arguments: Vec<Value<'t>>,
}

/// The variables, commands and registrations of a whole text.
#[derive(Debug, Default)]
pub(super) struct Facts<'t> {
    pub(super) variables: Vec<Variable<'t>>,
    pub(super) commands: Vec<Command<'t>>,
    /// The name and callback of each `redis.register_function`.
    pub(super) registered: Vec<(&'t [u8], Value<'t>)>,
}

impl<'t> Facts<'t> {
    /// The value that a variable holds. Any other value is returned unchanged.
    pub(super) fn resolved<'v>(&self, value: Value<'v>) -> Value<'v>
    where
        't: 'v,
    {
        if let Value::Variable(variable) = value { self.variables[variable].value } else { value }
    }

    /// The value of a variable; `None` if it is shared.
    pub(super) fn unshared(&self, variable: VariableId) -> Option<Value<'t>> {
        let variable = &self.variables[variable];
        (!variable.shared).then_some(variable.value)
    }
}

/// Collects the variables, commands and registrations of a script or library. Fails if the analysis
/// might miss a command, with the part of the text at which it gave up.
pub(super) fn parse(code: &[u8], entry: Entry) -> Result<Facts<'_>, &[u8]> {
    let mut parser = Parser { tokens: tokens(code)?, ..Parser::default() };
    if entry == Entry::Script {
        parser.declare(b"KEYS", Value::Parameter(0, 0)).ok_or(code)?;
        parser.declare(b"ARGV", Value::Parameter(0, 1)).ok_or(code)?;
    }
    if parser.statements().is_some() && parser.peek(0).is_none() {
        return Ok(parser.facts);
    }
    let last_word = parser.tokens.iter().take(parser.at + 1).rev().find_map(|token| match token {
        Token::Name(word) => Some(*word),
        _ => None,
    });
    Err(last_word.unwrap_or(code))
}

#[derive(Debug, Default)]
pub(super) struct Parser<'t> {
    tokens: Vec<Token<'t>>,
    /// The index of the next token.
    pub(super) at: usize,
    /// The visible variables, innermost last.
    scope: Vec<(&'t [u8], VariableId)>,
    depth: usize,
    /// The function being parsed.
    pub(super) function: FunctionId,
    pub(super) facts: Facts<'t>,
}

impl<'t> Parser<'t> {
    /// The token `ahead` places after the next one.
    pub(super) fn peek(&self, ahead: usize) -> Option<Token<'t>> {
        self.tokens.get(self.at + ahead).copied()
    }

    /// Whether the token `ahead` places after the next one is one of these words or signs.
    pub(super) fn sees(&self, ahead: usize, any: &[&str]) -> bool {
        let Some(Token::Name(text) | Token::Sign(text)) = self.peek(ahead) else { return false };
        any.iter().any(|one| one.as_bytes() == text)
    }

    /// Consumes the next token if it is this word or sign.
    pub(super) fn eat(&mut self, text: &str) -> bool {
        let found = self.sees(0, &[text]);
        if found {
            self.at += 1;
        }
        found
    }

    pub(super) fn expect(&mut self, text: &str) -> Option<()> {
        if self.eat(text) { Some(()) } else { None }
    }

    /// Consumes an identifier.
    pub(super) fn name(&mut self) -> Option<&'t [u8]> {
        let Token::Name(name) = self.peek(0)? else { return None };
        if self.sees(0, KEYWORDS) {
            return None;
        }
        self.at += 1;
        Some(name)
    }

    /// The variable named by the token `ahead` places after the next one; `None` for a global.
    pub(super) fn variable(&self, ahead: usize) -> Option<VariableId> {
        let Token::Name(name) = self.peek(ahead)? else { return None };
        self.scope.iter().rev().find(|(known, _)| *known == name).map(|&(_, variable)| variable)
    }

    fn declare(&mut self, name: &'t [u8], value: Value<'t>) -> Option<()> {
        self.scope.push((name, self.facts.variables.len()));
        self.facts.variables.push(Variable { value, shared: false });
        if self.scope.len() > SCOPE_MAX {
            return None;
        }
        Some(())
    }

    /// Runs `parse` one level deeper, in a scope of its own.
    pub(super) fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        if self.depth == DEPTH_MAX {
            return None;
        }
        let visible = self.scope.len();
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        self.scope.truncate(visible);
        parsed
    }

    /// Parses one or more items separated by commas.
    pub(super) fn list<T>(&mut self, item: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(",") {
            items.push(item(self)?);
        }
        Some(items)
    }

    fn ends_block(&self) -> bool {
        self.peek(0).is_none() || self.sees(0, &["end", "else", "elseif", "until"])
    }

    fn statements(&mut self) -> Option<()> {
        while !self.ends_block() {
            self.statement()?;
            self.eat(";");
        }
        Some(())
    }

    /// Parses a block and its `end`.
    fn block(&mut self) -> Option<()> {
        self.nested(Self::statements)?;
        self.expect("end")
    }

    fn statement(&mut self) -> Option<()> {
        if self.eat("local") {
            self.local()
        } else if self.eat("if") {
            self.branches()
        } else if self.eat("for") {
            self.nested(Self::for_loop)
        } else if self.eat("while") {
            self.expression()?;
            self.expect("do")?;
            self.block()
        } else if self.eat("do") {
            self.block()
        } else if self.eat("repeat") {
            // The condition sees the locals of the body.
            self.nested(|parser| {
                parser.statements()?;
                parser.expect("until")?;
                parser.expression().map(drop)
            })
        } else if self.eat("function") {
            self.function_statement()
        } else if self.eat("return") {
            if !self.ends_block() && !self.sees(0, &[";"]) {
                self.list(Self::expression)?;
            }
            Some(())
        } else if self.eat("break") {
            Some(())
        } else {
            self.call_or_assignment()
        }
    }

    fn local(&mut self) -> Option<()> {
        if self.eat("function") {
            // The body sees the function's name.
            let name = self.name()?;
            self.declare(name, Value::Function(self.at))?;
            return self.body(false).map(drop);
        }
        let names = self.list(Self::name)?;
        let values = if self.eat("=") { self.list(Self::initial_value)? } else { Vec::new() };
        for (index, name) in names.into_iter().enumerate() {
            let value = match (values.get(index), values.last()) {
                (Some(&Value::Elements(list)), _) | (None, Some(&Value::Elements(list))) => {
                    Value::Element(list, None)
                }
                (Some(&value), _) => value,
                (None, None) => Value::Unset,
                (None, _) => Value::Unknown,
            };
            self.declare(name, value)?;
        }
        Some(())
    }

    fn branches(&mut self) -> Option<()> {
        loop {
            self.expression()?;
            self.expect("then")?;
            self.nested(Self::statements)?;
            if !self.eat("elseif") {
                return if self.eat("else") { self.block() } else { self.expect("end") };
            }
        }
    }

    fn for_loop(&mut self) -> Option<()> {
        let names = self.list(Self::name)?;
        let mut element = Value::Unknown;
        if self.eat("in")
            && let Some(list) = self.traversed_list()
        {
            element = Value::Element(list, None);
        } else {
            self.eat("=");
            self.list(Self::expression)?;
        }
        for (index, name) in names.into_iter().enumerate() {
            // In `for i, key in ipairs(list)`, the second name gets the elements.
            self.declare(name, if index == 1 { element } else { Value::Unknown })?;
        }
        self.expect("do")?;
        self.block()
    }

    /// Consumes `ipairs(list)`, `pairs(list)` or `next, list`. Each yields the list, so it is safe
    /// only as the whole header of a loop.
    fn traversed_list(&mut self) -> Option<VariableId> {
        let is_next = self.sees(0, &["next"]) && self.variable(0).is_none();
        if is_next && self.sees(1, &[","]) && self.sees(3, &["do"]) {
            let list = self.variable(2)?;
            self.at += 3;
            return Some(list);
        }

        if self.sees(4, &["do"]) { self.builtin_on_list(&["ipairs", "pairs"]) } else { None }
    }

    /// Parses `function a.b:c() ... end` after its first word. Its name must begin with a local.
    fn function_statement(&mut self) -> Option<()> {
        self.assign(Value::Variable(self.variable(0)?), Value::Unknown)?;
        self.name()?;
        while self.eat(".") {
            self.name()?;
        }
        let is_method = self.eat(":");
        if is_method {
            self.name()?;
        }
        self.body(is_method).map(drop)
    }

    /// Parses the parameters and block of a function.
    pub(super) fn body(&mut self, is_method: bool) -> Option<Value<'t>> {
        let function = self.at;
        let outer = std::mem::replace(&mut self.function, function);
        self.nested(|parser| {
            let mut parameters = (0..).map(|index| Value::Parameter(function, index));
            if is_method {
                parser.declare(b"self", parameters.next()?)?;
            }

            parser.expect("(")?;
            while !parser.sees(0, &[")"]) {
                if parser.eat("...") {
                    parser.declare(b"arg", Value::Unknown)?;
                    break;
                }
                let name = parser.name()?;
                parser.declare(name, parameters.next()?)?;
                if !parser.eat(",") {
                    break;
                }
            }
            parser.expect(")")?;

            parser.block()
        })?;
        self.function = outer;
        Some(Value::Function(function))
    }

    fn call_or_assignment(&mut self) -> Option<()> {
        let targets = self.list(Self::suffixed)?;
        if !self.eat("=") {
            // A bare name would be a Luau keyword such as `continue` or `type`.
            let is_call = matches!(targets[..], [call] if call.may_expand());
            return if is_call { Some(()) } else { None };
        }
        let mut values = self.list(Self::expression)?.into_iter();
        for target in targets {
            self.assign(target, values.next().unwrap_or(Value::Unknown))?;
        }
        Some(())
    }

    fn assign(&mut self, target: Value<'t>, value: Value<'t>) -> Option<()> {
        match target {
            Value::Variable(variable) => {
                let known = &mut self.facts.variables[variable].value;
                *known = match (*known, value) {
                    (Value::Caller, _) => return None,
                    // A variable that is older than the list could keep a key for a later call.
                    (Value::Unset, Value::Element(list, _)) if list < variable => value,
                    (Value::Element(old, _), Value::Element(list, _)) if old == list => {
                        Value::Element(list, None)
                    }
                    _ => Value::Unknown,
                };
            }
            Value::Element(list, _) => self.facts.variables[list].shared = true,
            Value::Unknown => {}
            _ => return None,
        }
        Some(())
    }
}
