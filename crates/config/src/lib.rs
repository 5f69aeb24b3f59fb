//! Configuration directives, without I/O.
//!
//! * [`directive`]: the definition of a directive;
//! * [`table`]: all directives of Redis and Valkey;
//! * [`value`] and [`special`]: parsing and formatting of values;
//! * [`store`]: the current values;
//! * [`parse`]: `redis.conf` syntax, includes, options of the command line;
//! * [`get_set`]: CONFIG GET and CONFIG SET;
//! * [`rewrite`]: CONFIG REWRITE;
//! * [`snapshot`]: the typed, immutable view that the server reads while it runs.
//!
//! Files, directories and the number of cores are arguments; nothing here touches the machine.
//!
//! Source: behaviour and texts of redis-server 7.0.15 and valkey-server 9.1; defaults of Redis
//! 7.2.
#![forbid(unsafe_code)]

mod copies;
pub mod defrag;
pub mod directive;
pub mod get_set;
pub mod parse;
pub mod rewrite;
pub mod snapshot;
pub mod special;
pub mod store;
pub mod table;
pub mod value;

pub use directive::{Directive, Kind, Status};
pub use ochre_base::compat::{Compat, VALKEY};
pub use snapshot::Settings;
pub use store::{Config, Environment};
pub use table::Id;
pub use value::Value;
