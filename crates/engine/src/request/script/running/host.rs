//! The calls that the interpreter makes into a running script: commands, time checks and logging.

use std::sync::atomic::Ordering;

use ochre_base::compat::Compat;
use ochre_command::spec::Flags;
use ochre_resp::{Protocol, Reply};
use ochre_script::{Host, Tick, wording};

use super::{Running, UNDECLARED};
use crate::actions::{acl, monitor};
use crate::request::detach::SLOW_NS;
use crate::state::registry::Run;
use crate::state::scripts::Kind;

impl Host for Box<Running> {
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) {
        let row = match self.admit(args) {
            Ok(row) => row,
            Err((row, error)) => {
                let text = wording::of(self.worker.runtime.settings.compat, &error.0);
                Reply::new(out, protocol).error(text.as_bytes());
                self.cx().count_error(row, true, &error);
                return;
            }
        };
        let mut own_name = Vec::new();
        let args = match row.is_renamed {
            true => {
                own_name.extend_from_slice(args);
                own_name[0] = self.engine.registry.first_word(row).as_bytes();
                &own_name[..]
            }
            false => args,
        };
        if monitor::is_on(self.engine) && self.has_room_for_pushes() {
            monitor::feed_script(&mut self.cx(), row, args);
        }
        if row.spec.flags.contains(Flags::WRITE) {
            self.note_write();
        }
        let start = self.engine.host.ticks_ns();
        self.started_ns.get_or_insert(start);
        let result = match row.run {
            Run::Data => self.run_data(row, args, protocol, out),
            Run::Server => self.run_session(row, args, protocol, out),
        };
        if let Err(error) = result {
            debug_assert!(error != UNDECLARED, "a proven script left its keys: {args:?}");
            out.clear();
            Reply::new(out, protocol).error(error.0.as_bytes());
            self.cx().count_error(Some(row), false, &error);
        }
        self.count(row, args, start, out.len());
    }

    fn tick(&mut self) -> Tick {
        if self.engine.is_stopping() {
            self.worker.is_abandoned = true;
            return Tick::Stop("ERR Script ended: the server is shutting down");
        }
        let threshold_ms = self.worker.runtime.settings.busy_reply_threshold_ms;
        let now = self.engine.host.ticks_ns();
        let since = *self.started_ns.get_or_insert(now);
        let elapsed = now.saturating_sub(since);
        if !self.is_long && elapsed >= SLOW_NS {
            self.become_long();
        }
        if threshold_ms == 0 {
            return Tick::Continue;
        }
        if self.slow.is_none() {
            if elapsed < threshold_ms.saturating_mul(1_000_000) {
                return Tick::Continue;
            }
            self.become_slow(since, elapsed);
        }
        if self.slow.as_ref().is_some_and(|slow| slow.killed.load(Ordering::Acquire)) {
            return Tick::Stop(match (self.worker.runtime.settings.compat, self.kind) {
                (Compat::Valkey9, Kind::Function) => {
                    "ERR Script killed by user with FUNCTION KILL."
                }
                (Compat::Valkey9, Kind::Script) => "ERR Script killed by user with SCRIPT KILL.",
                _ => "ERR Script killed by user with SCRIPT KILL...",
            });
        }
        Tick::Continue
    }

    fn log(&mut self, _level: u8, text: &str) {
        self.engine.host.log(text);
    }

    fn allows(&mut self, args: &[&[u8]]) -> Option<bool> {
        let row = self.engine.registry.resolve_called(args)?;
        let known = row.subcommands.is_empty() || args.len() < 2;
        let sound = known && row.spec.accepts(args.len());
        sound.then(|| acl::may_run(&self.cx(), row, args))
    }

    fn set_logged(&mut self, logged: bool) {
        self.logged = logged;
    }

    fn cpu_seconds(&self) -> f64 {
        let (kernel, user) = self.engine.host.facts().cpu;
        kernel + user
    }
}
