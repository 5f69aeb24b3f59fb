//! A test bench that runs handlers against a private keyspace, without an engine or sockets.

use ochre_base::clock::UnixTime;
use ochre_command::Ctx;
use ochre_command::ctx::Block;
use ochre_command::data::{Data, Env};
use ochre_command::pending::PendingEffects;
use ochre_command::spec::{CommandSpec, Preview};
use ochre_keyspace::evict::AccessClock;
use ochre_keyspace::lock::Shards;
use ochre_keyspace::log::ReplicationLog;
use ochre_resp::{Output, Protocol};
use ochre_types::limits::Limits;

/// A test keyspace with a manually controlled clock.
pub(crate) struct Bench {
    shards: &'static Shards,
    log: ReplicationLog,
    work: PendingEffects,
    /// Encoding thresholds, which a test may change.
    pub(crate) limits: Limits,
    /// The time of the next command in Unix milliseconds.
    pub(crate) now_ms: i64,
    /// Protocol of the replies.
    pub(crate) protocol: Protocol,
    /// Whether the last command requested to block.
    pub(crate) blocked: bool,
    /// The last command's blocking request.
    pub(crate) block: Option<Box<Block>>,
    /// Whether commands may block.
    pub(crate) may_block: bool,
    /// The database of the next command.
    pub(crate) db: u16,
    /// Count accesses as under an LFU policy.
    pub(crate) lfu: bool,
    /// The commands come from a log.
    pub(crate) replays: bool,
    /// Bytes of the last reply that were not copied.
    pub(crate) shared_bytes: usize,
    pub(crate) compat: ochre_base::compat::Compat,
}

impl Bench {
    pub(crate) fn new() -> Self {
        let log = ReplicationLog::new(1 << 20);
        log.turn_on();
        Self {
            shards: Box::leak(Box::new(Shards::new(64))),
            log,
            work: PendingEffects::new(1),
            limits: Limits::default(),
            now_ms: 1_700_000_000_000,
            protocol: Protocol::Resp2,
            blocked: false,
            block: None,
            may_block: true,
            db: 0,
            lfu: false,
            replays: false,
            shared_bytes: 0,
            compat: ochre_base::compat::Compat::Redis72,
        }
    }

    /// Runs one command line (words split at blanks; `''` is the empty word) and returns the reply
    /// with its line ends as `|`: `+OK|`, `$3|abc|`.
    pub(crate) fn run(&mut self, line: &str) -> String {
        let words: Vec<&[u8]> = line
            .split_whitespace()
            .map(|word| if word == "''" { &b""[..] } else { word.as_bytes() })
            .collect();
        self.run_args(&words)
    }

    /// The elements that a command line will visit, by the estimate of its row.
    pub(crate) fn estimate(&self, line: &str) -> Option<usize> {
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        let spec = find(&args);
        let locked = self.shards.lock_all();
        let mut values = Vec::new();
        ochre_command::keys::each_key(spec, &args, |at, _| {
            let key = ochre_command::Key::new(args[at]);
            let db = locked.db(self.db, key);
            values.push(db.find(key).map(|slot| db.hot(&db.entry(slot))));
        });
        spec.estimate?(&Preview { args: &args, values: &values, limits: &self.limits })
    }

    /// Runs a command given as separate arguments.
    pub(crate) fn run_args(&mut self, args: &[&[u8]]) -> String {
        String::from_utf8_lossy(&self.run_raw(args)).replace("\r\n", "|")
    }

    /// Runs a command and returns the raw reply.
    pub(crate) fn run_raw(&mut self, args: &[&[u8]]) -> Vec<u8> {
        let spec = find(args);
        if !spec.accepts(args.len()) {
            let error = ochre_command::outcome::wrong_arity(spec.name);
            return format!("-{error}\r\n").into_bytes();
        }
        let seconds = (self.now_ms / 1000) as u32;
        let env = Env {
            clock: AccessClock { lfu: self.lfu, seconds, ..AccessClock::default() },
            is_replayed: self.replays,
            compat: self.compat,
            ..Env::for_test(
                self.shards,
                &self.log,
                &self.limits,
                UnixTime::from_millis(self.now_ms),
            )
        };
        let mut out = Output::default();
        {
            let mut locked = self.shards.lock_all();
            let data = Data {
                locked: &mut locked,
                db: self.db,
                env: &env,
                work: &mut self.work,
                keys: &[],
            };
            let reply = out.reply(self.protocol);
            let mut ctx = Ctx { args, spec, data, reply, may_block: self.may_block, block: None };
            let before = ctx.data.begin();
            let result = (spec.handler)(&mut ctx);
            ctx.data.finish(before, args);
            let Ctx { data, block, mut reply, .. } = ctx;
            if let Err(error) = result {
                reply.truncate(0);
                reply.error(error.0.as_bytes());
            }
            if !data.work.effects.is_empty() {
                self.log.append(&mut data.work.effects);
                data.work.effects.clear();
            }
            self.blocked = block.is_some();
            self.block = block;
        }
        self.shared_bytes = out.memory_bytes() - out.allocated();
        out.pending_bytes().collect()
    }

    /// The raw bytes logged so far.
    pub(crate) fn log_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.log.read(self.log.start(), usize::MAX, &mut out).expect("the window is large enough");
        out
    }

    /// The commands logged so far as text, separated by `; `.
    pub(crate) fn log_text(&self) -> String {
        let mut out = Vec::new();
        self.log.read(self.log.start(), usize::MAX, &mut out).expect("the window is large enough");
        let text = String::from_utf8_lossy(&out).replace("\r\n", "|");
        text.split('*')
            .skip(1)
            .map(|command| {
                let words: Vec<&str> = command.split('|').skip(2).step_by(2).collect();
                words.join(" ").trim_end().to_owned()
            })
            .collect::<Vec<_>>()
            .join("; ")
    }
}

fn find(args: &[&[u8]]) -> &'static CommandSpec {
    let named = |row: &&CommandSpec, arg: &[u8]| arg.eq_ignore_ascii_case(row.name.as_bytes());
    let rows = crate::TABLES.iter().copied().flatten();
    let row = rows.clone().find(|row| named(row, args[0])).expect("the command is in a table");
    match args.get(1) {
        Some(word) if !row.subcommands.is_empty() => {
            row.subcommands.iter().find(|row| named(row, word)).expect("a subcommand")
        }
        _ => row,
    }
}
