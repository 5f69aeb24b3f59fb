//! Finds a newer format in an RDB without loading it, so that a replica can keep its old data.

use std::io::Read;

use ochre_base::clock::Now;
use ochre_command::module::AUX_PREFIX;
use ochre_engine::engine::Engine;
use ochre_engine::request::replay::Replay;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_rdb::{Item, LoadError, Piece, RdbReader, ReadOptions};
use ochre_replication::group::Membership;
use ochre_types::module::{ModuleAux, Part};

use super::foreign::check_definitions;
use super::{MEMBERSHIP_FIELD, RdbError};

/// Fails if an RDB, or the start of one, has an unknown type, membership or index definition, or a
/// function library that does not load. Damage and an early end are left to the load.
pub(crate) fn check_format(
    engine: &'static Engine,
    now: Now,
    read: impl Read,
) -> Result<(), RdbError> {
    let mut reader = match RdbReader::new(read, ReadOptions::default()) {
        Ok(reader) => reader,
        Err(error) => return refuse_if_unknown(error),
    };

    let mut record = Vec::new();
    loop {
        match reader.next_piece(&mut record) {
            Ok(Piece::Item(Item::End)) => return Ok(()),
            Ok(Piece::Item(Item::Aux { name, value })) => check_field(engine, &name, &value)?,
            Ok(Piece::Item(Item::Function(source))) => check_library(engine, now, &source)?,
            Ok(_) => record.clear(),
            Err(error) => return refuse_if_unknown(error),
        }
    }
}

fn refuse_if_unknown(error: LoadError) -> Result<(), RdbError> {
    match error {
        LoadError::Signature
        | LoadError::Version { .. }
        | LoadError::Compressed
        | LoadError::UnknownType(_)
        | LoadError::LeftOut(_)
        | LoadError::ValkeyType { .. } => Err(RdbError::Format(error)),
        _ => Ok(()),
    }
}

fn check_field(engine: &Engine, name: &[u8], value: &[u8]) -> Result<(), RdbError> {
    if name == MEMBERSHIP_FIELD {
        return check_membership(value);
    }
    if !name.starts_with(AUX_PREFIX.as_bytes()) || engine.settings().skips_unknown_modules {
        return Ok(());
    }

    check_definitions(engine, &[definition(name, value)], false).map_err(RdbError::Definitions)
}

pub(super) fn check_library(
    engine: &'static Engine,
    now: Now,
    source: &[u8],
) -> Result<(), RdbError> {
    Replay::new(engine, LazyFree::inline(), now).check_library(source).map_err(RdbError::Library)
}

pub(super) fn check_membership(text: &[u8]) -> Result<(), RdbError> {
    Membership::parse(&String::from_utf8_lossy(text)).map(drop).ok_or(RdbError::Membership)
}

/// The aux field of one of Ochre's modules, in the form that the data of Redis' modules has.
pub(super) fn definition(name: &[u8], value: &[u8]) -> ModuleAux {
    let name = String::from_utf8_lossy(name).into_owned();
    ModuleAux { name, version: 0, parts: vec![Part::String(value.to_vec().into())] }
}
