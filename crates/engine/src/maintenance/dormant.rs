//! Frees the engine's resources of a dormant event loop.

use crate::engine::Engine;
use crate::request::script::local;

/// Frees the calling thread's interpreter, and gives the histograms of `event_loop` to loop 0.
pub fn release(engine: &Engine, event_loop: u16) {
    assert_ne!(event_loop, 0, "loop 0 is always active");
    local::free();
    engine.scripts.note_memory(event_loop, 0);

    engine.stats(0).take_histograms_of(&mut engine.stats(event_loop));
}
