//! The list of the families that are crates of their own. Each has a cargo feature.
//!
//! A new family needs a line here and nothing else: see [`ochre_command::module`].

#![forbid(unsafe_code)]

use ochre_command::module::Module;

static ALL: &[&Module] = &[
    #[cfg(feature = "json")]
    &ochre_json::MODULE,
    #[cfg(feature = "search")]
    &ochre_search::MODULE,
    #[cfg(feature = "timeseries")]
    &ochre_timeseries::MODULE,
    #[cfg(feature = "vector-sets")]
    &ochre_vector::MODULE,
    #[cfg(feature = "arrays")]
    &ochre_array::MODULE,
];

/// The modules compiled into this build.
pub fn all() -> &'static [&'static Module] {
    ALL
}

/// Registers the modules' value types, so that they can be loaded. A program calls this before it
/// reads a file or a payload.
pub fn register_types() {
    ochre_types::module::register(all().iter().flat_map(|module| module.types).copied());
}
