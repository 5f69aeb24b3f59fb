//! The server as a process: startup, shutdown, configuration, logging and introspection, and the
//! tools that depend on them.

mod addresses;
mod cold_group;
mod cold_limit;
mod config;
mod container;
mod growth;
mod hotkeys;
mod info;
mod large_keys;
mod launch;
mod life;
mod log;
mod memory_pool;
mod observe;
mod open_files;
mod overdrafts;
pub(crate) mod password_files;
mod pressure;
mod recursion;
mod renamed_commands;
mod replayed_results;
mod roles_at_limit;
mod small_growth;
mod start;
mod stop;
mod tools;
mod typed_files;
mod whole_transactions;
mod written_files;
