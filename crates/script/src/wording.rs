//! Adapts error messages to the wording of the emulated server.
//!
//! Texts in this crate use Redis' wording. In Valkey mode they are reworded before they reach the
//! script or client.
//!
//! Source: replies of valkey-server 9.1.2.

use std::borrow::Cow;

use ochre_base::compat::Compat;

/// Phrases of Redis' error messages and their Valkey replacements, applied in order.
const REWORDED: &[(&str, &str)] = &[
    ("Lua redis lib command arguments", "Command arguments"),
    ("for this redis lib call", "for this call"),
    ("Unknown Redis command", "Unknown command"),
    ("calling Redis command", "calling command"),
    ("redis.", "server."),
    ("BUSY Redis is busy", "BUSY Valkey is busy"),
];

/// Rewords an error text for the server that `compat` names.
pub fn of(compat: Compat, text: &str) -> Cow<'_, str> {
    let mut worded = Cow::Borrowed(text);
    if compat == Compat::Valkey9 {
        for (theirs, other) in REWORDED {
            if worded.contains(theirs) {
                worded = Cow::Owned(worded.replace(theirs, other));
            }
        }
    }
    if compat >= Compat::Redis8 && worded.contains("Invalid debug level") {
        worded = Cow::Owned(worded.replace("Invalid debug level", "Invalid log level"));
    }
    worded
}

/// Rewords an error given as bytes. Invalid UTF-8 is left unchanged.
pub(crate) fn reword_bytes(compat: Compat, text: &[u8]) -> Vec<u8> {
    match std::str::from_utf8(text) {
        Ok(text) => of(compat, text).into_owned().into_bytes(),
        Err(_) => text.to_vec(),
    }
}

/// The reply to a FUNCTION LOAD whose code has ended with the error `text`.
pub(crate) fn reword_registration_error(compat: Compat, text: &[u8]) -> Vec<u8> {
    let text = reword_bytes(compat, text);
    if compat == Compat::Valkey9 {
        // The error has passed through Lua code as a string, so only its text identifies it.
        if let Some(rest) = text.strip_prefix(b"ERR Library names") {
            return [b"ERR Function names", rest].concat();
        }
        if text.starts_with(b"ERR Function already exists") {
            return text;
        }
    }
    [b"ERR Error registering functions: ", text.as_slice()].concat()
}

/// Rewords a Luau error message as Lua 5.1 would; `None` if no change is needed.
pub(crate) fn reword_luau_error(text: &[u8]) -> Option<Vec<u8>> {
    const READ_ONLY: &str = "attempt to modify a readonly table";
    let text = std::str::from_utf8(text).ok()?;
    if let Some(place) = text.strip_suffix(READ_ONLY) {
        return Some(format!("{place}A{}", &READ_ONLY[1..]).into_bytes());
    }
    if text.contains("invalid argument #") {
        return Some(text.replacen("invalid argument #", "bad argument #", 1).into_bytes());
    }
    if let Some((place, types)) = text.split_once("attempt to compare ") {
        let (one, other) = types.split_once(" < ").or_else(|| types.split_once(" <= "))?;
        let both =
            if one == other { format!("two {one} values") } else { format!("{one} with {other}") };
        return Some(format!("{place}attempt to compare {both}").into_bytes());
    }
    let (place, rest) = text.split_once("missing argument #")?;
    let rest = rest.strip_suffix(" expected)")?;
    Some(format!("{place}bad argument #{rest} expected, got no value)").into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_reworded_for_valkey() {
        let text = "ERR redis.log() requires two arguments or more.";
        assert_eq!(of(Compat::Redis8, text), text);
        assert_eq!(of(Compat::Valkey9, text), "ERR server.log() requires two arguments or more.");
        assert_eq!(of(Compat::Valkey9, "ERR nothing to change"), "ERR nothing to change");
    }

    #[test]
    fn registration_errors_follow_the_emulated_server() {
        let of = |compat, text: &str| {
            String::from_utf8_lossy(&reword_registration_error(compat, text.as_bytes()))
                .into_owned()
        };
        let name = "ERR Library names can only contain letters";
        let prefix = "ERR Error registering functions: ";
        assert_eq!(of(Compat::Redis72, name), format!("{prefix}{name}"));
        assert_eq!(of(Compat::Valkey9, name), "ERR Function names can only contain letters");
        assert_eq!(of(Compat::Valkey9, "ERR else"), format!("{prefix}ERR else"));
    }

    #[test]
    fn luau_errors_are_reworded_as_in_lua_5_1() {
        for (text, expected) in [
            ("a:1: attempt to modify a readonly table", "a:1: Attempt to modify a readonly table"),
            (
                "a:1: missing argument #2 to 'rep' (number expected)",
                "a:1: bad argument #2 to 'rep' (number expected, got no value)",
            ),
            ("invalid argument #1 to 'f' (x)", "bad argument #1 to 'f' (x)"),
            ("attempt to compare nil < number", "attempt to compare nil with number"),
            ("attempt to compare table <= table", "attempt to compare two table values"),
        ] {
            assert_eq!(reword_luau_error(text.as_bytes()).as_deref(), Some(expected.as_bytes()));
        }
        assert_eq!(reword_luau_error(b"a:1: boo"), None);
    }
}
