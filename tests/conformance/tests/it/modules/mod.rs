//! The data types that Redis 8 bundles. They are compared with Redis Stack 7.4 and Redis 8.8.

mod array;
mod frameworks;
mod grammar;
mod indexes;
mod json;
mod languages;
pub(crate) mod real_text;
mod search;
mod settling;
mod shapes;
mod sketches;
mod timeseries;
mod together;
mod vector;

use ochre_testkit::Program;

const STACK: Program = Program::Redis("redis-stack");
