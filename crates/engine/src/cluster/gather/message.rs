//! The messages between a coordinator and the nodes.
//!
//! ```text
//! CLUSTER PART protocol node-id message [command argument..]
//! ```
//!
//! The ID guards against a node that has taken another's address. A reply is an error or one string.

use ochre_command::parts::Scope;
use ochre_command::{wire_enum, wire_struct};
use ochre_keyspace::shard::DbIndex;

/// The version of these messages, and of all that handlers put into them.
pub(super) const PROTOCOL: &[u8] = b"1";

#[derive(Debug)]
pub(super) enum Request {
    /// Computes a part. The reply is an [`Outcome`].
    Run(Run),
    /// Makes the node the coordinator. The reply has the client's encoded reply.
    Forward(Forward),
    /// Delays moves of slots. The reply is a [`Frozen`].
    Freeze(Freeze),
    /// Ends the freeze of this connection.
    Release,
}
wire_enum!(Request { 0 => Run(run), 1 => Forward(forward), 2 => Freeze(freeze), 3 => Release });

#[derive(Debug)]
pub(super) struct Run {
    pub(super) db: DbIndex,
    pub(super) request: Vec<u8>,
    pub(super) needs_index: bool,
    /// `None` if the command concerns no key.
    pub(super) scope: Option<Scope>,
    /// Under a freeze: the layout that the node has reported, and the names that it must skip.
    pub(super) frozen: Option<(Layout, Vec<Vec<u8>>)>,
}
wire_struct!(Run { db, request, needs_index, scope, frozen });

#[derive(Debug)]
pub(super) struct Forward {
    pub(super) db: DbIndex,
    pub(super) request: Vec<u8>,
    pub(super) is_resp3: bool,
}
wire_struct!(Forward { db, request, is_resp3 });

#[derive(Debug)]
pub(super) struct Freeze {
    pub(super) db: DbIndex,
    pub(super) scope: Scope,
    /// Slots that some node imports. Their owner may not have marked them as migrating.
    pub(super) imported: Vec<u16>,
}
wire_struct!(Freeze { db, scope, imported });

#[derive(Debug)]
pub(super) struct Frozen {
    pub(super) layout: Layout,
    /// The names that the node still has in each of its open slots.
    pub(super) names: Vec<(u16, Vec<Vec<u8>>)>,
}
wire_struct!(Frozen { layout, names });

#[derive(Debug)]
pub(super) enum Outcome {
    /// The handler's answer. The layout was the same before and after it.
    Answered((Layout, Vec<u8>)),
    /// A slot is open or has changed.
    Moving(Layout),
    /// The index is not complete yet.
    Building,
}
wire_enum!(Outcome { 0 => Answered(answer), 1 => Moving(layout), 2 => Building });

/// A node's slots within a scope.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// The ascending ranges that it serves as their owner.
    pub(super) owned: Vec<(u16, u16)>,
    /// The slots that leave key by key, each with the ID of its target.
    pub(super) migrating: Vec<(u16, String)>,
    pub(super) importing: Vec<u16>,
    /// See [`crate::state::move_gate::MoveGate::moves`].
    pub(super) moves: u64,
}
wire_struct!(Layout { owned, migrating, importing, moves });
