//! The limit of open files, and how many clients it allows (`maxclients`).
//!
//! Each connection needs a file descriptor, and a relayed one needs two. The limit is raised as far as possible, and any
//! shortfall reduces `maxclients`. Excess clients then get an error reply instead of never being
//! accepted.

use ochre_config::Settings;
use ochre_engine::state::clients::RESERVED_CLIENTS;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for stdio, the log, listeners and event loops. Redis also reserves 32.
const RESERVED: u64 = 32;
/// Number of event loops that [`RESERVED`] covers, at three descriptors each.
const LOOPS_WITHIN: u64 = 5;

/// Raises the open file limit for `maxclients` connections. The error is the number that fits.
pub(crate) fn allow(settings: &Settings, loops: usize) -> Result<(), u32> {
    // `sentinel-port` has up to `maxclients` connections of its own.
    let files_each =
        1 + u64::from(settings.has_primary_port()) + u64::from(settings.sentinel_port != 0);
    allow_files(u64::from(settings.maxclients) * files_each, loops)
        .map_err(|most| u32::try_from(most / files_each).unwrap_or(u32::MAX))
}

/// Raises the limit for so many descriptors of clients. The error is the number that fits.
fn allow_files(files: u64, loops: usize) -> Result<(), u64> {
    let reserved = reserved(loops);
    let wanted = files + reserved;
    // The reserved connections of a group get descriptors too, if the system has them.
    let ample = wanted + RESERVED_CLIENTS as u64;
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.unwrap_or(u64::MAX);
    if current >= ample {
        return Ok(());
    }
    let hard = limit.maximum.unwrap_or(u64::MAX);
    let raised = Rlimit { current: Some(hard.min(ample)), maximum: limit.maximum };
    let reached = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => hard.min(ample),
        Err(_) => current,
    };
    if reached >= wanted {
        return Ok(());
    }
    Err(reached.saturating_sub(reserved))
}

fn reserved(loops: usize) -> u64 {
    RESERVED + 3 * (loops as u64).saturating_sub(LOOPS_WITHIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_clients_are_refused_with_the_number_that_fits() {
        assert_eq!(allow_files(1, 1), Ok(()));
        let limit = getrlimit(Resource::Nofile);
        match limit.maximum {
            Some(hard) if hard < u64::from(u32::MAX) => {
                assert_eq!(allow_files(u32::MAX.into(), 2), Err(hard - 32));
                assert_eq!(allow_files(u32::MAX.into(), 10), Err(hard - 47));
            }
            // The limit on this machine is too high to test a refusal.
            _ => assert_eq!(allow_files(u32::MAX.into(), 2), Ok(())),
        }
    }
}
