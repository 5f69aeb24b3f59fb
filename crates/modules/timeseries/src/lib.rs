//! Time series: the TS.* commands.
//!
//! | module | subject |
//! |---|---|
//! | `sample`, `block`, `samples` | samples in order of time, in compressed blocks |
//! | `aggregate`, `query` | aggregators, and the evaluation of a range |
//! | `labels` | labels and the filters that test them |
//! | `rule`, `series` | compaction rules, and the value type |
//! | `gorilla`, `payload` | the form in files and DUMP payloads |
//! | `commands` | rows, parsers, handlers and replies |
//!
//! Source: the documentation of RedisTimeSeries, and the replies and files of its version 1.12.2.

#![forbid(unsafe_code)]

mod aggregate;
mod block;
mod commands;
mod gorilla;
mod labels;
mod payload;
mod query;
mod rule;
mod sample;
mod samples;
mod series;
#[cfg(test)]
mod tests;

use ochre_command::module::Module;

/// The module registration of the TS.* commands.
pub static MODULE: Module = Module {
    listed: Some(("timeseries", 80_800)),
    types: &[&series::SERIES, &series::SERIES_COUNTING_NAN],
    commands: &[commands::COMMANDS],
    renamed: Some(commands::renamed),
    service: None,
};
