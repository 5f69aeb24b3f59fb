//! Keys of module types that this server lacks, and definitions such as search indexes that it
//! cannot load (`unknown-module-data`).
//!
//! The whole file is read before the verdict, so that one message says all that would be lost.

use std::collections::BTreeMap;
use std::fmt;

use ochre_engine::engine::Engine;
use ochre_keyspace::shard::DbIndex;
use ochre_rdb::Foreign;
use ochre_types::module::ModuleAux;

use crate::process::log;

/// Number of keys per unknown type that the report names. The log names all keys at level
/// `verbose`.
const NAMED: usize = 10;
/// Maximum number of unknown types that are listed separately. A hostile file could have a new type
/// for each key.
const TYPES_MAX: usize = 64;

/// The number of keys and the first names, by the name of their type.
#[derive(Debug, Default)]
pub(crate) struct ForeignKeys(BTreeMap<String, (u64, Vec<String>)>);

impl ForeignKeys {
    /// Notes a key that was skipped.
    pub(super) fn note(&mut self, db: DbIndex, Foreign { key, module_type }: Foreign) {
        let name = format!("'{}' in DB {db}", log::key(&key));
        log::verbose(&format!("Key {name} has the unknown module type '{module_type}'"));
        let is_apart = self.0.len() < TYPES_MAX || self.0.contains_key(&module_type);
        let (count, names) =
            self.0.entry(if is_apart { module_type } else { "other".into() }).or_default();
        *count += 1;
        if names.len() < NAMED {
            names.push(name);
        }
    }

    /// Fails with a list of the keys, or logs the list if they may be skipped.
    pub(super) fn check(self, may_skip: bool) -> Result<(), Self> {
        if self.0.is_empty() {
            return Ok(());
        }
        if !may_skip {
            return Err(self);
        }
        log::warning(&format!("Skipped keys of unknown types: {self}. The next save lacks them."));
        Ok(())
    }
}

impl fmt::Display for ForeignKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (module_type, (count, names))) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("; ")?;
            }
            let more = if *count > names.len() as u64 { ", ..." } else { "" };
            write!(f, "{count} of module type '{module_type}' ({}{more})", names.join(", "))?;
        }
        Ok(())
    }
}

/// Fails with a list of the definitions that no service can load, or logs the list if they may be
/// skipped.
pub(super) fn check_definitions(
    engine: &Engine,
    definitions: &[ModuleAux],
    may_skip: bool,
) -> Result<(), String> {
    let mut lost = Vec::new();
    for service in engine.services.all() {
        lost.extend(definitions.iter().flat_map(|aux| service.unloadable(aux)));
    }
    if lost.is_empty() {
        return Ok(());
    }
    let more =
        if lost.len() > NAMED { format!("; {} more", lost.len() - NAMED) } else { "".into() };
    lost.truncate(NAMED);
    let list = lost.join("; ") + &more;
    if !may_skip {
        return Err(list);
    }
    log::warning(&format!(
        "Skipped definitions that cannot be loaded: {list}. The next save lacks them."
    ));
    Ok(())
}
