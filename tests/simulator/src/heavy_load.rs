//! The further clients of `--kubernetes`: a bulk loader, the command generator, and a flood of
//! connections.

use std::sync::atomic::Ordering;

use ochre_os::thread;
use ochre_resp::parse::Value;
use ochre_testkit::generator::table::Row;
use ochre_testkit::generator::{self, Command, Connection, Generator, SHORT_TTL};

use crate::client::Client;
use crate::dice::Dice;
use crate::history::{Cause, NEVER, Role};
use crate::plan::PASSWORD;
use crate::run::Run;
use crate::world::NodeId;
use crate::{journals, millis, seconds};

/// The size of the loader's longest pipeline, in bytes.
pub(crate) const BURST_BYTES: usize = 1_200_000;

fn log_in(run: &Run, node: NodeId) -> Option<Client> {
    let mut client = run.connect(node, seconds(10)).ok()?;
    client.call(&format!("AUTH {PASSWORD}")).ok()?;
    Some(client)
}

/// Writes large values and long pipelines for the length of the plan.
pub(crate) fn load(run: &'static Run, dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    let key = journals::key(0);
    let large = format!("SET {key}large {}", dice.text(BURST_BYTES / 4));
    let burst = format!("SET {key}bulk {}\n", dice.text(BURST_BYTES / 40)).repeat(40);

    while run.world.now() < end {
        let lines = dice.pick(&[&large, &burst]);
        for node in run.with_role(Role::Primary) {
            let Some(mut client) = log_in(run, node) else { continue };
            if client.call(&format!("EXISTS {key}")).is_ok()
                && let Err(error) = client.pipeline(lines)
            {
                run.world.note_client_error(node, &error);
            }
        }
        thread::sleep(seconds(2) + dice.time(seconds(8)));
    }
}

/// The generator's connection. After a failure, each command gets an error.
struct Session(Option<Client>);

impl Connection for Session {
    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        let replies = self.0.as_mut().and_then(|client| client.run(commands).ok());
        replies.unwrap_or_else(|| {
            self.0 = None;
            vec![Value::Error(b"ERR the connection is lost"[..].into()); commands.len()]
        })
    }
}

/// Reads the commands that leave the journals alone. No fault may strike meanwhile.
pub(crate) fn generator_rows(run: &Run) -> Vec<Row> {
    let mut rows = generator::rows(&mut Session(log_in(run, 0)));
    rows.retain(|row| !generator::is_global(row));
    assert!(!rows.is_empty(), "the server lists its commands");
    rows
}

/// Sends generated commands to the primaries for the length of the plan.
pub(crate) fn generate(run: &Run, rows: &[Row], dice: &mut Dice) {
    let end = run.world.now() + run.plan.length;
    let mut generator = Generator::new(rows, run.plan.system.seed);

    while run.world.now() < end {
        let primary = dice.any(&run.with_role(Role::Primary));
        let session = &mut Session(primary.and_then(|node| log_in(run, node)));
        generator.prepare(3, session);
        thread::sleep(SHORT_TTL);
        generator.run_cases(session);
        generator.run_random(session);
        thread::sleep(millis(500));
    }
}

/// Takes each connection that a server has free. The other clients then borrow from this pool.
pub(crate) fn flood(run: &Run, node: NodeId) {
    let connect = || {
        let mut client = Client::connect(node, seconds(1)).ok()?;
        client.call(&format!("AUTH {PASSWORD}\nCLIENT ID")).ok()?;
        Some(client)
    };

    run.world.note_trouble(node, Cause::Flooded, NEVER);
    while run.is_flooded.load(Ordering::Relaxed) {
        let life = run.world.life(node);
        match connect() {
            Some(client) => run.pools.lock()[node].push((life, client)),
            None => thread::sleep(millis(200)),
        }
    }
    run.pools.lock()[node].clear();
}
