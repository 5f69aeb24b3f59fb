//! JSON Merge Patch on packed values. Source: RFC 7396.

use crate::node::{self, Kind, Node};

/// Appends `target` with `patch` applied. Members keep their order, and new ones come last.
/// O(n log n).
pub(crate) fn merge(out: &mut Vec<u8>, target: Option<Node<'_>>, patch: Node<'_>) {
    if !matches!(patch.kind(), Kind::Object(_)) {
        return out.extend_from_slice(patch.bytes());
    }
    let target = target.filter(|target| matches!(target.kind(), Kind::Object(_)));
    let changes = patch.sorted_members();
    let find_change =
        |name: &[u8]| changes.binary_search_by_key(&name, |change| change.name()).ok();
    let mut is_applied = vec![false; changes.len()];
    let at = node::open(out, node::OBJECT);
    let mut count = 0;
    let mut put = |name, old: Option<Node<'_>>, change: Option<Node<'_>>| {
        // A null in the patch deletes the member.
        if change.is_none_or(|change| change.kind() != Kind::Null) {
            count += 1;
            node::put_string(out, name);
            match change {
                Some(change) => merge(out, old, change),
                None => out.extend_from_slice(old.map_or(&[node::NULL], Node::bytes)),
            }
        }
    };
    for old in target.into_iter().flat_map(Node::children) {
        let index = find_change(old.name());
        if let Some(index) = index {
            is_applied[index] = true;
        }
        put(old.name(), Some(old), index.map(|index| changes[index]));
    }
    for change in patch.children() {
        if find_change(change.name()).is_some_and(|index| !is_applied[index]) {
            put(change.name(), None, Some(change));
        }
    }
    node::close(out, at, count);
}
