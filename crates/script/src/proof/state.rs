//! Finds out whether a library may change its own state: its top-level locals, and the tables in them.
//!
//! The analysis is conservative. A library has no such state if all of these hold:
//!
//! - Its top level calls only members of `redis`. So no function has run at the load, and only the
//!   top-level locals outlive a call.
//! - No function assigns to one of those locals, or to a field below it.
//! - No table below them is used as a value, so no other name can change it. It may be indexed and
//!   measured. One without inner tables may also be traversed, unpacked and concatenated.
//!
//! The *depth* of a value is 0 unless it may be a table, and then 1 more than that of its deepest element.
//!
//! Costs: O(text).

use crate::source::tree::{Chunk, Expression, LocalId, Statement, Suffix};

/// The error is the name in the text that may change the state, or is empty if there is no such name.
type Checked<'t> = Result<(), &'t [u8]>;

/// Succeeds if no call of a library's functions can affect a later one.
pub(super) fn check<'t>(chunk: &Chunk<'t>) -> Checked<'t> {
    let mut walk = Walk { depths: vec![0; chunk.locals], first_own: None };
    for statement in &chunk.statements {
        walk.note_depths(statement);
    }
    walk.statements(&chunk.statements)
}

/// The depth of a new value. A table that a variable holds does not count, because its use as a value fails.
fn depth(expression: &Expression<'_>) -> usize {
    match expression {
        Expression::Table(fields) => 1 + fields.iter().map(|(_, it)| depth(it)).max().unwrap_or(0),
        Expression::Operation(operands) => operands.iter().map(depth).max().unwrap_or(0),
        Expression::Suffixed(base, _) => depth(base),
        _ => 0,
    }
}

/// Splits an expression into its start and its suffixes.
fn parts<'e, 't>(expression: &'e Expression<'t>) -> (&'e Expression<'t>, &'e [Suffix<'t>]) {
    match expression {
        Expression::Suffixed(base, suffixes) => (base, suffixes),
        _ => (expression, &[]),
    }
}

/// Whether a call of this function only reads the elements of its argument. `pairs` and `ipairs` also
/// return that argument, so they qualify only as the whole header of a loop.
fn only_reads(base: &Expression<'_>, suffixes: &[Suffix<'_>], is_header: bool) -> bool {
    match (base, suffixes) {
        (Expression::Name(b"pairs" | b"ipairs", None), []) => is_header,
        (Expression::Name(b"unpack" | b"next" | b"type", None), [])
        | (Expression::Name(b"table", None), [Suffix::Field(b"concat")]) => true,
        _ => false,
    }
}

struct Walk {
    /// The depth of each top-level local.
    depths: Vec<usize>,
    /// The first local of the outermost function that the walk is in; `None` at the top level.
    first_own: Option<LocalId>,
}

impl Walk {
    /// Raises the depths of the locals that a statement of the top level fills.
    fn note_depths(&mut self, statement: &Statement<'_>) {
        match statement {
            Statement::Local(ids, values) => {
                for (id, value) in ids.clone().zip(values) {
                    self.depths[id] = self.depths[id].max(depth(value));
                }
            }
            Statement::Assign(targets, values) => {
                for (target, value) in targets.iter().zip(values) {
                    let (Expression::Name(_, Some(id)), suffixes) = parts(target) else { continue };
                    let keys = suffixes.iter().map(|suffix| match suffix {
                        Suffix::Index(key) => depth(key),
                        _ => 0,
                    });
                    let deepest = keys.fold(depth(value), usize::max);
                    self.depths[*id] = self.depths[*id].max(suffixes.len() + deepest);
                }
            }
            Statement::ForIn(..) | Statement::Evaluate(_) => {}
        }
    }

    /// The name and depth of a local that outlives a call.
    fn lasting<'t>(&self, expression: &Expression<'t>) -> Option<(&'t [u8], usize)> {
        match *expression {
            Expression::Name(name, Some(id)) if self.first_own.is_none_or(|first| id < first) => {
                Some((name, self.depths[id]))
            }
            _ => None,
        }
    }

    fn statements<'t>(&mut self, statements: &[Statement<'t>]) -> Checked<'t> {
        for statement in statements {
            match statement {
                Statement::Local(_, values) | Statement::Evaluate(values) => {
                    self.list(values, 0)?;
                }
                Statement::Assign(targets, values) => {
                    targets.iter().try_for_each(|target| self.target(target))?;
                    self.list(values, 0)?;
                }
                // The loop calls its iterator.
                Statement::ForIn(..) if self.first_own.is_none() => return Err(b""),
                Statement::ForIn(_, header) => match &header[..] {
                    [Expression::Suffixed(base, suffixes)] => {
                        self.chain(base, suffixes, 0, true)?;
                    }
                    _ => self.list(header, 0)?,
                },
            }
        }
        Ok(())
    }

    fn target<'t>(&mut self, target: &Expression<'t>) -> Checked<'t> {
        match self.lasting(parts(target).0) {
            Some((name, _)) if self.first_own.is_some() => Err(name),
            _ => self.expression(target, usize::MAX),
        }
    }

    fn list<'t>(&mut self, values: &[Expression<'t>], allowed: usize) -> Checked<'t> {
        values.iter().try_for_each(|value| self.expression(value, allowed))
    }

    /// Checks an expression whose user changes no table up to the depth `allowed`, and passes none on.
    fn expression<'t>(&mut self, expression: &Expression<'t>, allowed: usize) -> Checked<'t> {
        match expression {
            Expression::Name(..) => self.chain(expression, &[], allowed, false),
            Expression::Suffixed(base, suffixes) => self.chain(base, suffixes, allowed, false),
            Expression::Function(parameters, body) => {
                let outer = self.first_own;
                self.first_own = outer.or(Some(parameters.start));
                self.statements(body)?;
                self.first_own = outer;
                Ok(())
            }
            Expression::Table(fields) => fields
                .iter()
                .try_for_each(|(_, value)| self.expression(value, allowed.saturating_sub(1))),
            Expression::Length(operand) => self.expression(operand, usize::MAX),
            Expression::Operation(operands) => self.list(operands, 0),
            _ => Ok(()),
        }
    }

    /// Like [`Walk::expression`], for a name or parentheses with any number of suffixes.
    fn chain<'t>(
        &mut self,
        base: &Expression<'t>,
        suffixes: &[Suffix<'t>],
        allowed: usize,
        is_header: bool,
    ) -> Checked<'t> {
        let name = match base {
            Expression::Name(name, _) => *name,
            _ => self.expression(base, 0).and(Ok(&b""[..]))?,
        };
        let mut depth = self.lasting(base).map_or(0, |(_, depth)| depth);

        for (at, suffix) in suffixes.iter().enumerate() {
            match suffix {
                Suffix::Field(_) => {}
                Suffix::Index(key) => self.expression(key, 0)?,
                Suffix::Call(arguments) if self.first_own.is_none() => {
                    let is_api = matches!(base, Expression::Name(b"redis" | b"server", None));
                    if !is_api || at != 1 {
                        return Err(name);
                    }
                    // A registration only reads its flags.
                    self.list(arguments, usize::MAX)?;
                }
                Suffix::Method(_) if depth > 0 || self.first_own.is_none() => return Err(name),
                Suffix::Call(arguments) | Suffix::Method(arguments) => {
                    let is_header = is_header && at + 1 == suffixes.len();
                    self.list(arguments, only_reads(base, &suffixes[..at], is_header).into())?;
                    // A function cannot return a lasting table, because that uses it as a value.
                    depth = 0;
                }
            }
            depth = depth.saturating_sub(1);
        }
        if depth > allowed { Err(name) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    fn has_state(top: &str, body: &str) -> bool {
        let code = format!("{top} redis.register_function('f', function(keys, args) {body} end)");
        super::check(&crate::source::tree_of(code.as_bytes()).unwrap()).is_err()
    }

    #[test]
    fn a_library_that_can_change_its_locals_has_state() {
        for (top, body) in [
            ("local n = 0", "n = n + 1"),
            ("local n = 0 local function add() n = n + 1 end", "add()"),
            ("local t = {}", "t.n = 1"),
            ("local t = {}", "function t.f() end"),
            ("local t = {}", "table.insert(t, 1)"),
            ("local t = {}", "local u = t u.n = 1"),
            ("local t = {}", "local u = {t} u[1].n = 1"),
            ("local t = {}", "(t).n = 1"),
            ("local t = {} function t:add() self.n = 1 end", "t:add()"),
            ("local t = {{}}", "local u = t[1] u.n = 1"),
            ("local t = {{}}", "for _, u in ipairs(t) do u.n = 1 end"),
            ("local t = {{}}", "unpack(t).n = 1"),
            ("local t = {}", "local _, u = pairs(t) u.n = 1"),
            ("local t = {} t.a = {}", "local u = t.a u.n = 1"),
            ("local t = {} t[{}] = 1", "next(t).n = 1"),
            ("local t = nil or {}", "rawset(t, 1, 1)"),
            (
                "local function make() local n = 0 return function() n = n + 1 end end local g = make()",
                "g()",
            ),
            ("local words = ('a b'):gmatch('%a')", "return words()"),
            ("for i = 1, 2 do redis.register_function('g' .. i, function() i = i + 1 end) end", ""),
        ] {
            assert!(has_state(top, body), "{top}: {body}");
        }
    }

    #[test]
    fn constants_and_helpers_are_no_state() {
        for (top, body) in [
            ("local max = 5", "local n = 0 n = n + max return n"),
            ("local function add(t) t.n = 1 return t end", "return add({})"),
            ("local m = {} function m.f(a) return a end m.g = 1", "return m.f(m.g)"),
            ("local t = {a = {1, 2}}", "return t.a[1] + #t.a"),
            ("local t = {'a'}", "for _, x in ipairs(t) do end return table.concat(t), unpack(t)"),
            ("local s = 'a%d'", "return s:format(1)"),
            ("local f f = function() local n = 0 return function() n = n + 1 end end", "f()()"),
            ("local flags = {} redis.register_function{function_name = 'g', flags = flags}", ""),
        ] {
            assert!(!has_state(top, body), "{top}: {body}");
        }
    }
}
