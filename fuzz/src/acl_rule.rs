//! Applies ACL rules to the default user. The printed rules must round-trip.

use ochre_acl::{Context, Users};
use ochre_base::compat::Compat;

/// Checks that ACL rules round-trip.
pub fn check(data: &[u8]) {
    let table = ochre_engine::commands::table::standard();
    let context = Context { commands: table, all_channels: false, terse: false };
    // Parentheses in a selector's pattern are not escaped and cannot round-trip, as in Redis and
    // Valkey.
    let nested = |rule: &[u8]| rule.iter().skip(1).rev().skip(1).any(|byte| b"()".contains(byte));
    if data.split(|byte| *byte == b' ').any(nested) {
        return;
    }
    let mut users = Users::new(context, 1);
    let mut user = users.draft(b"user", context);
    for rule in data.split(|byte| *byte == b' ') {
        // A rejected rule changes nothing.
        let _ = user.apply(rule, context);
    }
    users.put(user);
    let text = users.file_text(Compat::Redis72);
    let again = Users::parse_file(&text, "users.acl", &users, context);
    let again = again.expect("what was written is understood");
    assert_eq!(again.file_text(Compat::Redis72), text);
}
