//! Value types beyond the six core types. Redis and Valkey have them in modules.
//!
//! A type joins by implementing [`ModuleValue`] and by being [`register`]ed. That gives it TYPE,
//! COPY, DUMP and RESTORE, snapshots, slot moves, DEBUG DIGEST, memory accounting, lazy freeing and
//! defragmentation: no code names the type, but its own commands.
//!
//! A value is saved as a sequence of [`Part`]s, which is what the RDB format offers to modules.

use std::any::Any;
use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::OnceLock;

use crate::defrag::{Cursor, Defrag, Progress};
use crate::sketch;

/// The types of this crate.
const SKETCHES: &[&ModuleType] = &[
    &sketch::BLOOM,
    &sketch::CUCKOO,
    &sketch::CMS,
    &sketch::SIZED_CMS,
    &sketch::TOP_K,
    &sketch::T_DIGEST,
];

/// The types of other crates. They are fixed at compile time, so all servers of a process share them.
static REGISTERED: OnceLock<Vec<&ModuleType>> = OnceLock::new();

/// Makes the types of other crates loadable. Only the first call has an effect.
pub fn register(types: impl Iterator<Item = &'static ModuleType>) {
    REGISTERED.get_or_init(|| types.collect());
}

/// All known types.
pub fn module_types() -> impl Iterator<Item = &'static ModuleType> {
    SKETCHES.iter().chain(REGISTERED.get().into_iter().flatten()).copied()
}

/// The facts about a value type.
#[derive(Debug)]
pub struct ModuleType {
    /// The name that TYPE reports.
    pub name: &'static str,
    /// The name that OBJECT ENCODING reports.
    pub encoding: &'static str,
    /// The name and version that values are saved under.
    pub rdb: RdbName,
    /// Whether Redis has a module that loads what [`ModuleValue::save`] writes.
    pub is_portable: bool,
    /// Reads what [`ModuleValue::save`] has written. Any input either fails or gives a usable value.
    pub load: fn(NextPart<'_>) -> Result<Box<dyn ModuleValue>, Corrupt>,
    /// Reads what [`ModuleValue::flat`] has returned. With `None`, `maxdisk` keeps the type in memory.
    pub from_flat: Option<FromFlat>,
}

/// See [`ModuleType::from_flat`].
pub type FromFlat = fn(&[u8]) -> Box<dyn ModuleValue>;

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

impl RdbName {
    /// Stands for the array, which has a type byte of its own in Redis 8.8. Its parts are:
    ///
    /// ```text
    /// count   0, or 1 and the index of the last insertion   (index  value)..
    /// ```
    ///
    /// A value is saved as a string. It may be loaded as an integer or a double.
    pub const ARRAY: Self = Self { name: "array----", version: 0 };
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

impl Part<'_> {
    /// Copies a borrowed string.
    pub fn into_owned(self) -> Part<'static> {
        match self {
            Self::Integer(n) => Part::Integer(n),
            Self::Float(x) => Part::Float(x),
            Self::Double(x) => Part::Double(x),
            Self::String(bytes) => Part::String(bytes.into_owned().into()),
        }
    }

    /// The part as an integer.
    pub fn integer(self) -> Result<u64, Corrupt> {
        if let Self::Integer(n) = self { Ok(n) } else { Err(Corrupt) }
    }

    /// The part as a double.
    pub fn double(self) -> Result<f64, Corrupt> {
        if let Self::Double(x) = self { Ok(x) } else { Err(Corrupt) }
    }

    /// The part as a string.
    pub fn string(self) -> Result<Vec<u8>, Corrupt> {
        if let Self::String(bytes) = self { Ok(bytes.into_owned()) } else { Err(Corrupt) }
    }
}

/// Data that a module saves beside the keys, such as the definitions of indexes.
#[derive(Debug, Clone, PartialEq)]
pub struct ModuleAux {
    /// The name that it is saved under, such as `ft_index0`.
    pub name: String,
    /// The version of its encoding.
    pub version: u16,
    /// The saved fields. In a file of Redis or Valkey, the first says whether this data precedes
    /// the keys (1) or comes after them (2).
    pub parts: Vec<Part<'static>>,
}

/// Returns the next part of a saved value. Fails after the last one.
pub type NextPart<'a> = &'a mut dyn FnMut() -> Result<Part<'static>, Corrupt>;

/// The input is not a valid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

/// A value of one of the [`module_types`].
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

    /// Passes the value's only part, which is a string, to `put` in pieces. Returns false if the type cannot do that.
    fn save_in_pieces(&self, _put: &mut dyn FnMut(&[u8])) -> bool {
        false
    }

    /// The value as one buffer that only this process reads. A type with [`ModuleType::from_flat`] implements it.
    fn flat(&self) -> Cow<'_, [u8]> {
        unreachable!("{} has no flat form", self.module_type().name)
    }

    /// Passes the parts that DEBUG DIGEST covers. A type leaves out what a replica may hold differently.
    fn digest(&self, put: &mut dyn FnMut(Part<'_>)) {
        self.save(put);
    }

    /// The label numbers under which the database indexes the value's key, so that commands can
    /// find the key without its name. They must not change while the value is stored: store the
    /// value again instead.
    fn labels(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Other keys that a command on this value may use. The engine locks them too, if the value has
    /// labels and the command's spec has the flag `COMPANIONS`.
    fn companions(&self) -> Vec<&[u8]> {
        Vec::new()
    }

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
