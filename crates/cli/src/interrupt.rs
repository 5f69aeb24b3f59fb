//! Ctrl-C, for work that must end at a good point. A second Ctrl-C ends the process at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use signal_hook::consts::SIGINT;
use signal_hook::flag;

static PRESSED: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Catches Ctrl-C from now on.
pub(crate) fn catch() {
    PRESSED.get_or_init(|| {
        let pressed = Arc::new(AtomicBool::new(false));
        // The handlers run in this order, so only a second Ctrl-C finds the flag set.
        let caught = flag::register_conditional_default(SIGINT, pressed.clone())
            .and_then(|_| flag::register(SIGINT, pressed.clone()));
        if let Err(error) = caught {
            crate::warn!("Warning: Ctrl-C will end the program at once: {error}");
        }
        pressed
    });
}

/// Whether Ctrl-C was pressed.
pub(crate) fn is_pending() -> bool {
    PRESSED.get().is_some_and(|pressed| pressed.load(Ordering::Relaxed))
}

/// Whether Ctrl-C was pressed. The next one counts as the first again.
pub(crate) fn take() -> bool {
    PRESSED.get().is_some_and(|pressed| pressed.swap(false, Ordering::Relaxed))
}
