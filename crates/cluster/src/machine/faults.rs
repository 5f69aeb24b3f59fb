//! Faults that tests inject into the bus with DEBUG. They last until the node restarts.

use ochre_base::num::parse_i64;

use super::Machine;
use super::commands::{Outcome, shown};
use crate::error::CommandError;
use crate::output::Answer;

/// The packet filter that matches every message type.
const ALL_TYPES: i64 = -2;

/// The injected faults.
#[derive(Debug, Default)]
pub(super) struct Faults {
    filter: Option<i64>,
    pub(super) closes_on_drop: bool,
    pub(super) no_random_ping: bool,
    pub(super) no_reconnection: bool,
}

impl Faults {
    /// Whether received messages of this type are dropped.
    pub(super) fn drops(&self, type_code: u16) -> bool {
        self.filter.is_some_and(|filter| filter == ALL_TYPES || filter == i64::from(type_code))
    }
}

impl Machine {
    /// Runs a DEBUG subcommand, given its lowercase name. Returns `None` for an unknown name.
    pub(super) fn inject(&mut self, name: &[u8], args: &[&[u8]]) -> Option<Outcome> {
        let faults = &mut self.faults;
        match (name, args) {
            (b"drop-cluster-packet-filter", [type_code]) => {
                faults.filter = Some(parse_i64(type_code)?);
            }
            (b"close-cluster-link-on-packet-drop", [on]) => faults.closes_on_drop = *on != b"0",
            (b"disable-cluster-random-ping", [on]) => faults.no_random_ping = *on != b"0",
            (b"disable-cluster-reconnection", [on]) => faults.no_reconnection = *on != b"0",
            (b"clusterlink", [kill, direction, id]) if kill.eq_ignore_ascii_case(b"kill") => {
                return Some(self.kill_links(direction, id));
            }
            _ => return None,
        }
        Some(Ok(Answer::Ok))
    }

    fn kill_links(&mut self, direction: &[u8], id: &[u8]) -> Outcome {
        let key = self.known(id)?;
        let node = &mut self.nodes[key];
        // The link stays down for one retry interval.
        node.tried_at = Some(self.now);
        let links = match direction.to_ascii_lowercase().as_slice() {
            b"to" => [node.link, None],
            b"from" => [node.inbound, None],
            b"all" => [node.link, node.inbound],
            _ => return Err(CommandError::UnknownDirection(shown(direction))),
        };
        for link in links.into_iter().flatten() {
            self.close_link(link);
        }
        self.is_view_stale = true;
        Ok(Answer::Ok)
    }
}
