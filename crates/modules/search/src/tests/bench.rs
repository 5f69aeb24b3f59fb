//! Runs commands on a private keyspace with its search service, without an engine or threads.

use ochre_base::clock::UnixTime;
use ochre_command::data::{Data, Env};
use ochre_command::module::Service;
use ochre_command::pending::PendingEffects;
use ochre_command::server::Server;
use ochre_command::{Ctx, Reply};
use ochre_keyspace::lock::Shards;
use ochre_keyspace::log::ReplicationLog;
use ochre_resp::Protocol;
use ochre_resp::parse::{ReplyLimits, ReplyParser, Value};
use ochre_types::limits::Limits;

use crate::service::Search;

struct Services([Box<dyn Service>; 1]);

impl Server for Services {
    fn services(&self) -> &[Box<dyn Service>] {
        &self.0
    }
}

pub(super) struct Bench {
    shards: &'static Shards,
    services: Services,
    log: ReplicationLog,
    /// The time of the next command in Unix milliseconds.
    pub(super) now_ms: i64,
}

/// A string or an integer in a reply.
pub(super) fn text(value: &Value) -> String {
    let of_integer = || value.integer().unwrap().to_string();
    value.bytes().map_or_else(of_integer, |bytes| String::from_utf8_lossy(bytes).into_owned())
}

impl Bench {
    pub(super) fn new() -> Self {
        let shards = Box::leak(Box::new(Shards::new(16)));
        let services = Services([Box::new(Search::new(shards))]);
        Self { shards, services, log: ReplicationLog::new(0), now_ms: 1_700_000_000_000 }
    }

    pub(super) fn search(&self) -> &Search {
        (&*self.services.0[0] as &dyn std::any::Any).downcast_ref().unwrap()
    }

    /// Does one step of a background thread.
    pub(super) fn work(&self) {
        self.services.0[0].work(self.shards, &self.services);
    }

    /// Runs a command that must not fail. Its words end at blanks, except in single quotes.
    pub(super) fn run(&mut self, line: &str) -> Value {
        let mut args = Vec::new();
        for (at, part) in line.split('\'').enumerate() {
            if at % 2 == 1 {
                args.push(part.as_bytes());
            } else {
                args.extend(part.split_whitespace().map(str::as_bytes));
            }
        }
        let mut specs =
            crate::MODULE.commands.iter().chain(ochre_families::TABLES).copied().flatten();
        let spec = specs.find(|spec| ochre_command::args::is(args[0], spec.name)).unwrap();
        let limits = Limits::default();
        let env = Env {
            server: &self.services,
            ..Env::for_test(self.shards, &self.log, &limits, UnixTime::from_millis(self.now_ms))
        };
        let mut out = Vec::new();
        let locked = &mut self.shards.lock_all();
        let data = Data { locked, db: 0, env: &env, work: &mut PendingEffects::new(1), keys: &[] };
        let reply = Reply::new(&mut out, Protocol::Resp2);
        let mut ctx = Ctx { args: &args, spec, data, reply, may_block: false, block: None };
        (spec.handler)(&mut ctx).expect(line);
        ReplyParser::new(ReplyLimits::default()).next(&out).unwrap().1.unwrap()
    }
}
