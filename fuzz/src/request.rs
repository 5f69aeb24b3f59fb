//! Fuzzes the request parser. Split input must yield the same commands as whole input, which also
//! exercises the fast path for short commands.

use ochre_resp::request::{Args, short_command};
use ochre_resp::{Limits, Parsed, Parser};

const COMMANDS_MAX: usize = 1000;

/// Parses `bytes` in chunks of `piece` bytes. Returns the commands and any final error.
fn commands(bytes: &[u8], piece: usize, limits: &Limits) -> (Vec<Vec<Vec<u8>>>, Option<Vec<u8>>) {
    let mut parser = Parser::new();
    let mut args = Args::new();
    let mut found = Vec::new();
    let mut pending: Vec<u8> = Vec::new();
    for part in bytes.chunks(piece.max(1)) {
        pending.extend_from_slice(part);
        loop {
            let mut places = Vec::new();
            let may_be_short = piece == usize::MAX && limits.authenticated && parser.is_idle();
            if may_be_short && let Some(end) = short_command(&pending, 0, &mut places) {
                found.push(places.iter().map(|range| range.of(&pending).to_vec()).collect());
                pending.drain(..end);
                if found.len() > COMMANDS_MAX {
                    return (found, None);
                }
                continue;
            }
            match parser.next(&mut pending, limits, &mut args) {
                Parsed::Complete { consumed } => {
                    found.push(args.iter().map(|range| range.of(&pending).to_vec()).collect());
                    pending.drain(..consumed);
                }
                Parsed::Skipped { consumed } => drop(pending.drain(..consumed)),
                Parsed::Incomplete { .. } => break,
                Parsed::Error(error) => {
                    let mut text = Vec::new();
                    error.append_text(&mut text);
                    return (found, Some(text));
                }
            }
            if found.len() > COMMANDS_MAX {
                return (found, None);
            }
        }
    }
    (found, None)
}

/// Checks that requests parse identically whole and in pieces.
pub fn check(data: &[u8]) {
    let Some((&piece, bytes)) = data.split_first() else { return };
    for authenticated in [true, false] {
        let limits = Limits { authenticated, ..Limits::default() };
        let whole = commands(bytes, usize::MAX, &limits);
        if whole.0.len() <= COMMANDS_MAX {
            assert_eq!(whole, commands(bytes, usize::from(piece), &limits));
        }
    }
}
