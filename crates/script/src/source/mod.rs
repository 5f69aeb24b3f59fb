//! The one way from a script's text to Luau's compiler.
//!
//! **Invariant: the compiler never sees a client's text.** It cannot be interrupted, its memory has
//! no limit, and it obeys types and comments. So a parser of Lua 5.1 reads the text, and writes a
//! new one from the tokens that it has accepted. Each token stays on its line. The new text differs
//! in these ways:
//!
//! | in the script | for Luau | reason |
//! |---|---|---|
//! | a comment | nothing | `--!native` and `--!optimize` change the compiler's options. |
//! | a string or number | its value, in one fixed notation | Luau has other escapes and numerals. |
//! | a statement | ends with `;` | Both parsers must end it at the same token. |
//! | `arg` in a function with `...` | a declared local | Luau lacks it. |
//! | `a, b = x, f()` | `a, b = x, f(), a, b` | Luau would assign `a` before it calls `f`, which may use `a`. |
//!
//! **A script is not optimized**, because the optimizer makes assumptions that Lua 5.1 does not. It
//! takes a table for a constant although a metamethod can change it, turns `x ^ 0.5` into a square
//! root, shares closures, and calls its own versions of library functions. It also needs exponential
//! time for some texts.
//!
//! The same parser builds the [`tree`] that [`crate::proof`] walks, so the two agree on every scope.
//!
//! Failure: a syntax error has the message of Lua 5.1. Costs: O(text).

mod error;
mod expression;
mod parser;
mod statement;
pub(crate) mod tree;

use ochre_base::token;

use crate::lua::{NO_MEMORY, Native};
use crate::luau::{Args, Stack, Value};

/// The most memory that the compiler needs for one token of the source, in bytes.
const TOKEN_BYTES: usize = 256;

/// Text that Luau's compiler may see. Only this module can make it.
pub(crate) struct Checked {
    text: Vec<u8>,
    tokens: usize,
    is_prelude: bool,
    /// The text takes [`pack`] as its argument, and returns the script's function.
    needs_pack: bool,
}

impl Checked {
    /// The prelude, which is part of the program.
    pub(crate) fn prelude() -> Self {
        let text = include_bytes!("../prelude.lua").to_vec();
        Self { text, tokens: 0, is_prelude: true, needs_pack: false }
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Whether the optimizer may see this text.
    pub(crate) fn may_optimize(&self) -> bool {
        self.is_prelude
    }
}

/// Compiles code against the interpreter's current globals, and pushes the function. On failure,
/// returns the error message.
pub(crate) fn compile(stack: &mut Stack<'_>, code: &[u8], name: &[u8]) -> Result<(), Vec<u8>> {
    crate::luau::add_steps(code.len() / 16);
    token::reserve(4 * code.len()).map_err(|_| NO_MEMORY)?;
    let (checked, _) = parser::parse(code).map_err(|error| error.message(name))?;

    // The compiler's memory comes from the system's allocator, which has no limit.
    let needed = checked.tokens.saturating_mul(TOKEN_BYTES) + 4 * checked.text.len();
    token::reserve(needed).map_err(|_| NO_MEMORY)?;
    stack.push_chunk(&checked, name)?;

    if checked.needs_pack {
        stack.push_function(pack);
        if !stack.call(1, None) {
            return Err(stack.pin().as_string().unwrap_or_default().to_vec());
        }
    }
    Ok(())
}

/// The syntax tree of a script or library. The error is the line at which the parser has stopped.
pub(crate) fn tree_of(code: &[u8]) -> Result<tree::Chunk<'_>, usize> {
    token::reserve(4 * code.len()).map_err(|_| 1_usize)?;
    parser::parse(code).map(|(_, chunk)| chunk).map_err(|error| error.line)
}

/// Makes the table `arg` of a function with `...`.
fn pack(stack: &mut Stack<'_>, args: Args<'_>) -> Native<()> {
    stack.push_table(args.len(), 1);
    for (index, value) in (1..).zip(args.iter()) {
        stack.push(value);
        stack.set_item(index);
    }

    stack.add_field(c"n", Value::Number(args.len() as f64));
    Ok(())
}
