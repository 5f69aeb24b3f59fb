//! Declares typed settings. A field names its directive, and its type selects the conversion.
//!
//! A misspelled directive does not compile. A type that does not fit the directive's kind panics in
//! every test that builds the settings.

use std::path::PathBuf;

use ochre_base::compat::Compat;

use crate::special::{EventClasses, OutputLimit, SavePoint};
use crate::store::{Config, mismatch};
use crate::table::Id;
use crate::value::{Share, Value};

/// Defines a struct and its constructor `of`. Each field is followed by the name of its directive,
/// or by a block that computes it from `config`.
macro_rules! settings {
    (
        $(#[$doc:meta])*
        pub struct $name:ident from $config:ident {
            $($(#[$field_doc:meta])* pub $field:ident: $type:ty = $source:tt,)+
        }
    ) => {
        $(#[$doc])*
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)+
        }

        impl $name {
            /// Reads these settings from the configuration.
            pub fn of($config: &$crate::store::Config) -> Self {
                Self { $($field: settings!(@field $config $source),)+ }
            }
        }
    };
    (@field $config:ident $name:literal) => { $crate::snapshot::declare::get!($config, $name) };
    (@field $config:ident $computed:block) => { $computed };
}

/// The value of the named directive. The type may be left out where it can be inferred.
macro_rules! get {
    ($config:ident, $name:literal $(, $type:ty)?) => {
        $crate::snapshot::declare::read$(::<$type>)?($config, const { $crate::table::id($name) })
    };
}

/// Defines an enum of a directive's choices, numbered as in the directive's definition.
macro_rules! choices {
    (
        $(#[$doc:meta])*
        $name:ident { $($(#[$case_doc:meta])* $case:ident = $number:literal,)+ }
        else $other:ident
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $($(#[$case_doc])* $case = $number,)+
        }

        impl $crate::snapshot::declare::FromValue for $name {
            fn from_value(value: &$crate::value::Value) -> Option<Self> {
                match i64::from_value(value)? {
                    $($number => Some(Self::$case),)+
                    _ => Some(Self::$other),
                }
            }
        }
    };
}

pub(super) use {choices, get, settings};

/// The value of a directive as a `T`.
pub(super) fn read<T: FromValue>(config: &Config, id: Id) -> T {
    let value = config.value(id);
    T::from_value(value).unwrap_or_else(|| mismatch(id, value))
}

/// A type that a setting can have.
pub(super) trait FromValue: Sized {
    /// Converts a directive's value. Returns `None` if the directive is of another kind.
    fn from_value(value: &Value) -> Option<Self>;
}

/// Implements [`FromValue`] for each type, from the arms of a match on the value.
macro_rules! conversions {
    ($($type:ty { $($value:pat => $converted:expr),+ })+) => {$(
        impl FromValue for $type {
            fn from_value(value: &Value) -> Option<Self> {
                match value {
                    $($value => Some($converted),)+
                    _ => None,
                }
            }
        }
    )+};
}

// The range in a directive's row must fit the type of its field.
conversions! {
    bool { Value::Bool(is_on) => *is_on }
    i64 { Value::Int(n) => *n }
    i32 { Value::Int(n) => *n as i32 }
    u16 { Value::Int(n) => n.unsigned_abs() as u16 }
    u32 { Value::Int(n) => n.unsigned_abs() as u32 }
    usize { Value::Int(n) => n.unsigned_abs() as usize }
    u64 { Value::Int(n) => n.unsigned_abs(), Value::Memory(bytes) => *bytes }
    Compat { Value::Int(n) => Compat::of(*n) }
    Vec<u8> { Value::Text(bytes) => bytes.clone() }
    String { Value::Text(bytes) => text_of(bytes) }
    PathBuf { Value::Text(bytes) => text_of(bytes).into() }
    Vec<String> { Value::List(words) => words.iter().map(|word| text_of(word)).collect() }
    Vec<f64> { Value::Percentiles(percentiles) => percentiles.clone() }
    Vec<SavePoint> { Value::Save(points) => points.clone() }
    Share { Value::Share(share) => *share }
    EventClasses { Value::Events(classes) => *classes }
    [OutputLimit; 3] { Value::OutputLimits(limits) => *limits }
    [i64; 3] { Value::OomScores(scores) => *scores }
}

/// An empty text is `None`.
impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: &Value) -> Option<Self> {
        match value {
            Value::Text(bytes) if bytes.is_empty() => Some(None),
            _ => T::from_value(value).map(Some),
        }
    }
}

/// Converts bytes to a string, replacing invalid UTF-8.
fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
