//! The speed of Ochre beside Redis 8.8 and Valkey: for each call, at fixed rates, and with more cores.
//!
//! `--only` selects workloads by name. A table without any is left out.

mod calls;
mod rates;
mod scale;

use anyhow::Result;

use crate::options::Options;

/// Runs the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    calls::run(options)?;
    rates::run(options)?;
    scale::run(options)
}

/// Runs the workloads on Ochre alone.
pub(crate) fn train(options: &Options) -> Result<()> {
    rates::train(options)?;
    calls::train(options)?;
    scale::train(options)
}
