//! A streaming RDB file reader.
//!
//! Keys are returned decoded ([`RdbReader::next_item`]), or as the bytes of their records
//! ([`RdbReader::next_piece`]), whose ends are found by the lengths alone, for other threads to
//! decode with [`Records`].
//!
//! After a failure the reader reports its position: [`RdbReader::offset`], [`RdbReader::stage`] and
//! the key.
//!
//! Memory: a buffer of 64 KB and the current value. Reading ends after the checksum; read-ahead
//! bytes are returned by [`RdbReader::into_rest`], for files and connections in which more data
//! follows. Keys without elements, which old servers could leave, are skipped and counted.

use std::io::Read;

use ochre_types::limits::Limits;
use ochre_types::module::ModuleAux;
use ochre_types::stream::Idempotence;
use ochre_types::value::Value;

use crate::error::{LoadError, Result, VALKEY_COMMAND};
use crate::format::{COMPRESSED_MAGIC, Dialect, Family, is_known_version, kind, opcode};
use crate::idempotence;
use crate::load::{self, ENVELOPE_BYTES, Input, LoadedValue, Templates, template};
use crate::module;
use crate::record::{KeyMeta, ValueRef};
use crate::save::save_value;
use crate::{skip, stream_extras};

/// The first RDB version with a checksum.
const FIRST_WITH_CHECKSUM: u16 = 5;
/// Length of a slot migration's name, in bytes.
const JOB_BYTES: usize = 40;
/// Number of cluster hash slots.
const SLOTS: u64 = 16_384;

/// Options for reading an RDB file.
#[derive(Debug, Clone)]
pub struct ReadOptions {
    /// Size thresholds that select the values' encodings.
    pub limits: Limits,
    /// Whether to verify the checksum (`rdbchecksum`).
    pub checksum: bool,
    /// Whether to try loading unknown RDB versions (`rdb-version-check relaxed`).
    pub relaxed: bool,
    /// File size in bytes, if known. Lengths that exceed it are rejected immediately.
    pub size: Option<u64>,
    /// The treatment of long records.
    pub long_records: LongRecords,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            checksum: true,
            relaxed: true,
            size: None,
            long_records: LongRecords::Kept,
        }
    }
}

/// A decoded key with its value and metadata.
#[derive(Debug)]
pub struct Loaded {
    /// The key's name.
    pub key: Vec<u8>,
    /// The key's value.
    pub value: LoadedValue,
    /// The key's expiry and access metadata.
    pub meta: KeyMeta,
}

/// One item of an RDB file.
#[derive(Debug)]
pub enum Item {
    /// An auxiliary metadata field, such as `redis-ver`.
    Aux {
        /// The field's name.
        name: Vec<u8>,
        /// The field's value.
        value: Vec<u8>,
    },
    /// The following keys are in this database.
    Select(u64),
    /// Size hints for the current database.
    Resize {
        /// Number of keys.
        keys: u64,
        /// Number of keys with a TTL.
        expires: u64,
    },
    /// Size hints for a cluster slot.
    SlotInfo {
        /// The cluster slot number.
        slot: u64,
        /// Number of keys.
        keys: u64,
        /// Number of keys with a TTL.
        expires: u64,
    },
    /// A Valkey slot import that was in progress when the file was written.
    SlotImport {
        /// The migration's name.
        job: Vec<u8>,
        /// The migrating slots, as inclusive ranges.
        ranges: Vec<(u16, u16)>,
    },
    /// The field names of compact hashes, which the reader has noted.
    Template,
    /// The source code of a function library.
    Function(Vec<u8>),
    /// A module's auxiliary data.
    ModuleAux(ModuleAux),
    /// A decoded key with its value.
    Key(Loaded),
    /// End of file, after any checksum verification.
    End,
}

/// The treatment of a key's record of more than so many bytes in [`RdbReader::next_piece`]. The record and the
/// value that is decoded from it would need the memory twice.
#[derive(Debug, Clone, Copy)]
pub enum LongRecords {
    /// The record is returned like any other.
    Kept,
    /// The record is decoded while it is read, and returned as an [`Item::Key`].
    Decoded(usize),
    /// The record is skipped.
    Skipped(usize),
}

/// The result of [`RdbReader::next_piece`].
#[derive(Debug)]
pub enum Piece {
    /// A key's record, whose bytes were appended to the caller's buffer.
    Record,
    /// A key of an unknown module type. It was skipped.
    Foreign(Foreign),
    /// Any item other than a key, or a key of [`LongRecords::Decoded`].
    Item(Item),
}

/// A key of an unknown module type.
#[derive(Debug)]
pub struct Foreign {
    /// The key's name.
    pub key: Vec<u8>,
    /// The name of the module's type, such as `ReJSON-RL`.
    pub module_type: String,
}

/// The reader's current operation, for error messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Reading the magic string and version.
    Start,
    /// Reading a type byte or opcode.
    Type,
    /// Reading a key's expiry or access clock.
    Meta,
    /// Reading a key's name.
    Key,
    /// Reading a key's value.
    Value,
    /// Reading an aux field or other file metadata.
    Fact,
    /// Reading a function library.
    Function,
    /// Reading a module's auxiliary data.
    ModuleAux,
    /// Reading the trailing checksum.
    Checksum,
}

impl Stage {
    /// The stage's name as `redis-check-rdb` prints it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Type => "read-type",
            Self::Meta => "read-expire",
            Self::Key => "read-key",
            Self::Value => "read-object-value",
            Self::Fact => "read-aux",
            Self::Function => "read-functions",
            Self::ModuleAux => "read-module-aux",
            Self::Checksum => "check-sum",
        }
    }
}

/// A streaming reader of an RDB file.
#[derive(Debug)]
pub struct RdbReader<R: Read> {
    input: Input<R>,
    options: ReadOptions,
    family: Family,
    version: u16,
    templates: Templates,
    skipped_empty: u64,
    /// Names of the first skipped empty keys, for the log: see [`NAMES_KEPT`].
    empty_names: Vec<Vec<u8>>,
    over: bool,
    stage: Stage,
    /// The checksum that is in the file, once it was read.
    checksum: Option<u64>,
    /// Type byte of the most recent key, for error messages.
    kind: Option<u8>,
    failed_key: Option<Vec<u8>>,
}

/// The result of skipping one record.
enum Walked {
    /// A key's record, which was skipped.
    Record,
    /// The record of a compact hash, which was skipped up to its value. Its type byte is at this offset.
    CompactHash { kind: u8, kind_at: u64 },
    /// An aux field, whose name was consumed.
    Aux(Vec<u8>),
    /// Another opcode, already consumed.
    Fact(u8),
}

/// Decodes the key name from the record at the start of `bytes`.
pub fn key_of(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut input = Input::of_slice(bytes);
    loop {
        match input.byte()? {
            opcode::EXPIRE_MS => input.skip(8)?,
            opcode::EXPIRE_S => input.skip(4)?,
            opcode::IDLE => drop(input.read_len()?),
            opcode::FREQUENCY => input.skip(1)?,
            opcode::BLESSED => {}
            opcode::AUX => {
                input.skip_string()?;
                input.skip_string()?;
            }
            _ => return input.string(),
        }
    }
}

/// A decoder for raw key records from [`RdbReader::next_piece`].
#[derive(Debug)]
pub struct Records<'a>(RdbReader<&'a [u8]>);

impl<'a> Records<'a> {
    /// Creates a decoder for records from a Redis or Valkey file, according to `family`.
    pub fn new(bytes: &'a [u8], family: Family, limits: &Limits) -> Self {
        let options = ReadOptions { limits: *limits, ..ReadOptions::default() };
        Self(RdbReader::over(Input::of_slice(bytes), options, family, 0))
    }

    /// The next key; `None` at the end.
    pub fn next_key(&mut self) -> Result<Option<Loaded>> {
        while !self.0.input.is_done() {
            match self.0.step()? {
                Some(Item::Key(loaded)) => return Ok(Some(loaded)),
                Some(_) => return Err(LoadError::Corrupt("record of a key")),
                None => {}
            }
        }
        Ok(None)
    }

    /// Number of bytes consumed so far.
    pub fn offset(&self) -> u64 {
        self.0.offset()
    }

    /// The name and type byte of the key that failed to decode, if any.
    pub fn failed_key(&self) -> Option<(&[u8], u8)> {
        self.0.failed_key()
    }

    /// The number of empty keys skipped, and the first few names, truncated.
    pub fn skipped_empty(&self) -> (u64, &[Vec<u8>]) {
        (self.0.skipped_empty, &self.0.empty_names)
    }
}

/// Maximum number of empty key names to keep.
const NAMES_KEPT: usize = 64;
const NAME_KEPT: usize = 256;

impl<R: Read> RdbReader<R> {
    /// Reads the magic and the version.
    pub fn new(read: R, options: ReadOptions) -> Result<Self> {
        let mut input = Input::new(read, options.size, options.checksum);
        let no_signature = |error| match error {
            LoadError::Truncated => LoadError::Signature,
            other => other,
        };
        let mut start: [u8; ENVELOPE_BYTES] = input.array().map_err(no_signature)?;
        if start.starts_with(COMPRESSED_MAGIC) {
            input = input.decompress(start)?;
            start = input.array()?;
        }

        let magic = [&start[..], &input.array::<2>().map_err(no_signature)?].concat();
        let (family, digits) = match &magic[..] {
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] => (Family::Redis, digits),
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => (Family::Valkey, digits),
            _ => return Err(LoadError::Signature),
        };
        let version = digits.iter().try_fold(0_u16, |n, byte| {
            byte.is_ascii_digit().then(|| n * 10 + u16::from(byte - b'0'))
        });
        let version = version.ok_or(LoadError::Signature)?;
        let is_relaxed = options.relaxed && version > 0;
        let reader = Self::over(input, options, family, version);
        if reader.is_known_version() || is_relaxed {
            Ok(reader)
        } else {
            Err(LoadError::Version { family, version })
        }
    }

    /// Whether the file's RDB version is fully supported. A file of another version loads if it
    /// contains only known types.
    pub fn is_known_version(&self) -> bool {
        is_known_version(self.version) && Family::of_version(self.version) == self.family
    }

    fn over(input: Input<R>, options: ReadOptions, family: Family, version: u16) -> Self {
        Self {
            input,
            options,
            family,
            version,
            templates: Templates::default(),
            skipped_empty: 0,
            empty_names: Vec::new(),
            over: false,
            stage: Stage::Start,
            checksum: None,
            kind: None,
            failed_key: None,
        }
    }

    /// The file's RDB variant: Redis or Valkey.
    pub fn family(&self) -> Family {
        self.family
    }

    /// The file's RDB version.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Number of bytes consumed so far, for progress reports.
    pub fn offset(&self) -> u64 {
        self.input.offset()
    }

    /// Number of empty collections skipped.
    pub fn skipped_empty(&self) -> u64 {
        self.skipped_empty
    }

    /// Returns the read-ahead bytes and the reader. After [`Item::End`], they hold the data that
    /// follows the RDB.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        self.input.into_rest()
    }

    /// The file's stored checksum; 0 if checksumming was disabled. `None` until it is read, and for
    /// versions without checksums.
    pub fn checksum(&self) -> Option<u64> {
        self.checksum
    }

    /// The current operation, or the one that failed.
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// The name and type byte of the key whose value failed to decode, if any.
    pub fn failed_key(&self) -> Option<(&[u8], u8)> {
        self.failed_key.as_deref().zip(self.kind)
    }

    /// Reads the next item. Keeps returning [`Item::End`] after the end of the file.
    pub fn next_item(&mut self) -> Result<Item> {
        loop {
            if let Some(item) = self.step()? {
                return Ok(item);
            }
        }
    }

    /// The next item; `None` for a key without elements.
    fn step(&mut self) -> Result<Option<Item>> {
        let mut meta = KeyMeta::default();
        let mut seen = None;
        let mut extras = None;
        if self.over {
            return Ok(Some(Item::End));
        }

        loop {
            self.stage = Stage::Type;
            let input = &mut self.input;
            let what = input.byte()?;
            self.stage = Stage::Meta;
            match what {
                opcode::EXPIRE_MS => meta.expire_at_ms = Some(i64::from_le_bytes(input.array()?)),
                opcode::EXPIRE_S => {
                    let at_s = i64::from(i32::from_le_bytes(input.array()?));
                    meta.expire_at_ms = Some(at_s * 1000);
                }
                opcode::IDLE => meta.idle_s = Some(input.read_len()?),
                opcode::FREQUENCY => meta.frequency = Some(input.byte()?),
                opcode::BLESSED if self.family == Family::Redis => meta.is_blessed = true,
                opcode::AUX => {
                    self.stage = Stage::Fact;
                    let name = input.string()?;
                    let value = input.string()?;
                    match &name[..] {
                        idempotence::NAME => seen = Some(idempotence::read(&value)?),
                        stream_extras::NAME => extras = Some(value),
                        _ => return Ok(Some(Item::Aux { name, value })),
                    }
                }
                fact @ opcode::BLESSED.. => return self.fact(fact).map(Some),
                kind => return self.key(kind, meta, seen, extras.as_deref()),
            }
        }
    }

    fn key(
        &mut self,
        kind: u8,
        meta: KeyMeta,
        seen: Option<Idempotence>,
        extras: Option<&[u8]>,
    ) -> Result<Option<Item>> {
        self.stage = Stage::Key;
        self.kind = Some(kind);
        let key = self.input.string()?;

        self.stage = Stage::Value;
        let known = self.family.check_kind(self.version, kind);
        let limits = &self.options.limits;
        let load = |()| load::value(&mut self.input, kind, self.family, &self.templates, limits);
        match known.and_then(load) {
            Ok(mut value) => {
                if let Some(seen) = seen {
                    let LoadedValue::Whole(Value::Stream(stream)) = &mut value else {
                        self.failed_key = Some(key);
                        return Err(idempotence::MISPLACED);
                    };
                    *stream.idempotence_mut() = seen;
                }
                if let Some(extras) = extras
                    && let LoadedValue::Whole(Value::Stream(stream)) = &mut value
                {
                    stream_extras::apply(extras, &key, stream)?;
                }
                Ok(Some(Item::Key(Loaded { key, value, meta })))
            }
            Err(LoadError::Empty) => {
                self.skipped_empty += 1;
                if self.empty_names.len() < NAMES_KEPT {
                    self.empty_names.push(key[..key.len().min(NAME_KEPT)].to_vec());
                }
                Ok(None)
            }
            Err(error) => {
                self.failed_key = Some(key);
                Err(error)
            }
        }
    }

    /// Reads the next item, but appends a key's raw record and metadata to `records` instead of
    /// decoding it. Keeps returning [`Item::End`] after the end of the file.
    pub fn next_piece(&mut self, records: &mut Vec<u8>) -> Result<Piece> {
        loop {
            if let Some(piece) = self.piece(records)? {
                return Ok(piece);
            }
        }
    }

    /// The next piece; `None` for a key that is passed over.
    fn piece(&mut self, records: &mut Vec<u8>) -> Result<Option<Piece>> {
        if self.over {
            return Ok(Some(Piece::Item(Item::End)));
        }

        let start = records.len();
        let began_at = self.offset();
        self.input.keep(std::mem::take(records));
        let mut walked = self.walk_record(start);
        *records = self.input.kept();

        if let Ok(Walked::CompactHash { kind, kind_at }) = walked {
            walked = self.expand(kind, records).map(|plain| {
                records[start + (kind_at - began_at) as usize] = plain;
                Walked::Record
            });
        }

        if walked.is_err() && self.stage == Stage::Value {
            self.failed_key = key_of(&records[start..]).ok();
        }
        if matches!(walked, Err(LoadError::LongRecord)) {
            self.input.unread(records.split_off(start));
            records.shrink_to_fit();
            let piece = self.long_record().or_else(|error| self.foreign(error))?;
            self.failed_key = None;
            return Ok(piece);
        }
        if !matches!(walked, Ok(Walked::Record)) {
            records.truncate(start);
        }

        match walked {
            Ok(Walked::Record | Walked::CompactHash { .. }) => Ok(Some(Piece::Record)),
            Ok(Walked::Aux(name)) => {
                let value = self.input.string()?;
                Ok(Some(Piece::Item(Item::Aux { name, value })))
            }
            Ok(Walked::Fact(fact)) => Ok(Some(Piece::Item(self.fact(fact)?))),
            Err(error) => self.foreign(error),
        }
    }

    /// Reads a long record again from its start, without keeping it.
    fn long_record(&mut self) -> Result<Option<Piece>> {
        if let LongRecords::Skipped(_) = self.options.long_records {
            return self.walk_record(0).map(|_| None);
        }

        self.input.asks = true;
        let item = self.step();
        self.input.asks = false;
        if let (Err(LoadError::Module(_)), Some(kind::MODULE)) = (&item, self.kind) {
            crate::module::skip_parts(&mut self.input)?;
        }
        Ok(item?.map(Piece::Item))
    }

    /// Returns the key of an unknown module type that has just been skipped, or else the error.
    fn foreign(&mut self, error: LoadError) -> Result<Option<Piece>> {
        match error {
            LoadError::Module(module_type) if self.kind == Some(kind::MODULE) => {
                let key = self.failed_key.take().unwrap_or_default();
                Ok(Some(Piece::Foreign(Foreign { key, module_type })))
            }
            other => Err(other),
        }
    }

    /// Appends a compact hash as an ordinary one, because [`Records`] has no templates. Returns its new type.
    fn expand(&mut self, kind: u8, records: &mut Vec<u8>) -> Result<u8> {
        let hash = template::load(&mut self.input, kind, &self.templates, &self.options.limits)?;
        Ok(save_value(records, ValueRef::Hash(hash.view()), &Dialect::REDIS_8.compress(false)))
    }

    /// Skips a key's record, which the input keeps from `start` on, or reports a non-key item.
    fn walk_record(&mut self, start: usize) -> Result<Walked> {
        loop {
            self.stage = Stage::Type;
            let input = &mut self.input;
            let what = input.byte()?;
            self.stage = Stage::Meta;
            match what {
                opcode::EXPIRE_MS => input.skip(8)?,
                opcode::EXPIRE_S => input.skip(4)?,
                opcode::IDLE => drop(input.read_len()?),
                opcode::FREQUENCY => input.skip(1)?,
                opcode::BLESSED if self.family == Family::Redis => {}
                opcode::AUX => {
                    self.stage = Stage::Fact;
                    let name = input.string()?;
                    if name != idempotence::NAME && name != stream_extras::NAME {
                        return Ok(Walked::Aux(name));
                    }
                    input.skip_string()?;
                }
                fact @ opcode::BLESSED.. => return Ok(Walked::Fact(fact)),
                kind => {
                    self.kind = Some(kind);
                    self.stage = Stage::Key;
                    let kind_at = input.offset() - 1;
                    input.skip_string()?;
                    self.stage = Stage::Value;
                    self.family.check_kind(self.version, kind)?;
                    if (kind::COMPACT_HASH_LISTPACK..=kind::COMPACT_HASH_REF).contains(&kind) {
                        return Ok(Walked::CompactHash { kind, kind_at });
                    }
                    if let LongRecords::Decoded(most) | LongRecords::Skipped(most) =
                        self.options.long_records
                    {
                        input.limit_kept(start + most);
                    }
                    return skip::value(input, kind, self.family).map(|()| Walked::Record);
                }
            }
        }
    }

    /// Reads a non-key item.
    fn fact(&mut self, what: u8) -> Result<Item> {
        self.stage = match what {
            opcode::EOF => return self.end(),
            opcode::FUNCTION | opcode::FUNCTION_PRE_RELEASE => Stage::Function,
            opcode::MODULE_AUX => Stage::ModuleAux,
            _ => Stage::Fact,
        };
        let input = &mut self.input;
        Ok(match what {
            opcode::SELECT_DB => Item::Select(input.read_len()?),
            opcode::RESIZE_DB => {
                Item::Resize { keys: input.read_len()?, expires: input.read_len()? }
            }
            opcode::SLOT_INFO => Item::SlotInfo {
                slot: input.read_len()?,
                keys: input.read_len()?,
                expires: input.read_len()?,
            },
            opcode::TEMPLATE if self.family == Family::Valkey => return Err(VALKEY_COMMAND),
            opcode::TEMPLATE => self.templates.define(input).map(|()| Item::Template)?,
            opcode::FUNCTION => Item::Function(input.string()?),
            opcode::FUNCTION_PRE_RELEASE => return Err(LoadError::PreReleaseFunction),
            opcode::MODULE_AUX => Item::ModuleAux(module::load_aux(input)?),
            // Redis 8.6 uses this opcode for the metadata that modules attach to keys.
            opcode::SLOT_IMPORT if self.family == Family::Valkey => self.slot_import()?,
            other => return Err(LoadError::UnknownType(other)),
        })
    }

    fn slot_import(&mut self) -> Result<Item> {
        const BROKEN: LoadError = LoadError::Corrupt("slot migration");
        let job = self.input.string()?;
        if job.len() != JOB_BYTES {
            return Err(BROKEN);
        }
        let mut ranges = Vec::new();
        for _ in 0..self.input.count(2)? {
            let first = self.input.read_len()?;
            let last = self.input.read_len()?;
            if first > last || last >= SLOTS || ranges.len() as u64 >= SLOTS {
                return Err(BROKEN);
            }
            // Both slots were just checked to be below 16,384.
            ranges.push((first as u16, last as u16));
        }
        Ok(Item::SlotImport { job, ranges })
    }

    fn end(&mut self) -> Result<Item> {
        self.stage = Stage::Checksum;
        if self.version >= FIRST_WITH_CHECKSUM {
            let sum = self.input.sum();
            let expected = u64::from_le_bytes(self.input.array()?);
            self.checksum = Some(expected);
            // A stored checksum of 0 means that checksumming was disabled.
            if let Some(found) = sum
                && expected != 0
                && expected != found
            {
                return Err(LoadError::Checksum { expected, found });
            }
        }
        self.input.end_compressed()?;
        self.over = true;
        Ok(Item::End)
    }
}
