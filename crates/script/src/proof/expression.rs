//! The expressions of the parser, including every use of the `redis` table.
//!
//! Naming a variable marks it as shared. The exceptions cannot leak its value: `list[index]`,
//! `#list`, `unpack(list)`, `next(list)`, the header of a loop over the list, and a callback being
//! registered. Operator precedence is ignored, because the result of any operator is unknown.

use super::parser::{Command, Parser, Value, VariableId};
use crate::tokens::Token;

/// Globals that reach other globals, compile text, or use or bypass metatables.
const FORBIDDEN: &[&str] = &[
    "_G",
    "getfenv",
    "setfenv",
    "loadstring",
    "load",
    "rawset",
    "rawget",
    "setmetatable",
    "getmetatable",
    "__redis__err__handler",
];

/// Members of `redis` that run no command.
const HARMLESS: &[&[u8]] = &[
    b"log",
    b"sha1hex",
    b"error_reply",
    b"status_reply",
    b"setresp",
    b"set_repl",
    b"replicate_commands",
    b"breakpoint",
    b"debug",
];

const BINARY: &[&str] =
    &["+", "-", "*", "/", "%", "^", "..", "==", "~=", "<", "<=", ">", ">=", "and", "or"];

impl<'t> Parser<'t> {
    pub(super) fn expression(&mut self) -> Option<Value<'t>> {
        self.nested(|parser| {
            let mut value = parser.operand()?;
            while parser.sees(0, BINARY) {
                parser.at += 1;
                parser.operand()?;
                value = Value::Unknown;
            }
            Some(value)
        })
    }

    /// Parses the initial value of a local. Only here may `redis.call` stand without its arguments.
    pub(super) fn initial_value(&mut self) -> Option<Value<'t>> {
        let is_api = self.sees(0, &["redis", "server"]) && self.variable(0).is_none();
        let is_caller = is_api && self.sees(1, &["."]) && self.sees(2, &["call", "pcall"]);
        if !is_caller || self.begins_arguments(3) {
            return self.expression();
        }

        // An operator or suffix after these tokens begins no statement, so it fails the proof.
        self.at += 3;
        Some(Value::Caller)
    }

    /// Parses a value with its unary operators.
    fn operand(&mut self) -> Option<Value<'t>> {
        let start = self.at;
        while self.sees(0, &["not", "-", "#"]) {
            // Suffixes and `^` bind more tightly than `#`, so they would receive the variable.
            let is_length = self.sees(0, &["#"])
                && self.variable(1).is_some()
                && !self.sees(2, &["^", ".", ":", "["])
                && !self.begins_arguments(2);
            if is_length {
                self.at += 2;
                return Some(Value::Unknown);
            }
            self.at += 1;
        }
        let is_plain = self.at == start;
        self.simple().map(|value| if is_plain { value } else { Value::Unknown })
    }

    fn simple(&mut self) -> Option<Value<'t>> {
        let value = match self.peek(0)? {
            Token::Text(Some(text)) => Value::Text(text),
            Token::Text(None) | Token::Number(_) | Token::Name(b"nil" | b"true" | b"false") => {
                Value::Unknown
            }
            Token::Sign(b"...") => Value::Many,
            Token::Sign(b"{") => return self.table(),
            Token::Name(b"function") => {
                self.at += 1;
                return self.body(false);
            }
            _ => return self.suffixed(),
        };
        self.at += 1;
        Some(value)
    }

    fn table(&mut self) -> Option<Value<'t>> {
        self.fields(|parser| {
            if parser.sees(0, &["["]) {
                parser.index()?;
                parser.expect("=")?;
            } else if parser.sees(1, &["="]) {
                parser.name()?;
                parser.expect("=")?;
            }
            parser.expression().map(drop)
        })?;
        Some(Value::Unknown)
    }

    /// Parses the braces and separators of a table, and calls `field` for each entry.
    fn fields(&mut self, mut field: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.expect("{")?;
        while !self.sees(0, &["}"]) {
            field(self)?;
            if !self.eat(",") && !self.eat(";") {
                break;
            }
        }
        self.expect("}")
    }

    /// The whole number in the brackets that come next, if they hold nothing else.
    fn literal_index(&self) -> Option<usize> {
        let Token::Number(number) = self.peek(1)? else { return None };
        (number.fract() == 0.0 && self.sees(2, &["]"])).then_some(number as usize)
    }

    fn index(&mut self) -> Option<()> {
        self.expect("[")?;
        self.expression()?;
        self.expect("]")
    }

    /// Parses a name or parenthesized expression, and the fields, indices and calls after it.
    pub(super) fn suffixed(&mut self) -> Option<Value<'t>> {
        let mut value = self.primary()?;
        loop {
            value = if self.eat(".") {
                self.name()?;
                Value::Unknown
            } else if self.sees(0, &["["]) {
                self.index()?;
                Value::Unknown
            } else if self.eat(":") {
                self.name()?;
                self.arguments()?;
                Value::Many
            } else if self.begins_arguments(0) {
                self.arguments()?;
                Value::Many
            } else {
                return Some(value);
            };
        }
    }

    fn primary(&mut self) -> Option<Value<'t>> {
        if self.eat("(") {
            self.expression()?;
            self.expect(")")?;
            return Some(Value::Unknown);
        }

        if let Some(variable) = self.variable(0) {
            let name = self.name()?;
            if self.facts.variables[variable].value == Value::Caller {
                return self.command(name);
            }
            if self.sees(0, &["["]) {
                let index = self.literal_index();
                self.index()?;
                return Some(Value::Element(variable, index));
            }
            self.facts.variables[variable].shared = true;
            return Some(Value::Variable(variable));
        }

        if let Some(list) = self.builtin_on_list(&["unpack"]) {
            return Some(Value::Elements(list));
        }
        if self.builtin_on_list(&["next"]).is_some() {
            return Some(Value::Many);
        }
        if self.eat("redis") || self.eat("server") {
            return self.api();
        }

        if self.sees(0, FORBIDDEN) {
            return None;
        }
        self.name().map(|_| Value::Global)
    }

    /// Consumes `builtin(variable)` if no local hides the builtin. Otherwise consumes nothing.
    pub(super) fn builtin_on_list(&mut self, builtins: &[&str]) -> Option<VariableId> {
        let is_call = self.sees(0, builtins) && self.sees(1, &["("]) && self.sees(3, &[")"]);
        if !is_call || self.variable(0).is_some() {
            return None;
        }
        let list = self.variable(2)?;
        self.at += 4;
        Some(list)
    }

    fn begins_arguments(&self, ahead: usize) -> bool {
        self.sees(ahead, &["(", "{"]) || matches!(self.peek(ahead), Some(Token::Text(_)))
    }

    fn arguments(&mut self) -> Option<Vec<Value<'t>>> {
        if !self.begins_arguments(0) {
            return None;
        }
        if !self.eat("(") {
            return Some(vec![self.simple()?]);
        }
        let values = if self.sees(0, &[")"]) { Vec::new() } else { self.list(Self::expression)? };
        self.expect(")")?;
        Some(values)
    }

    /// Parses a member of `redis`. A member that runs commands must be called at once.
    fn api(&mut self) -> Option<Value<'t>> {
        self.expect(".")?;
        match self.name()? {
            place @ (b"call" | b"pcall") => self.command(place),
            b"register_function" => self.registration().map(|()| Value::Many),
            name => {
                let is_constant = name.iter().all(|b| b.is_ascii_uppercase() || *b == b'_');
                (is_constant || HARMLESS.contains(&name)).then_some(Value::Unknown)
            }
        }
    }

    /// Parses the arguments of a command.
    fn command(&mut self, place: &'t [u8]) -> Option<Value<'t>> {
        let arguments = self.arguments()?;
        self.facts.commands.push(Command { place, function: self.function, arguments });
        Some(Value::Many)
    }

    /// Parses the arguments of `redis.register_function`. The function's name must be a literal.
    fn registration(&mut self) -> Option<()> {
        let has_parentheses = self.eat("(");
        let (name, callback) = if self.sees(0, &["{"]) {
            self.named_arguments()?
        } else if has_parentheses {
            let name = self.expression()?;
            self.expect(",")?;
            (name, self.callback()?)
        } else {
            return None;
        };
        if has_parentheses {
            self.expect(")")?;
        }
        let Value::Text(name) = name else { return None };
        self.facts.registered.push((name, callback));
        Some(())
    }

    /// Parses the table form of a registration. Returns the name and the callback.
    fn named_arguments(&mut self) -> Option<(Value<'t>, Value<'t>)> {
        let mut name = None;
        let mut callback = None;
        self.fields(|parser| {
            let field = parser.name()?;
            parser.expect("=")?;
            let earlier = match field {
                b"function_name" => name.replace(parser.expression()?),
                b"callback" => callback.replace(parser.callback()?),
                _ => return parser.expression().map(drop),
            };
            // A field that is given twice is refused.
            if earlier.is_some() {
                return None;
            }
            Some(())
        })?;
        name.zip(callback)
    }

    fn callback(&mut self) -> Option<Value<'t>> {
        match self.variable(0) {
            Some(variable) if self.sees(1, &[")", "}", ",", ";"]) => {
                self.at += 1;
                Some(Value::Variable(variable))
            }
            _ => self.expression(),
        }
    }
}
