//! Walks a syntax tree, and collects the facts for the proof: the commands, and the uses of each variable.
//!
//! Naming a variable marks it as shared. The exceptions cannot leak its value: `list[index]`,
//! `#list`, `unpack(list)`, `next(list)`, the header of a loop over the list, and a callback being
//! registered. The walk fails wherever it might miss a command, as when the table `redis` is passed on.

use std::ops::Range;

use crate::source::tree::{Chunk, Expression, LocalId, Statement, Suffix};
use crate::vm::Entry;

/// Globals that reach other globals, compile text, or use or bypass metatables.
const FORBIDDEN: &[&[u8]] = &[
    b"_G",
    b"getfenv",
    b"setfenv",
    b"loadstring",
    b"load",
    b"rawset",
    b"rawget",
    b"setmetatable",
    b"getmetatable",
    b"__redis__err__handler",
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

/// KEYS and ARGV of a script are the first variables. The locals follow them.
const FIRST_LOCAL: VariableId = 2;

/// An index into [`Facts::variables`].
pub(super) type VariableId = usize;

/// Numbers the functions in the order of the text. The top level is 0.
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
#[derive(Debug, Clone)]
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

/// The error is the name in the text at which the walk has given up.
type Walked<'t, T = ()> = Result<T, &'t [u8]>;

/// Collects the variables, commands and registrations of a script or library.
pub(super) fn collect<'t>(chunk: &Chunk<'t>, entry: Entry) -> Walked<'t, Facts<'t>> {
    let mut variables =
        vec![Variable { value: Value::Unknown, shared: false }; FIRST_LOCAL + chunk.locals];
    variables[0].value = Value::Parameter(0, 0);
    variables[1].value = Value::Parameter(0, 1);

    let mut walk =
        Walk { entry, function: 0, functions: 0, facts: Facts { variables, ..Facts::default() } };
    walk.statements(&chunk.statements)?;
    Ok(walk.facts)
}

struct Walk<'t> {
    entry: Entry,
    /// The function that the walk is in, and the number of those that it has entered.
    function: FunctionId,
    functions: usize,
    facts: Facts<'t>,
}

/// Statements.
impl<'t> Walk<'t> {
    fn statements(&mut self, statements: &[Statement<'t>]) -> Walked<'t> {
        for statement in statements {
            match statement {
                Statement::Local(ids, values) => self.local(ids, values)?,
                Statement::Assign(targets, values) => self.assignment(targets, values)?,
                Statement::ForIn(ids, header) => self.for_in(ids, header)?,
                Statement::Evaluate(values) => drop(self.list(values)?),
            }
        }
        Ok(())
    }

    fn declare(&mut self, id: LocalId, value: Value<'t>) {
        self.facts.variables[FIRST_LOCAL + id].value = value;
    }

    fn local(&mut self, ids: &Range<LocalId>, values: &[Expression<'t>]) -> Walked<'t> {
        let values: Vec<_> =
            values.iter().map(|it| self.initial_value(it)).collect::<Result<_, _>>()?;
        for (index, id) in ids.clone().enumerate() {
            let value = match (values.get(index), values.last()) {
                (Some(&Value::Elements(list)), _) | (None, Some(&Value::Elements(list))) => {
                    Value::Element(list, None)
                }
                (Some(&value), _) => value,
                (None, None) => Value::Unset,
                (None, _) => Value::Unknown,
            };
            self.declare(id, value);
        }
        Ok(())
    }

    /// Only as the initial value of a local may `redis.call` stand without its arguments.
    fn initial_value(&mut self, value: &Expression<'t>) -> Walked<'t, Value<'t>> {
        if let Expression::Suffixed(base, suffixes) = value
            && let Expression::Name(b"redis" | b"server", None) = **base
            && let [Suffix::Field(b"call" | b"pcall")] = suffixes[..]
        {
            return Ok(Value::Caller);
        }
        self.expression(value)
    }

    fn assignment(&mut self, targets: &[Expression<'t>], values: &[Expression<'t>]) -> Walked<'t> {
        let places = self.list(targets)?;
        let mut values = self.list(values)?.into_iter();

        for (target, place) in targets.iter().zip(places) {
            let value = values.next().unwrap_or(Value::Unknown);
            match (place, target) {
                (Value::Variable(variable), _) => self.assign(variable, value),
                (Value::Element(list, _), _) => self.facts.variables[list].shared = true,
                (Value::Global, Expression::Name(name, _)) => return Err(name),
                // This is a field of a table that is shared already, or that no variable names.
                _ => {}
            }
        }
        Ok(())
    }

    fn assign(&mut self, variable: VariableId, value: Value<'t>) {
        let known = &mut self.facts.variables[variable].value;
        *known = match (*known, value) {
            // A variable that is older than the list could keep a key for a later call.
            (Value::Unset, Value::Element(list, _)) if list < variable => value,
            (Value::Element(old, _), Value::Element(list, _)) if old == list => {
                Value::Element(list, None)
            }
            _ => Value::Unknown,
        };
    }

    fn for_in(&mut self, ids: &Range<LocalId>, header: &[Expression<'t>]) -> Walked<'t> {
        let Some(list) = self.traversed_list(header) else { return self.list(header).map(drop) };

        // In `for i, key in ipairs(list)`, the second name gets the elements.
        if let Some(id) = ids.clone().nth(1) {
            self.declare(id, Value::Element(list, None));
        }
        Ok(())
    }

    /// The list in `ipairs(list)`, `pairs(list)` or `next, list`. Each yields the list, so it is safe
    /// only as the whole header of a loop.
    fn traversed_list(&self, header: &[Expression<'t>]) -> Option<VariableId> {
        match header {
            [Expression::Name(b"next", None), list] => self.variable(list),
            [Expression::Suffixed(base, suffixes)] => match (&**base, &suffixes[..]) {
                (Expression::Name(b"ipairs" | b"pairs", None), [Suffix::Call(arguments)]) => {
                    self.only_variable(arguments)
                }
                _ => None,
            },
            _ => None,
        }
    }
}

/// Expressions.
impl<'t> Walk<'t> {
    /// The variable that an expression names; `None` for a global, and for any other expression.
    fn variable(&self, expression: &Expression<'t>) -> Option<VariableId> {
        match *expression {
            Expression::Name(_, Some(id)) => Some(FIRST_LOCAL + id),
            Expression::Name(b"KEYS", None) if self.entry == Entry::Script => Some(0),
            Expression::Name(b"ARGV", None) if self.entry == Entry::Script => Some(1),
            _ => None,
        }
    }

    fn only_variable(&self, arguments: &[Expression<'t>]) -> Option<VariableId> {
        if let [argument] = arguments { self.variable(argument) } else { None }
    }

    fn list(&mut self, expressions: &[Expression<'t>]) -> Walked<'t, Vec<Value<'t>>> {
        expressions.iter().map(|it| self.expression(it)).collect()
    }

    fn expression(&mut self, expression: &Expression<'t>) -> Walked<'t, Value<'t>> {
        match expression {
            Expression::Name(..) => return self.suffixed(expression, &[]),
            Expression::Suffixed(base, suffixes) => return self.suffixed(base, suffixes),
            Expression::Function(parameters, body) => return self.function(parameters, body),
            Expression::Text(text) => return Ok(Value::Text(text)),
            Expression::Varargs => return Ok(Value::Many),
            Expression::Number(_) | Expression::Constant => {}
            Expression::Length(list) if self.variable(list).is_some() => {}
            Expression::Length(operand) => _ = self.expression(operand)?,
            Expression::Operation(operands) => _ = self.list(operands)?,
            Expression::Table(fields) => {
                for (_, value) in fields {
                    self.expression(value)?;
                }
            }
        }
        Ok(Value::Unknown)
    }

    fn function(
        &mut self,
        parameters: &Range<LocalId>,
        body: &[Statement<'t>],
    ) -> Walked<'t, Value<'t>> {
        self.functions += 1;
        let function = self.functions;
        for (index, id) in parameters.clone().enumerate() {
            self.declare(id, Value::Parameter(function, index));
        }

        let outer = std::mem::replace(&mut self.function, function);
        self.statements(body)?;
        self.function = outer;
        Ok(Value::Function(function))
    }

    fn suffixed(
        &mut self,
        base: &Expression<'t>,
        suffixes: &[Suffix<'t>],
    ) -> Walked<'t, Value<'t>> {
        let (mut value, used) = match (base, self.variable(base)) {
            (Expression::Name(name, _), Some(variable)) => {
                self.use_variable(name, variable, suffixes)?
            }
            (Expression::Name(name, _), None) => self.use_global(name, suffixes)?,
            _ => (self.expression(base)?, 0),
        };

        for suffix in &suffixes[used..] {
            value = match suffix {
                Suffix::Field(_) => Value::Unknown,
                Suffix::Index(index) => self.expression(index).and(Ok(Value::Unknown))?,
                Suffix::Call(arguments) | Suffix::Method(arguments) => {
                    self.list(arguments).and(Ok(Value::Many))?
                }
            };
        }
        Ok(value)
    }

    /// Returns the value of a variable with its first suffixes, and the number of those.
    fn use_variable(
        &mut self,
        name: &'t [u8],
        variable: VariableId,
        suffixes: &[Suffix<'t>],
    ) -> Walked<'t, (Value<'t>, usize)> {
        match (self.facts.variables[variable].value, suffixes) {
            (Value::Caller, [Suffix::Call(arguments), ..]) => {
                Ok((self.command(name, arguments)?, 1))
            }
            (Value::Caller, _) => Err(name),
            (_, [Suffix::Index(index), ..]) => {
                self.expression(index)?;
                let literal = match *index {
                    Expression::Number(number) if number.fract() == 0.0 => Some(number as usize),
                    _ => None,
                };
                Ok((Value::Element(variable, literal), 1))
            }
            _ => {
                self.facts.variables[variable].shared = true;
                Ok((Value::Variable(variable), 0))
            }
        }
    }

    /// Like [`Walk::use_variable`], for a global. A member of `redis` that runs commands must be called at once.
    fn use_global(
        &mut self,
        name: &'t [u8],
        suffixes: &[Suffix<'t>],
    ) -> Walked<'t, (Value<'t>, usize)> {
        if matches!(name, b"redis" | b"server") {
            return match suffixes {
                [Suffix::Field(member @ (b"call" | b"pcall")), Suffix::Call(arguments), ..] => {
                    Ok((self.command(member, arguments)?, 2))
                }
                [Suffix::Field(member @ b"register_function"), Suffix::Call(arguments), ..] => {
                    self.registration(member, arguments)?;
                    Ok((Value::Many, 2))
                }
                [Suffix::Field(member), ..] => {
                    let is_constant = member.iter().all(|b| b.is_ascii_uppercase() || *b == b'_');
                    if is_constant || HARMLESS.contains(member) {
                        Ok((Value::Unknown, 1))
                    } else {
                        Err(member)
                    }
                }
                _ => Err(name),
            };
        }

        let list = match suffixes {
            [Suffix::Call(arguments), ..] => self.only_variable(arguments),
            _ => None,
        };
        match (name, list) {
            (b"unpack", Some(list)) => Ok((Value::Elements(list), 1)),
            (b"next", Some(_)) => Ok((Value::Many, 1)),
            _ if FORBIDDEN.contains(&name) => Err(name),
            _ => Ok((Value::Global, 0)),
        }
    }

    fn command(&mut self, place: &'t [u8], arguments: &[Expression<'t>]) -> Walked<'t, Value<'t>> {
        let arguments = self.list(arguments)?;
        self.facts.commands.push(Command { place, function: self.function, arguments });
        Ok(Value::Many)
    }

    /// Records a call of `redis.register_function`. The function's name must be a literal.
    fn registration(&mut self, place: &'t [u8], arguments: &[Expression<'t>]) -> Walked<'t> {
        let (name, callback) = match arguments {
            [name, callback] => (name, callback),
            [Expression::Table(fields)] => self.named_arguments(place, fields)?,
            _ => return Err(place),
        };
        let Expression::Text(name) = name else { return Err(place) };

        let callback = match self.variable(callback) {
            Some(variable) => Value::Variable(variable),
            None => self.expression(callback)?,
        };
        self.facts.registered.push((name, callback));
        Ok(())
    }

    /// Finds the name and the callback in the table form of a registration. Each must be given once.
    fn named_arguments<'e>(
        &mut self,
        place: &'t [u8],
        fields: &'e [(Option<&'t [u8]>, Expression<'t>)],
    ) -> Walked<'t, (&'e Expression<'t>, &'e Expression<'t>)> {
        let mut name = None;
        let mut callback = None;
        for (field, value) in fields {
            let earlier = match field.ok_or(place)? {
                b"function_name" => name.replace(value),
                b"callback" => callback.replace(value),
                _ => self.expression(value).and(Ok(None))?,
            };
            if earlier.is_some() {
                return Err(place);
            }
        }
        name.zip(callback).ok_or(place)
    }
}
