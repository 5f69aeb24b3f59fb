//! The server as a process: startup, shutdown, configuration, logging and introspection, and the
//! tools that depend on them.

mod config;
mod hotkeys;
mod info;
mod life;
mod observe;
mod renamed_commands;
mod start;
mod tools;
