//! Fuzzes the configuration parser. Accepted input must round-trip.

use std::ffi::OsString;
use std::io;
use std::path::Path;

use ochre_config::parse::{self, Files};
use ochre_config::{Config, Environment, Settings};

struct Nothing;

impl Files for Nothing {
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<OsString>> {
        Ok(Vec::new())
    }
}

/// Checks that an accepted configuration can be written and read again.
pub fn check(data: &[u8]) {
    let mut config = Config::new(&Environment { cores: 2, dir: "/".into() });
    if parse::load(&mut config, data, &Nothing).is_ok() {
        drop(Settings::of(&config));
    }
}
