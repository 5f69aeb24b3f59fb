//! Values of module types ([`ochre_types::module`]). Their parts are tagged, so any reader can skip
//! them:
//!
//! ```text
//! id:length   (tag:length  part)..   0:length
//! id          the type's name, nine characters of six bits, then its version in ten bits
//! tag         1 and 2: an integer, as a length   3: float   4: double   5: string
//! ```
//!
//! Failure: [`LoadError::Module`] for a type or version that is not registered, and
//! [`LoadError::Corrupt`] for anything that its loader refuses. O(size).

use std::io::Read;

use ochre_base::ledger::{self, holder};
use ochre_base::memory;
use ochre_base::token::{self, Budget};
use ochre_types::module::{
    Corrupt, ModuleAux, ModuleType, ModuleValue, Part, RdbName, module_types,
};

use crate::error::{LoadError, Result};
use crate::format::{Dialect, kind};
use crate::load::{Input, reserve};
use crate::save::{put_len, put_string};

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// The alphabet of module type names, indexed by the 6-bit codes in a type ID.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

const BROKEN: LoadError = LoadError::Corrupt("module data");

fn id_of(rdb: RdbName) -> u64 {
    let number = |letter| LETTERS.iter().position(|known| *known == letter).unwrap_or(63) as u64;
    rdb.name.bytes().fold(0, |id, letter| id << 6 | number(letter)) << 10 | u64::from(rdb.version)
}

/// The name in a module type's ID.
pub(crate) fn name_in(id: u64) -> String {
    (0..9).map(|at| char::from(LETTERS[(id >> (58 - 6 * at)) as usize & 0x3F])).collect()
}

/// The registered type with this ID.
pub(crate) fn find(id: u64) -> Result<&'static ModuleType> {
    let found = module_types().find(|known| id_of(known.rdb) == id && known.rdb != RdbName::ARRAY);
    found.ok_or_else(|| LoadError::Module(name_in(id)))
}

/// The type byte of a value.
pub(crate) fn kind_of(value: &dyn ModuleValue) -> u8 {
    if value.module_type().rdb == RdbName::ARRAY { kind::ARRAY } else { kind::MODULE }
}

/// A part, and its compressed copy, each in a buffer that doubles, need so many times a value's size.
const COPIES: usize = 5;

/// Appends a value. `after_part` may take bytes out of `out`. Without room for its copies, a large value is
/// written in pieces, and not compressed.
pub(crate) fn save(
    out: &mut Vec<u8>,
    value: &dyn ModuleValue,
    dialect: &Dialect,
    mut after_part: impl FnMut(&mut Vec<u8>),
) {
    if kind_of(value) == kind::ARRAY {
        return value.save(&mut |part| {
            crate::array::put_part(out, &part, dialect);
            after_part(out);
        });
    }

    put_len(out, id_of(value.module_type().rdb));
    let bytes = value.heap_bytes();
    let room = (bytes > ledger::step()).then(|| ledger::take::<holder::Snapshot>(COPIES * bytes));
    let mut len = 0;
    if matches!(room, Some(Err(_))) && value.save_in_pieces(&mut |piece| len += piece.len()) {
        put_len(out, STRING);
        put_len(out, len as u64);
        value.save_in_pieces(&mut |piece| {
            out.extend_from_slice(piece);
            after_part(out);
        });
    } else {
        value.save(&mut |part| {
            put_part(out, &part, dialect);
            after_part(out);
        });
    }
    put_len(out, END);
}

fn put_part(out: &mut Vec<u8>, part: &Part<'_>, dialect: &Dialect) {
    match part {
        Part::Integer(n) => {
            put_len(out, UNSIGNED);
            put_len(out, *n);
        }
        Part::Float(x) => {
            put_len(out, FLOAT);
            out.extend_from_slice(&x.to_le_bytes());
        }
        Part::Double(x) => {
            put_len(out, DOUBLE);
            out.extend_from_slice(&x.to_le_bytes());
        }
        Part::String(bytes) => {
            put_len(out, STRING);
            put_string(out, bytes, dialect);
        }
    }
}

/// Reads one tagged field of a module value; `None` at the end marker.
fn read_part<R: Read>(input: &mut Input<R>) -> Result<Option<Part<'static>>> {
    Ok(Some(match input.read_len()? {
        END => return Ok(None),
        SIGNED | UNSIGNED => Part::Integer(input.read_len()?),
        FLOAT => Part::Float(f32::from_le_bytes(input.array()?)),
        DOUBLE => Part::Double(f64::from_le_bytes(input.array()?)),
        STRING => Part::String(input.string()?.into()),
        _ => return Err(BROKEN),
    }))
}

/// Loads the value that comes next, from its ID on.
pub(crate) fn load<R: Read>(input: &mut Input<R>) -> Result<Box<dyn ModuleValue>> {
    let known = find(input.read_len()?)?;
    // A loader that builds more than a copy asks as a handler does. RESTORE has a budget already.
    let budget = (!token::is_stoppable()).then(Budget::of_replay);
    let mut _room = None;
    let value = load_parts(known, || {
        let part = read_part(input)?.ok_or(BROKEN)?;
        if let Part::String(bytes) = &part
            && (input.asks || bytes.len() > ledger::step())
        {
            // The loader copies it. A short record can have a large string that is compressed.
            _room = None;
            _room = reserve(bytes.len())?;
            memory::set_largest_growth(0);
        }
        Ok(part)
    });
    if budget.is_some() && token::was_denied() {
        return Err(LoadError::NoRoom(token::lacked()));
    }
    let value = value?;
    if input.read_len()? == END { Ok(value) } else { Err(BROKEN) }
}

/// Runs a type's loader on the parts that `next` reads.
pub(crate) fn load_parts(
    known: &ModuleType,
    mut next: impl FnMut() -> Result<Part<'static>>,
) -> Result<Box<dyn ModuleValue>> {
    // An error of the input says more than the loader's.
    let mut failure = BROKEN;
    let loaded = (known.load)(&mut || {
        next().map_err(|error| {
            failure = error;
            Corrupt
        })
    });
    loaded.map_err(|Corrupt| failure)
}

/// Reads a module's auxiliary data, from its ID on.
pub(crate) fn load_aux<R: Read>(input: &mut Input<R>) -> Result<ModuleAux> {
    let id = input.read_len()?;
    let mut parts = Vec::new();
    while let Some(part) = read_part(input)? {
        parts.push(part);
    }
    Ok(ModuleAux { name: name_in(id), version: (id & 0x3FF) as u16, parts })
}

/// Skips the tagged fields of a module value.
pub(crate) fn skip_parts<R: Read>(input: &mut Input<R>) -> Result<()> {
    loop {
        match input.read_len()? {
            END => return Ok(()),
            SIGNED | UNSIGNED => drop(input.read_len()?),
            FLOAT => input.skip(4)?,
            DOUBLE => input.skip(8)?,
            STRING => input.skip_string()?,
            _ => return Err(BROKEN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_types::limits::Limits;
    use ochre_types::sketch::{Cms, Sketch};
    use ochre_types::value::Value;

    #[test]
    fn module_payloads_round_trip() {
        let mut cms = Cms::new(100, 5).unwrap();
        cms.add(b"x", 7).unwrap();
        let dump = |value: &Value| crate::dump(value.into(), &Dialect::REDIS_7_2);
        let payload = dump(&Value::Module(Box::new(Sketch::Cms(cms))));
        let loaded = crate::restore(&payload, &Limits::default()).unwrap();
        let crate::LoadedValue::Whole(again) = loaded else { panic!("a sketch") };
        assert_eq!(dump(&again), payload);
    }

    #[test]
    fn a_module_id_encodes_the_name_of_its_type() {
        for known in module_types() {
            assert_eq!(name_in(id_of(known.rdb)), known.rdb.name);
        }
    }

    #[test]
    fn module_fields_round_trip_and_can_be_skipped() {
        let parts = [
            Part::Integer(u64::MAX),
            Part::Float(1.5),
            Part::Double(-0.1),
            Part::String(b"12".into()),
        ];
        let mut bytes = Vec::new();
        for part in &parts {
            put_part(&mut bytes, part, &Dialect::REDIS_7_2);
        }
        put_len(&mut bytes, END);
        let mut input = Input::of_slice(&bytes);
        for part in &parts {
            assert_eq!(&read_part(&mut input).unwrap().unwrap(), part);
        }
        let mut input = Input::of_slice(&bytes);
        skip_parts(&mut input).unwrap();
        assert!(input.is_done());
    }
}
