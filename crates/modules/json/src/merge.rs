//! JSON Merge Patch on packed values. Source: RFC 7396.

use ochre_command::outcome::Result;

use crate::document::Edits;
use crate::node::{self, Kind, Node};

fn is_object(value: Node<'_>) -> bool {
    matches!(value.kind(), Kind::Object(_))
}

/// Collects the edits that apply `patch` to `target`. Members keep their order, and new ones come
/// last. The cost follows the size of the patch.
pub(crate) fn merge(target: Node<'_>, patch: Node<'_>, edits: &mut Edits<'_>) -> Result {
    if !is_object(target) || !is_object(patch) {
        let mut new = Vec::new();
        put_without_nulls(&mut new, patch);
        return edits.replace(target, new);
    }

    let mut added = Vec::new();
    let mut count = 0;
    for change in patch.children() {
        // A null in the patch deletes the member.
        match (target.member(change.name()), change.kind()) {
            (Some(old), Kind::Null) => edits.remove(old)?,
            (Some(old), _) => merge(old, change, edits)?,
            (None, Kind::Null) => {}
            (None, _) => {
                node::put_string(&mut added, change.name());
                put_without_nulls(&mut added, change);
                count += 1;
            }
        }
    }

    if count > 0 {
        edits.splice(target.at(), target.end()..target.end(), added, count)?;
    }
    Ok(())
}

/// Appends the result of a patch that has no object to change.
fn put_without_nulls(out: &mut Vec<u8>, patch: Node<'_>) {
    if !is_object(patch) {
        return out.extend_from_slice(patch.bytes());
    }
    let at = node::open(out, node::OBJECT);
    let mut count = 0;
    for member in patch.children().filter(|member| member.kind() != Kind::Null) {
        node::put_string(out, member.name());
        put_without_nulls(out, member);
        count += 1;
    }
    node::close(out, at, count);
}
