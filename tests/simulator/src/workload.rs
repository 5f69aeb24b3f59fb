//! The clients. They append to the journals in several ways, read them, and use other features on
//! keys beside them.
//!
//! A client stays with a server for as long as that accepts its writes, whatever the other nodes say.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use ochre_os::thread;
use ochre_resp::parse::Value;

use crate::client::{Client, text};
use crate::dice::Dice;
use crate::history::{LifeId, Read};
use crate::journals::{self, EMPTY, ENTRY_BYTES, Entry, EntryId, JOURNALS, Outcome};
use crate::millis;
use crate::plan::PASSWORD;
use crate::run::Run;
use crate::world::{NodeId, node_at};

const TIMEOUT: Duration = millis(1500);

/// The ways to append. `@` stands for the journal's name, and `$` for the entry.
const APPENDS: &[&str] = &[
    "APPEND @ $",
    "APPEND @ $",
    "MULTI\nINCR @count\nAPPEND @ $\nEXEC",
    "EVAL return(redis.call('APPEND',KEYS[1],ARGV[1])) 1 @ $",
    "EVAL redis.call('SPOP',KEYS[2])return(redis.call('APPEND',KEYS[1],ARGV[1])) 2 @ @set $",
];

/// Command templates besides the journal appends. `#` stands for a small number, and `$` for a
/// text. Replicas must end up with the same data.
const OTHER_WORK: &[&str] = &[
    "SET @cache# $ PX #700",
    "SET @cache# $ EX 1000",
    "APPEND @cache# #\nPERSIST @cache#",
    "GETEX @cache# PX #50",
    "HSET @hash # #\nHPEXPIRE @hash #900 FIELDS 1 #",
    "HINCRBYFLOAT @hash # 0.1",
    "SADD @set # a# b#\nSORT @set ALPHA STORE @sorted",
    "ZINCRBY @scores 1 #\nZUNIONSTORE @sorted 2 @scores @set",
    "LPUSH @queue #",
    "BLMOVE @queue @done LEFT RIGHT 0.1",
    "XADD @stream MAXLEN ~ 20 * field #\nXGROUP CREATE @stream group 0",
    "XREADGROUP GROUP group # COUNT 2 BLOCK 50 STREAMS @stream >",
    "WATCH @count\nMULTI\nRENAME @done @old\nUNLINK @sorted\nEXEC",
    "JSON.SET @document . [#]\nBF.ADD @filter #",
    "PUBLISH channel #\nKEYS *",
    // The journal has this name in database 0.
    "EVAL redis.call('SELECT',2)redis.call('SET',KEYS[1],'elsewhere') 1 @",
];

/// Works until the run is no longer busy.
pub(crate) fn work(run: &'static Run, dice: &mut Dice) {
    let mut user = User::new(run);
    while run.is_busy.load(Ordering::Relaxed) {
        thread::sleep(dice.time(millis(300)));
        let journal = dice.below(JOURNALS);
        let work = choose_work(dice);
        user.visit(journal, dice, work);
    }
}

/// A piece of work on one connection.
type Work = fn(&mut Visit<'_>, &mut Dice) -> io::Result<Refusal>;

fn choose_work(dice: &mut Dice) -> Work {
    match dice.below(10) {
        0..=4 => |visit, dice| visit.append(dice.pick(APPENDS), dice),
        5..=6 => |visit, _| visit.read(),
        _ => |visit, dice| visit.other_work(dice),
    }
}

/// Does one piece of work on a connection that `node` answers.
pub(crate) fn do_anything(
    run: &'static Run,
    node: NodeId,
    journal: usize,
    connection: &mut Connection,
    dice: &mut Dice,
) -> io::Result<Refusal> {
    choose_work(dice)(&mut Visit { run, node, journal, is_asking: false, connection }, dice)
}

/// Appends to each journal, by way of any server but the `avoided` ones. The new entry shows as a fork if
/// earlier ones were lost.
pub(crate) fn write_everywhere(
    run: &'static Run,
    avoided: &[NodeId],
    dice: &mut Dice,
) -> Result<()> {
    let mut user = User::new(run);
    for journal in 0..JOURNALS {
        let attempt = |node| {
            user.servers[journal] = node;
            user.visit(journal, dice, |visit, dice| visit.append(APPENDS[0], dice))
        };
        let is_written =
            run.plan.server_nodes().filter(|node| !avoided.contains(node)).any(attempt);
        ensure!(is_written, "no server accepts a write: {:?}", user.errors);
    }
    Ok(())
}

/// A connection, with the process that answers it.
pub(crate) struct Connection {
    pub(crate) client: Client,
    pub(crate) life: LifeId,
}

struct User {
    run: &'static Run,
    connections: BTreeMap<NodeId, Connection>,
    /// For each journal, the server that this client believes to have it.
    servers: [NodeId; JOURNALS],
    /// The last error of each server.
    errors: BTreeMap<NodeId, String>,
}

/// The error reply that a piece of work has got, if any.
type Refusal = Option<String>;

impl User {
    fn new(run: &'static Run) -> Self {
        Self { run, connections: BTreeMap::new(), servers: [0; JOURNALS], errors: BTreeMap::new() }
    }

    fn connect(&mut self, node: NodeId) -> io::Result<Connection> {
        if let Some(connection) = self.connections.remove(&node) {
            return Ok(connection);
        }
        let mut client = self.run.connect(node, TIMEOUT)?;
        let life = self.run.world.life(node);
        client.pipeline(&format!("AUTH {PASSWORD}"))?;
        if self.run.plan.sync_replicas > 0 {
            // Replicas then redirect reads. Only those of primaries must be linearizable.
            let replies = client.pipeline("CLIENT CAPA redirect")?;
            refusal(&replies).map_or(Ok(()), |error| Err(io::Error::other(error)))?;
        }
        Ok(Connection { client, life })
    }

    /// Does work on a journal's server, and follows one redirection. Returns whether it was done.
    fn visit(&mut self, journal: usize, dice: &mut Dice, work: Work) -> bool {
        let run = self.run;
        let mut node = self.servers[journal];
        let mut is_asking = false;
        for _ in 0..2 {
            let outcome = self.connect(node).and_then(|mut connection| {
                let mut visit =
                    Visit { run, node, journal, is_asking, connection: &mut connection };
                let refusal = work(&mut visit, dice)?;
                self.connections.insert(node, connection);
                Ok(refusal)
            });
            let outcome = outcome.inspect_err(|error| run.world.note_client_error(node, error));
            let Some(error) = outcome.unwrap_or_else(|error| Some(error.to_string())) else {
                return true;
            };
            let target = error.rsplit(' ').next().and_then(node_at);
            is_asking = error.starts_with("ASK");
            self.errors.insert(node, error);
            node = target.unwrap_or((node + 1) % run.plan.servers.len());
            if !is_asking {
                self.servers[journal] = node;
            }
        }
        false
    }
}

/// One piece of work on one connection.
struct Visit<'a> {
    run: &'static Run,
    node: NodeId,
    journal: usize,
    is_asking: bool,
    connection: &'a mut Connection,
}

fn refusal(replies: &[Value]) -> Refusal {
    replies.iter().find(|reply| reply.error().is_some()).map(text)
}

impl Visit<'_> {
    fn send(&mut self, lines: &str) -> io::Result<Vec<Value>> {
        let asking = if self.is_asking { "ASKING\n" } else { "" };
        let lines = lines.replace('@', journals::key(self.journal));
        self.connection.client.pipeline(&format!("{asking}{lines}"))
    }

    fn change(&self, id: EntryId, change: impl FnOnce(&mut Entry)) {
        change(&mut self.run.world.history().journals.entries[id]);
    }

    fn append(&mut self, lines: &str, dice: &mut Dice) -> io::Result<Refusal> {
        let world = self.run.world;
        let life = self.connection.life;
        let entry = Entry { journal: self.journal, life, sent: world.now(), ..Entry::default() };
        let id = world.history().journals.entries.len();
        world.history().journals.entries.push(entry);

        let replies = self.send(&lines.replace('$', &journals::encode(id)))?;
        world.observe(self.node);
        let length = replies.iter().rev().take(2).find_map(|reply| match reply.items() {
            Some(transaction) => transaction.last()?.integer(),
            // If MULTI was refused, APPEND has answered for itself.
            None => reply.integer(),
        });
        let Some(length) = length else {
            self.change(id, |entry| entry.outcome = Outcome::Refused);
            return Ok(refusal(&replies).or_else(|| replies.last().map(text)));
        };
        let position = length as usize / ENTRY_BYTES;
        self.change(id, |entry| entry.outcome = Outcome::Confirmed { time: world.now(), position });

        if dice.one_in(10) {
            let count = self.send("WAIT 1 100")?.last().and_then(Value::integer).unwrap_or(0);
            self.run.plan.server_nodes().for_each(|node| world.observe(node));
            self.change(id, |entry| entry.replicas = count as usize);
        } else if dice.one_in(20) {
            let counts = self.send("WAITAOF 1 0 500")?.last().map(text).unwrap_or_default();
            self.change(id, |entry| entry.is_synced = counts.starts_with("1 "));
        }
        Ok(None)
    }

    fn read(&mut self) -> io::Result<Refusal> {
        let world = self.run.world;
        let began = world.now();
        let replies = self.send(&format!("GETRANGE @ -{ENTRY_BYTES} -1"))?;
        world.observe(self.node);
        if let Some(reply) = replies.last().filter(|reply| reply.error().is_none()) {
            let value = reply.bytes().unwrap_or_default();
            let end = &value[value.len().saturating_sub(ENTRY_BYTES)..];
            world.history().reads.push(Read {
                journal: self.journal,
                life: self.connection.life,
                span: began..world.now(),
                last: journals::decode(end).unwrap_or(EMPTY),
            });
        }
        Ok(refusal(&replies))
    }

    fn other_work(&mut self, dice: &mut Dice) -> io::Result<Refusal> {
        let length = dice.pick(&[10, 300, 6000]);
        let lines = dice.pick(OTHER_WORK).replace('#', &(1 + dice.below(4)).to_string());
        let replies = self.send(&lines.replace('$', &dice.text(length)))?;
        // Errors of the commands themselves are expected.
        Ok(refusal(&replies).filter(|error| error.starts_with("MOVED") || error.starts_with("ASK")))
    }
}
