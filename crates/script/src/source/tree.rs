//! The syntax tree of a script, reduced to what [`crate::proof`] needs.
//!
//! The parser has resolved each name. The proof ignores the order of execution, so the tree has no blocks,
//! and does not tell operators apart. Chains are lists, so the tree is no deeper than the parser's recursion.

use std::ops::Range;

/// Numbers the declarations of locals from 0, in the order of the text.
pub(crate) type LocalId = usize;

/// A whole script or library.
#[derive(Debug)]
pub(crate) struct Chunk<'t> {
    pub(crate) statements: Vec<Statement<'t>>,
    /// Number of all declarations.
    pub(crate) locals: usize,
}

#[derive(Debug)]
pub(crate) enum Statement<'t> {
    /// `local a, b = x, y`, or `local function a`.
    Local(Range<LocalId>, Vec<Expression<'t>>),
    /// `a, b = x, y`. The target of `function a.b:c()` is given as `a`.
    Assign(Vec<Expression<'t>>, Vec<Expression<'t>>),
    /// The header of `for a, b in x, y`.
    ForIn(Range<LocalId>, Vec<Expression<'t>>),
    /// The expressions of any other statement: a call, a condition, a range or the results.
    Evaluate(Vec<Expression<'t>>),
}

#[derive(Debug)]
pub(crate) enum Expression<'t> {
    /// A variable, with its declaration unless it is a global.
    Name(&'t [u8], Option<LocalId>),
    /// A string literal without escapes.
    Text(&'t [u8]),
    Number(f64),
    /// Any other literal.
    Constant,
    /// `...`
    Varargs,
    /// The named parameters of a function, and all statements in it.
    Function(Range<LocalId>, Vec<Statement<'t>>),
    /// The values of a table constructor, each with its name if it is `name = value`. A key in brackets
    /// is listed as one more value.
    Table(Vec<(Option<&'t [u8]>, Expression<'t>)>),
    /// `#x`
    Length(Box<Expression<'t>>),
    /// The operands of any other operators, or an expression in parentheses.
    Operation(Vec<Expression<'t>>),
    /// A name or parenthesized expression with at least one suffix.
    Suffixed(Box<Expression<'t>>, Vec<Suffix<'t>>),
}

#[derive(Debug)]
pub(crate) enum Suffix<'t> {
    /// `.name`
    Field(&'t [u8]),
    /// `[x]`
    Index(Expression<'t>),
    /// `(x, y)`, or a single string or table.
    Call(Vec<Expression<'t>>),
    /// `:name(x, y)`
    Method(Vec<Expression<'t>>),
}
