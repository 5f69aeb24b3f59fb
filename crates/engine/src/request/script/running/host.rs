//! The calls that the interpreter makes into a running script: commands, time checks and logging.

use ochre_base::compat::Compat;
use ochre_base::token::{self, Stop};
use ochre_config::snapshot::LogLevel;
use ochre_resp::{Output, Protocol};
use ochre_script::vm::Propagation;
use ochre_script::{Host, Tick, wording};

use super::{Running, UNDECLARED};
use crate::actions::{acl, monitor};
use crate::request::detach::SLOW_NS;
use crate::state::scripts::Kind;
use crate::worker::COUNTS_KEPT;

impl Host for Box<Running> {
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Output) {
        if self.worker.calls.len() + self.worker.errors.len() >= COUNTS_KEPT {
            self.flush_calls();
        }

        let row = match self.admit(args) {
            Ok(row) => row,
            Err((row, error)) => {
                let text = wording::of(self.worker.runtime.settings.compat, &error.0);
                out.reply(protocol).error(text.as_bytes());
                self.cx().count_error(row, true, &error);
                return;
            }
        };

        let mut own_name = Vec::new();
        let args = if row.is_renamed {
            own_name.extend_from_slice(args);
            own_name[0] = self.engine.registry.first_word(row).as_bytes();
            &own_name[..]
        } else {
            args
        };

        if monitor::is_on(self.engine) && token::has_room(0) {
            monitor::feed_script(&mut self.cx(), row, args);
        }

        let start = self.engine.host.ticks_ns();
        self.started_ns.get_or_insert(start);
        if let Err(error) = self.run_command(row, args, protocol, out) {
            debug_assert!(error != UNDECLARED, "a proven script left its keys: {args:?}");
            out.clear();
            out.reply(protocol).error(error.0.as_bytes());
            self.cx().count_error(Some(row), false, &error);
        }
        self.count(row, args, start, out.pending());
    }

    fn tick(&mut self) -> Tick {
        if self.engine.is_stopping() {
            self.worker.is_abandoned = true;
            return Tick::Stop("ERR Script ended: the server is shutting down");
        }
        if token::poll_preemption() {
            return Tick::Stop("ERR not enough memory");
        }

        let now = self.engine.host.ticks_ns();
        if (now - *self.started_ns.get_or_insert(now)) < SLOW_NS {
            return Tick::Continue;
        }

        if !self.is_long {
            self.become_long();
        }
        if self.watch().poll_at(now) == Some(Stop::Abandoned) {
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

    fn log(&mut self, level: u8, text: &str) {
        let level = match level {
            0 => LogLevel::Debug,
            1 => LogLevel::Verbose,
            2 => LogLevel::Notice,
            _ => LogLevel::Warning,
        };
        self.engine.host.log_at(level, text);
    }

    fn allows(&mut self, args: &[&[u8]]) -> Option<bool> {
        let row = self.engine.registry.resolve_called(args)?;
        let known = row.subcommands.is_empty() || args.len() < 2;
        let sound = known && row.spec.accepts(args.len());
        sound.then(|| acl::may_run(&self.cx(), row, args))
    }

    /// The AOF and the replicas read one log. So a write can go to only one of them just while the
    /// other does not exist.
    fn set_propagation(&mut self, targets: Propagation) -> bool {
        let has_aof = self.worker.runtime.settings.append_only;
        let (logged, reaches_other) = match targets {
            Propagation::None => (false, false),
            Propagation::Aof => (has_aof, has_aof && self.engine.replicas.count() > 0),
            Propagation::Replicas => (true, has_aof),
            Propagation::All => (true, false),
        };
        if reaches_other && !self.worker.is_replaying() {
            return false;
        }

        self.logged = logged;
        true
    }

    fn cpu_seconds(&self) -> f64 {
        let (kernel, user) = self.engine.host.facts().cpu;
        kernel + user
    }
}
