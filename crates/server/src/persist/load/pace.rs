//! Per-key duties of a loader thread: check for shutdown, log progress and apply `key-load-delay`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_engine::engine::Engine;
use ochre_os::thread;

use crate::process::log;

/// Interval between progress messages, in nanoseconds.
const SAY_EVERY_NS: u64 = 5_000_000_000;
/// Maximum sleep before rechecking whether to keep waiting.
const STEP: Duration = Duration::from_millis(2);

/// A loader thread's progress and throttling state.
#[derive(Debug)]
pub(crate) struct Pace {
    engine: &'static Engine,
    /// The cached value of `key-load-delay`.
    delay: i64,
    version: u64,
    /// Keys loaded since the last one-microsecond delay.
    keys: u64,
    said_ns: u64,
}

impl Pace {
    /// Creates the state for a new loader thread.
    pub(crate) fn new(engine: &'static Engine) -> Self {
        let (runtime, version) = engine.runtime();
        let delay = runtime.settings.key_load_delay;
        Self { engine, delay, version, keys: 0, said_ns: engine.host.ticks_ns() }
    }

    /// Whether `key-load-delay` is enabled.
    pub(crate) fn waits(&mut self) -> bool {
        if self.engine.runtime_version() != self.version {
            let (runtime, version) = self.engine.runtime();
            (self.delay, self.version) = (runtime.settings.key_load_delay, version);
        }
        self.delay != 0
    }

    /// Applies `key-load-delay` after a key or command. Fails on shutdown.
    #[inline]
    pub(crate) fn after_key(&mut self) -> Result<(), String> {
        if self.waits() { self.wait() } else { Ok(()) }
    }

    #[cold]
    fn wait(&mut self) -> Result<(), String> {
        if self.delay < 0 {
            self.keys += 1;
            if self.keys >= self.delay.unsigned_abs() {
                self.keys = 0;
                thread::sleep(Duration::from_micros(1));
            }
            return self.go_on();
        }
        let until = self.engine.host.ticks_ns() + self.delay.unsigned_abs() * 1000;
        loop {
            self.go_on()?;
            let left = until.saturating_sub(self.engine.host.ticks_ns());
            if left == 0 || !self.waits() {
                return Ok(());
            }
            thread::sleep(Duration::from_nanos(left).min(STEP));
        }
    }

    /// Logs progress when due, using `keys` for the count so far. Fails on shutdown.
    pub(crate) fn look(&mut self, keys: impl Fn() -> u64) -> Result<(), String> {
        let now_ns = self.engine.host.ticks_ns();
        if now_ns - self.said_ns >= SAY_EVERY_NS
            && let Some(progress) = self.engine.loading.progress()
        {
            self.said_ns = now_ns;
            log::notice(&format!(
                "Loading: {:.2}%, {} of {} bytes, {} keys or commands",
                progress.percent(),
                progress.loaded_bytes,
                progress.total_bytes,
                keys()
            ));
        }
        self.go_on()
    }

    fn go_on(&self) -> Result<(), String> {
        if self.engine.stopping.load(Ordering::Relaxed) {
            return Err("interrupted by shutdown".to_owned());
        }
        Ok(())
    }
}
