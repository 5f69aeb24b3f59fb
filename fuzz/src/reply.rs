//! Fuzzes the client-side reply parser.

use ochre_resp::parse::ReplyParser;

/// Parses the input as server replies.
pub fn check(data: &[u8]) {
    let mut parser = ReplyParser::default();
    let mut at = 0;
    while let Ok((taken, value)) = parser.next(&data[at..]) {
        at += taken;
        if value.is_none() && taken == 0 {
            return;
        }
    }
}
