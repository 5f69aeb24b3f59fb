//! Keys of module types that this server lacks (`unknown-module-data`).
//!
//! The whole file is read before the verdict, so that one message says all that would be lost.

use std::collections::BTreeMap;

use ochre_keyspace::shard::DbIndex;
use ochre_rdb::Foreign;

use crate::process::log;

/// Keys of each type that the verdict names. The log names all at level `verbose`.
const NAMED: usize = 10;
/// Types that are listed apart. A hostile file could have a new one for each key.
const TYPES_MAX: usize = 64;

/// The number of keys and the first names, by the name of their type.
#[derive(Debug, Default)]
pub(super) struct ForeignKeys(BTreeMap<String, (u64, Vec<String>)>);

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
    pub(super) fn judge(&self, may_skip: bool) -> Result<(), String> {
        if self.0.is_empty() {
            return Ok(());
        }
        let types = self.0.iter().map(|(module_type, (count, names))| {
            let more = if *count > names.len() as u64 { ", ..." } else { "" };
            format!("{count} of module type '{module_type}' ({}{more})", names.join(", "))
        });
        let list = Vec::from_iter(types).join("; ");
        if may_skip {
            log::warning(&format!(
                "Skipped keys of unknown types: {list}. The next save lacks them."
            ));
            return Ok(());
        }
        Err(format!(
            "keys have unknown types: {list}. `loglevel verbose` names all of them. \
             `unknown-module-data skip` loads the other keys"
        ))
    }
}
