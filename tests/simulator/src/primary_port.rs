//! A client that knows only `primary-port`, and connects to any node.
//!
//! Its appends and reads enter the history as those of the primary that has answered, so all other rules
//! judge them too. The rule `primary-port` adds that it never learns of a replica, and that each node
//! leads to the primary once the faults have ended.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ochre_os::thread;

use crate::client::{Client, field};
use crate::dice::Dice;
use crate::journals::JOURNALS;
use crate::plan::PASSWORD;
use crate::run::Run;
use crate::workload::{self, Connection};
use crate::world::{NodeId, address, life_of};
use crate::{millis, seconds};

/// The `primary-port` of every server.
pub(crate) const PORT: u16 = 6380;
/// A new connection through a distant replica takes three round trips.
const TIMEOUT: Duration = seconds(4);

/// Works until the run is no longer busy.
pub(crate) fn work(run: &'static Run, dice: &mut Dice) {
    let mut kept = None;
    while run.is_busy.load(Ordering::Relaxed) {
        thread::sleep(dice.time(millis(200)));
        let via = dice.below(run.plan.servers.len());
        let connection = kept.take().filter(|_| !dice.one_in(20));
        let Some(mut connection) = connection.or_else(|| connect(via).ok()) else { continue };

        let node = run.world.history().lives[connection.life].node;
        let journal = dice.below(JOURNALS);
        match workload::do_anything(run, node, journal, &mut connection, dice) {
            Ok(Some(error)) if error.contains("READONLY") || error.contains("REDIRECT") => {
                let text = format!("a client of the port reads {error:?} from node {node}");
                run.world.note_violation("primary-port", text);
            }
            Ok(_) => kept = Some(connection),
            Err(error) => run.world.note_client_error(node, &error),
        }
    }
}

/// Connects to the port of a node, and finds out which process answers.
fn connect(via: NodeId) -> Result<Connection> {
    let address = (address(via).ip(), PORT).into();
    let mut client = Client::connect_to(address, TIMEOUT)?;
    let info = client.call(&format!("AUTH {PASSWORD}\nINFO server"))?;

    let process = field(&info, "process_id").and_then(|id| id.parse().ok());
    Ok(Connection { client, life: life_of(process.ok_or(io::Error::other("no process_id"))?) })
}

/// Fails unless a write through each node succeeds.
pub(crate) fn check(run: &Run) -> Result<()> {
    for via in run.plan.server_nodes() {
        let write = || connect(via)?.client.call("SET through-any-node 1");
        let reply = write().with_context(|| format!("primary-port of node {via}"))?;
        ensure!(reply == "OK");
    }
    Ok(())
}
