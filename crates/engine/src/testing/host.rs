//! The test bench's [`Host`]: no files, sockets or threads.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ochre_acl::User;
use ochre_base::clock::{BootTime, Now, SteadyTime, Ticks, UnixTime};
use ochre_cluster::NodeId;
use ochre_command::ReplyError;
use ochre_config::get_set::SetError;
use ochre_config::snapshot::LogLevel;
use ochre_config::{Id, Settings};
use ochre_observe::deletions::{Deletion, RecoveryFiles};
use ochre_os::thread;
use ochre_resp::parse::Value;

use crate::engine::Engine;
use crate::host::{
    Allocator, AskError, Clock, Facts, Host, Links, LoadFailed, MemoryFacts, Storage,
};
use crate::state::clients::ClientInfo;
use crate::state::mailbox::Wake;
use crate::state::migrate_round::Round;
use crate::state::shutdown::LastSave;
use crate::state::slot_migration::Move;
use crate::state::snapshots::Claim;
use crate::state::transfer::SyncRequest;

#[derive(Debug, Default)]
pub(super) struct NoProcess {
    /// Unix time in microseconds, which the test moves.
    unix_us: AtomicU64,
}

impl NoProcess {
    pub(super) fn advance(&self, time: Duration) {
        self.unix_us.fetch_add(time.as_micros() as u64, Ordering::Relaxed);
    }
}

#[track_caller]
fn unsupported() -> ! {
    panic!("this command needs a server process: test it in the conformance crate")
}

impl Wake for NoProcess {
    fn wake(&self) {}
}

impl Host for NoProcess {
    fn apply(&self, _: &'static Engine, _: &Settings, _: &[Id]) -> Result<(), SetError> {
        Ok(())
    }

    fn facts(&self) -> Facts {
        Facts::default()
    }

    fn spawn_blocking(&self, _: &'static str, _: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        unsupported()
    }

    fn takes_long(&self, _: u16) {}

    fn log_at(&self, _: LogLevel, text: &str) {
        println!("{text}");
    }

    fn fail(&self, _: &str) {
        unsupported()
    }
}

impl Clock for NoProcess {
    fn ticks_ns(&self) -> Ticks {
        Ticks::ZERO
    }

    fn now(&self) -> Now {
        let unix_us = self.unix_us.load(Ordering::Relaxed);
        Now {
            unix_ms: UnixTime::from_millis((unix_us / 1000) as i64),
            steady_ms: SteadyTime::from_millis((unix_us / 1000) as i64),
            unix_us,
            ticks: Ticks::from_nanos(unix_us * 1000),
        }
    }

    fn boot_time(&self) -> BootTime {
        BootTime::from_millis(self.now().steady_ms.as_millis())
    }

    fn sleep(&self, time: Duration) {
        thread::sleep(time);
    }
}

impl Storage for NoProcess {
    fn rewrite_file(&self, _: &Path, _: &dyn Fn(&[u8]) -> Vec<u8>) -> io::Result<()> {
        unsupported()
    }

    fn replace_file(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        unsupported()
    }

    fn read_file(&self, _: &Path) -> io::Result<Vec<u8>> {
        unsupported()
    }

    fn save(&self, _: &'static Engine, _: Claim) -> io::Result<()> {
        unsupported()
    }

    fn save_in_background(&self, _: &'static Engine, _: Claim, _: bool) -> io::Result<()> {
        unsupported()
    }

    fn save_before_end(&self, _: &'static Engine, _: LastSave) -> bool {
        unsupported()
    }

    fn reload(&self, _: &'static Engine) -> Result<(), LoadFailed> {
        unsupported()
    }

    fn write_log(&self, _: &Engine, _: &Settings) {}

    fn sync_log(&self, _: &Engine) -> io::Result<()> {
        Ok(())
    }

    fn rewrite_aof(&self, _: &'static Engine, _: Claim) -> io::Result<()> {
        unsupported()
    }

    fn reload_aof(&self, _: &'static Engine) -> Result<(), LoadFailed> {
        unsupported()
    }

    fn aof_facts(&self, _: &Engine) -> crate::host::AofFacts {
        crate::host::AofFacts::default()
    }

    fn stored_offset(&self, engine: &Engine) -> Option<u64> {
        Some(engine.log.end())
    }

    fn store_identity(&self, _: &Engine) -> std::io::Result<()> {
        Ok(())
    }

    fn aof_synced(&self) -> Option<u64> {
        None
    }

    fn keep_recovery_files(&self, _: &Settings, _: &Deletion) -> Option<RecoveryFiles> {
        None
    }

    fn remove_recovery_files(&self, _: &RecoveryFiles) {}

    fn undo(
        &self,
        _: &'static Engine,
        _: Deletion,
        _: Arc<User>,
        _: &ClientInfo,
    ) -> Result<(), ReplyError> {
        unsupported()
    }
}

impl Links for NoProcess {
    fn send_snapshot(&self, _: &'static Engine, _: SyncRequest) -> io::Result<()> {
        unsupported()
    }

    fn migrate(&self, _: &'static Engine, _: Box<Round>) {
        unsupported()
    }

    fn export_slots(&self, _: &'static Engine, _: Arc<Move>) -> io::Result<()> {
        unsupported()
    }

    fn ask_node(&self, _: &Engine, _: &NodeId, _: &[&str]) -> Result<Value, AskError> {
        unsupported()
    }

    fn connect_node(
        &self,
        _: &Engine,
        _: &NodeId,
        _: std::time::Duration,
    ) -> io::Result<Box<dyn crate::state::coordinators::NodeLink>> {
        unsupported()
    }

    fn migrate_connections(&self) -> usize {
        0
    }
}

impl Allocator for NoProcess {
    fn memory_facts(&self) -> MemoryFacts {
        MemoryFacts::default()
    }

    fn purge_memory(&self) {
        unsupported()
    }

    fn allocator_report(&self) -> String {
        unsupported()
    }
}
