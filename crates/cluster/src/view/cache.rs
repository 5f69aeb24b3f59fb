//! Encoded replies of CLUSTER SLOTS, SHARDS and NODES.
//!
//! After a failover all clients ask for the map at once. Each view encodes a reply once per kind of
//! client, at the first request. A view never changes, so no entry is ever invalidated.

use std::sync::OnceLock;

use ochre_resp::Reply;

use super::{Client, View};

/// A subcommand of CLUSTER that lists the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// CLUSTER SLOTS
    Slots,
    /// CLUSTER SHARDS
    Shards,
    /// CLUSTER NODES
    Nodes,
}

/// The encoded replies of one view, by listing and kind of client.
#[derive(Debug, Default)]
pub struct ReplyCache([[OnceLock<Vec<u8>>; 8]; 3]);

impl Clone for ReplyCache {
    /// Returns an empty cache, because a view is cloned in order to be changed.
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl View {
    /// Writes the reply of CLUSTER SLOTS, SHARDS or NODES.
    pub fn listing_reply(&self, listing: Listing, client: Client, reply: &mut Reply<'_>) {
        let traits = [client.has_tls, client.is_ipv6, reply.is_resp3()];
        let kind = traits.into_iter().fold(0, |kind, bit| kind * 2 + usize::from(bit));
        let bytes = self.cache.0[listing as usize][kind].get_or_init(|| {
            let mut bytes = Vec::new();
            let mut fresh = Reply::new(&mut bytes, reply.protocol());
            match listing {
                Listing::Slots => self.slots_reply(client, &mut fresh),
                Listing::Shards => self.shards_reply(client, &mut fresh),
                Listing::Nodes => fresh.verbatim(*b"txt", self.nodes_text(client)),
            }
            bytes
        });
        reply.raw(bytes);
    }
}

#[cfg(test)]
mod tests {
    use ochre_resp::Protocol;

    use super::*;
    use crate::view::tests::sample;

    #[test]
    fn replies_are_not_shared_between_clients_or_views() {
        let slots = |view: &View, has_tls, protocol| {
            let mut out = Vec::new();
            let client = Client { has_tls, is_ipv6: false };
            view.listing_reply(Listing::Slots, client, &mut Reply::new(&mut out, protocol));
            out
        };
        let view = sample();
        let before = slots(&view, true, Protocol::Resp2);
        assert_ne!(slots(&view, true, Protocol::Resp3), before);
        let mut next = view.clone();
        for node in &mut next.nodes {
            node.client_tls_port = 1;
        }
        assert_ne!(slots(&next, true, Protocol::Resp2), before);
        assert_eq!(slots(&next, false, Protocol::Resp2), slots(&view, false, Protocol::Resp2));
    }
}
