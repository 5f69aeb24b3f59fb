//! Per-key duties of a loader thread: check for shutdown, log progress and apply `key-load-delay`.

use std::time::Duration;

use ochre_base::clock::Ticks;
use ochre_engine::engine::Engine;
use ochre_os::thread;

use crate::process::log;

/// Interval between progress messages, in nanoseconds.
const LOG_EVERY_NS: u64 = 5_000_000_000;
/// Maximum sleep before rechecking whether to keep waiting.
const STEP: Duration = Duration::from_millis(2);

/// The server has begun to shut down during a load.
#[derive(Debug, thiserror::Error)]
#[error("interrupted by shutdown")]
pub(crate) struct Interrupted;

/// A loader thread's progress and throttling state.
#[derive(Debug)]
pub(crate) struct Pace {
    engine: &'static Engine,
    /// The cached value of `key-load-delay`.
    delay: i64,
    version: u64,
    /// Keys loaded since the last one-microsecond delay.
    keys: u64,
    logged_ns: Ticks,
}

impl Pace {
    /// Creates the state for a new loader thread.
    pub(crate) fn new(engine: &'static Engine) -> Self {
        let (runtime, version) = engine.versioned_runtime();
        let delay = runtime.settings.key_load_delay;
        Self { engine, delay, version, keys: 0, logged_ns: engine.host.ticks_ns() }
    }

    /// Whether `key-load-delay` is enabled.
    pub(crate) fn waits(&mut self) -> bool {
        if self.engine.runtime_version() != self.version {
            let (runtime, version) = self.engine.versioned_runtime();
            self.delay = runtime.settings.key_load_delay;
            self.version = version;
        }
        self.delay != 0
    }

    /// Applies `key-load-delay` after a key or command. Fails on shutdown.
    #[inline]
    pub(crate) fn after_key(&mut self) -> Result<(), Interrupted> {
        if self.waits() { self.wait() } else { Ok(()) }
    }

    #[cold]
    fn wait(&mut self) -> Result<(), Interrupted> {
        // A negative delay is a fraction: -100 sleeps for a microsecond after every 100 keys.
        if self.delay < 0 {
            self.keys += 1;
            if self.keys >= self.delay.unsigned_abs() {
                self.keys = 0;
                thread::sleep(Duration::from_micros(1));
            }
            return self.check_running();
        }
        let until = self.engine.host.ticks_ns() + self.delay.unsigned_abs() * 1000;
        loop {
            self.check_running()?;
            // The sleep is divided into steps, so that a shutdown or CONFIG SET ends it early.
            let left = until - self.engine.host.ticks_ns();
            if left == 0 || !self.waits() {
                return Ok(());
            }
            thread::sleep(Duration::from_nanos(left).min(STEP));
        }
    }

    /// Logs progress when due, using `keys` for the count so far. Fails on shutdown.
    pub(crate) fn poll(&mut self, keys: impl Fn() -> u64) -> Result<(), Interrupted> {
        let now_ns = self.engine.host.ticks_ns();
        if now_ns - self.logged_ns >= LOG_EVERY_NS
            && let Some(progress) = self.engine.loading.progress()
        {
            self.logged_ns = now_ns;
            log::notice(&format!(
                "Loading: {:.2}%, {} of {} bytes, {} keys or commands",
                progress.percent(),
                progress.loaded_bytes,
                progress.total_bytes,
                keys()
            ));
        }
        self.check_running()
    }

    fn check_running(&self) -> Result<(), Interrupted> {
        if self.engine.is_stopping() {
            return Err(Interrupted);
        }
        Ok(())
    }
}
