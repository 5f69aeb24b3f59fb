//! The entry that represents a link in CLIENT LIST and CLIENT KILL.

use ochre_base::clock::SteadySecond;
use ochre_base::recipient::Recipient;
use ochre_engine::engine::Engine;
use ochre_engine::state::clients::ClientInfo;
use ochre_net::client::Stream;

/// Placeholder event loop index for the link's pseudo-client.
const NO_LOOP: u16 = u16::MAX;

/// Creates the pseudo-client of a link.
pub(super) fn pseudo_client(engine: &Engine, stream: &Stream, now_s: SteadySecond) -> ClientInfo {
    let [addr, laddr] = [stream.socket().peer_addr(), stream.socket().local_addr()]
        .map(|address| address.map(|address| address.to_string()).unwrap_or_default());
    let id = engine.clients.next_id();
    ClientInfo {
        id,
        recipient: Recipient::new(id, NO_LOOP),
        addr,
        laddr,
        fd: stream.socket().number(),
        created: now_s,
        last_seen: now_s.into(),
        ..ClientInfo::internal()
    }
}
