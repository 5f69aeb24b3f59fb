//! Value types beyond the six core types. Redis and Valkey have them in modules.
//!
//! A type joins by implementing [`ModuleValue`] and by a row in [`MODULE_TYPES`]. That gives it TYPE,
//! COPY, DUMP and RESTORE, snapshots, slot moves, DEBUG DIGEST, memory accounting, lazy freeing and
//! defragmentation: no code outside this crate names the type, but its own commands.
//!
//! A value is saved as a sequence of [`Part`]s, which is what the RDB format offers to modules.

use std::any::Any;
use std::borrow::Cow;
use std::fmt::Debug;

use crate::defrag::{Cursor, Defrag, Progress};
use crate::sketch;

/// All registered types. If several have the same [`RdbName`], the first one loads them all.
pub static MODULE_TYPES: &[&ModuleType] =
    &[&sketch::BLOOM, &sketch::CUCKOO, &sketch::CMS, &sketch::TOP_K, &sketch::T_DIGEST];

/// The facts about a value type.
#[derive(Debug)]
pub struct ModuleType {
    /// The name that TYPE reports.
    pub name: &'static str,
    /// The name and version that values are saved under.
    pub rdb: RdbName,
    /// Whether Redis and Valkey have a module that loads what [`ModuleValue::save`] writes.
    pub is_portable: bool,
    /// Reads what [`ModuleValue::save`] has written. Any input either fails or gives a usable value.
    pub load: fn(NextPart<'_>) -> Result<Box<dyn ModuleValue>, Corrupt>,
}

impl PartialEq for ModuleType {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for ModuleType {}

/// A module type's identity in RDB files and DUMP payloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RdbName {
    /// Nine letters, digits, `-` or `_`.
    pub name: &'static str,
    /// The version of the encoding, below 1024.
    pub version: u16,
}

/// One field of a saved value.
#[derive(Debug, Clone, PartialEq)]
pub enum Part<'a> {
    /// An integer. Signed ones are in two's complement.
    Integer(u64),
    /// A 32-bit floating-point number.
    Float(f32),
    /// A 64-bit floating-point number.
    Double(f64),
    /// A string of bytes.
    String(Cow<'a, [u8]>),
}

/// Returns the next part of a saved value. Fails after the last one.
pub type NextPart<'a> = &'a mut dyn FnMut() -> Result<Part<'static>, Corrupt>;

/// The input is not a valid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

/// A value of a type in [`MODULE_TYPES`].
pub trait ModuleValue: Any + Debug + Send + Sync {
    /// The value's type.
    fn module_type(&self) -> &'static ModuleType;

    /// Heap bytes held, exactly. O(1).
    fn heap_bytes(&self) -> usize;

    /// Approximate number of allocations freed on drop.
    fn free_effort(&self) -> usize;

    /// Copies the value. A snapshot calls this under a lock, so large parts must be copy on write.
    fn share(&self) -> Box<dyn ModuleValue>;

    /// Passes the value's parts to `put`, in order. Equal values must give equal parts.
    fn save(&self, put: &mut dyn FnMut(Part<'_>));

    /// Defragments the value, resuming at the cursor.
    fn defrag(&mut self, _: &mut Cursor, _: &mut Defrag<'_>) -> Progress {
        Ok(())
    }

    /// An estimate of the bytes that [`ModuleValue::defrag`] releases. O(1).
    fn spare_bytes(&self) -> usize {
        0
    }
}

impl dyn ModuleValue {
    /// The value, if it is a `T`.
    pub fn get<T: ModuleValue>(&self) -> Option<&T> {
        (self as &dyn Any).downcast_ref()
    }

    /// The mutable value, if it is a `T`.
    pub fn get_mut<T: ModuleValue>(&mut self) -> Option<&mut T> {
        (self as &mut dyn Any).downcast_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(value: &dyn ModuleValue) -> Vec<Part<'static>> {
        let mut parts = Vec::new();
        value.save(&mut |part| {
            parts.push(match part {
                Part::String(bytes) => Part::String(bytes.into_owned().into()),
                Part::Integer(n) => Part::Integer(n),
                Part::Float(x) => Part::Float(x),
                Part::Double(x) => Part::Double(x),
            });
        });
        parts
    }

    /// A new type adds its samples here.
    fn samples() -> Vec<Box<dyn ModuleValue>> {
        sketch::tests::samples().iter().map(ModuleValue::share).collect()
    }

    #[test]
    fn every_type_comes_back_from_its_parts() {
        for kind in MODULE_TYPES {
            assert!(kind.rdb.name.len() == 9 && kind.rdb.version < 1024, "{}", kind.name);
            let sample = samples().into_iter().find(|value| value.module_type() == *kind);
            let sample = sample.unwrap_or_else(|| panic!("{} has no sample", kind.name));
            let saved = parts(&*sample);
            let first = MODULE_TYPES.iter().find(|other| other.rdb == kind.rdb).unwrap();
            let load = |parts: &[Part<'static>]| {
                let mut parts = parts.iter().cloned();
                (first.load)(&mut || parts.next().ok_or(Corrupt))
            };
            let loaded = load(&saved).unwrap();
            assert_eq!((loaded.module_type(), parts(&*loaded)), (*kind, saved.clone()));
            assert!((0..saved.len()).all(|count| load(&saved[..count]).is_err()));
            assert!(load(&[Part::Float(f32::NAN)]).is_err());
        }
    }
}
