//! Commands that concern all primaries: queries, and changes of search definitions.
//!
//! ```text
//! threads   parks the client, and runs the handler as the coordinator, without any lock
//! rounds    asks for parts until they cover each slot once, if need be under a freeze
//! links     sends CLUSTER PART to the nodes, and reads their answers
//! part      on each node: runs the same handler, and says for which slots
//! ```
//!
//! [`ochre_command::parts`] is the handler's side. `docs/internals/search-cluster.md` has the rules.

mod links;
mod message;
pub(crate) mod part;
mod rounds;
mod threads;

pub(crate) use self::threads::coordinate;
pub use self::threads::tick;
