//! Keeps the catalogs of a cluster's primaries equal.
//!
//! A higher [`Revision`] replaces a whole catalog, so a dropped index cannot return. Any node may pass the
//! highest one on. A node without slots only takes, so a stranger cannot replace the cluster's catalog.
//!
//! The **catalog owner**, which owns slot 0, names itself in the requests of a change. A node refuses them
//! if it sees another owner. So of two rival changes at most one reaches all nodes.

use std::sync::atomic::Ordering::Relaxed;

use ochre_command::parts::{Call, Node, Topology};
use ochre_command::spec::{Categories, CommandSpec, Flags};
use ochre_command::wire::{self, MALFORMED, Wire};
use ochre_command::{Ctx, ReplyError, Result, wire_struct};

use super::{OUTDATED, adopt, change};
use crate::catalog::{Catalog, Revision};
use crate::commands::{SINCE, catalog_read_spec, catalog_write_spec, service};

pub(crate) const GET: &str = "ft._getcatalog";
const SET: &str = "ft._setcatalog";
const INTERNAL: Categories = Categories::ADMIN.union(Categories::DANGEROUS);

/// Specs of the commands in this file.
pub(crate) const COMMANDS: &[CommandSpec] = &[
    catalog_read_spec(GET, 1, get).with(Flags::ALL_NODES).also(INTERNAL).docs(
        SINCE,
        "Compares the search definitions of cluster nodes. For internal use.",
        "O(1)",
        "",
    ),
    catalog_write_spec(SET, 1, set).also(INTERNAL).docs(
        SINCE,
        "Passes the search definitions to cluster nodes. For internal use.",
        "O(N)",
        "",
    ),
];

const NO_COORDINATOR: ReplyError =
    ReplyError::fixed("ERR Only the nodes of a cluster send this command");

/// A node's catalog. The order is that of their claims to be the cluster's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Status {
    revision: Revision,
    /// See [`Catalog::is_inherited`].
    is_inherited: bool,
}
wire_struct!(Status { revision, is_inherited });

impl Status {
    fn of(catalog: &Catalog) -> Self {
        Self { revision: catalog.revision, is_inherited: catalog.is_inherited() }
    }
}

/// The request of both commands.
#[derive(Debug, Default)]
struct Message {
    /// The sender's ID, if it acts as the catalog owner.
    owner: Option<String>,
    /// The answer is to have the whole catalog.
    wants_catalog: bool,
    /// The catalog to adopt, in its saved form. An empty one only tests that the node takes writes.
    saved: Vec<u8>,
}
wire_struct!(Message { owner, wants_catalog, saved });

/// The ID of the catalog owner.
pub(super) fn owner_of(topology: &Topology) -> Result<&str> {
    let owner = topology.nodes.iter().find(|node| node.first_slot == Some(0));
    Ok(&owner.ok_or(ReplyError::fixed("CLUSTERDOWN Hash slot not served"))?.id)
}

/// The request of a part; `None` in any other role.
fn received(ctx: &mut Ctx<'_>) -> Result<Option<Message>> {
    let Some(part) = ctx.data.part() else { return Ok(None) };
    let message: Message = wire::decode(&part.request)?;

    if let Some(owner) = &message.owner
        && owner != owner_of(&ctx.data.env.server.topology())?
    {
        return Err(ReplyError::fixed(
            "TRYAGAIN The nodes do not agree on the owner of slot 0 yet",
        ));
    }
    Ok(Some(message))
}

pub(super) fn answer(ctx: &mut Ctx<'_>, answer: &impl Wire) -> Result {
    ctx.data.part().ok_or(MALFORMED)?.answer = wire::encode(answer);
    Ok(())
}

/// A part describes its catalog. A coordinator compares its own with that of one other primary.
fn get(ctx: &mut Ctx<'_>) -> Result {
    let search = service(ctx)?;
    if let Some(message) = received(ctx)? {
        let catalog = search.catalog();
        let saved = if message.wants_catalog { catalog.save() } else { Vec::new() };
        return answer(ctx, &(Status::of(&catalog), saved));
    }

    ctx.data.cluster().ok_or(NO_COORDINATOR)?;
    let Topology { me, nodes } = ctx.data.env.server.topology();
    let others = nodes
        .iter()
        .filter(|it| it.is_primary && it.id != me.id && it.first_slot.or(me.first_slot).is_some());
    let turn = search.comparisons.fetch_add(1, Relaxed) % others.clone().count().max(1);

    if me.is_primary {
        let chosen =
            others.enumerate().filter(|(at, node)| *at == turn || node.is_migration_partner);
        let nodes = chosen.map(|(_, node)| node.clone()).chain([me.clone()]).collect();
        Primaries { nodes, owner: None }.reconcile(ctx)?;
    }
    ctx.reply.ok();
    Ok(())
}

/// A part adopts a catalog. A coordinator lets the catalog owner unite the inherited ones.
fn set(ctx: &mut Ctx<'_>) -> Result {
    let Some(message) = received(ctx)? else {
        ctx.data.cluster().ok_or(NO_COORDINATOR)?;
        return change::run(ctx, change::Kind::None, |_| Ok(()));
    };

    let search = service(ctx)?;
    let old = Status::of(&search.catalog());
    if message.saved.is_empty() {
        return answer(ctx, &old.revision);
    }

    let new = Catalog::parse(&message.saved)?;
    let has_slots = ctx.data.env.server.topology().me.first_slot.is_some();
    if new.revision > old.revision || (!has_slots && Status::of(&new) != old) {
        adopt::adopt(ctx, &new)?;
    }
    answer(ctx, &search.catalog().revision)
}

/// Gives all primaries with slots, and this one, the newest catalog. Returns its revision.
pub(super) fn reconcile(ctx: &mut Ctx<'_>) -> Result<Revision> {
    Primaries::all(&ctx.data.env.server.topology(), false)?.reconcile(ctx)
}

/// Fails unless a node answers.
pub(super) fn probe(ctx: &mut Ctx<'_>, id: &str) -> Result {
    let node = Node { id: id.to_owned(), ..Node::default() };
    Primaries { nodes: Vec::new(), owner: None }.fetch(ctx, [&node], false).map(drop)
}

/// Some primaries whose catalogs a coordinator reads and replaces.
pub(super) struct Primaries {
    nodes: Vec<Node>,
    /// This node's ID, if it acts as the catalog owner.
    owner: Option<String>,
}

impl Primaries {
    pub(super) fn all(topology: &Topology, is_owner: bool) -> Result<Self> {
        owner_of(topology)?;

        let me = &topology.me;
        let nodes = topology
            .nodes
            .iter()
            .filter(|it| it.first_slot.is_some() || (it.id == me.id && me.is_primary));
        Ok(Self { nodes: nodes.cloned().collect(), owner: is_owner.then(|| me.id.clone()) })
    }

    fn call<'n, T: Wire>(
        &self,
        ctx: &mut Ctx<'_>,
        command: &str,
        nodes: impl IntoIterator<Item = &'n Node>,
        message: Message,
    ) -> Result<Vec<T>> {
        let ids = Vec::from_iter(nodes.into_iter().map(|node| &*node.id));
        let request = &wire::encode(&Message { owner: self.owner.clone(), ..message });
        let call = Call { args: &[command.as_bytes()], request, ..Call::default() };

        let answers = ctx.data.cluster().ok_or(NO_COORDINATOR)?.ask(&ids, call)?;
        answers.iter().map(|answer| wire::decode(answer)).collect()
    }

    fn fetch<'n>(
        &self,
        ctx: &mut Ctx<'_>,
        nodes: impl IntoIterator<Item = &'n Node>,
        wants_catalog: bool,
    ) -> Result<Vec<(Status, Vec<u8>)>> {
        self.call(ctx, GET, nodes, Message { wants_catalog, ..Message::default() })
    }

    /// Passes the newest catalog to the nodes that lack it, and returns its revision.
    pub(super) fn reconcile(&self, ctx: &mut Ctx<'_>) -> Result<Revision> {
        let statuses = self.fetch(ctx, &self.nodes, false)?;
        let all = || self.nodes.iter().zip(statuses.iter().map(|(status, _)| *status));
        let newest = all().filter(|(node, _)| node.first_slot.is_some()).max_by_key(|(_, it)| *it);
        let Some((holder, newest)) = newest else { return Ok(Revision::default()) };

        if newest.is_inherited {
            return self.unite(ctx);
        }
        if all().any(|(_, status)| status != newest) {
            let (_, saved) = self.fetch(ctx, [holder], true)?.remove(0);
            let behind = all().filter(|(_, status)| *status != newest).map(|(node, _)| node);
            self.call::<Revision>(ctx, SET, behind, Message { saved, ..Message::default() })?;
        }
        Ok(newest.revision)
    }

    /// Makes the first revision from the definitions that the nodes have inherited.
    fn unite(&self, ctx: &mut Ctx<'_>) -> Result<Revision> {
        if self.owner.is_none() {
            change::forward(ctx, &[SET.as_bytes()], None)?;
            let statuses = self.fetch(ctx, &self.nodes, false)?;
            return Ok(statuses.iter().map(|(it, _)| it.revision).max().unwrap_or_default());
        }

        let mut united = Catalog::default();
        for (_, saved) in self.fetch(ctx, &self.nodes, true)? {
            united.unite(Catalog::parse(&saved)?);
        }
        united.revision = change::next_revision(ctx, Revision::default());
        self.publish(ctx, united.revision, united.save())?;
        Ok(united.revision)
    }

    /// Fails if a node refuses writes. It could not adopt a change, and so would fail all queries.
    pub(super) fn check_writable(&self, ctx: &mut Ctx<'_>) -> Result {
        self.call::<Revision>(ctx, SET, &self.nodes, Message::default()).map(drop)
    }

    /// Sends a catalog to all nodes. Fails unless each has just that revision then.
    pub(super) fn publish(&self, ctx: &mut Ctx<'_>, revision: Revision, saved: Vec<u8>) -> Result {
        let message = Message { saved, ..Message::default() };
        let revisions: Vec<Revision> = self.call(ctx, SET, &self.nodes, message)?;
        if revisions.iter().all(|it| *it == revision) { Ok(()) } else { Err(OUTDATED) }
    }
}
