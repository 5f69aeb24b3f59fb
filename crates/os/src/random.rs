//! Random bytes, good enough for secrets.

use std::io;

use crate::simulation::Simulation;

/// Fills `bytes` from the system's generator, or from the seed of a simulation.
pub fn fill(bytes: &mut [u8]) -> io::Result<()> {
    let Some(simulation) = Simulation::current() else {
        return getrandom::fill(bytes).map_err(|error| io::Error::other(error.to_string()));
    };
    let mut kernel = simulation.kernel();
    bytes.fill_with(|| kernel.agenda.random(256) as u8);
    Ok(())
}
