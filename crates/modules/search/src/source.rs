//! A copy of a hash or a JSON document. It is made under the shard's lock, and read without it.

use std::sync::Arc;

use ochre_base::clock::UnixTime;
use ochre_base::hash::hash;
use ochre_base::num::parse_f64;
use ochre_base::token;
use ochre_command::Key;
use ochre_command::module::value_as;
use ochre_command::outcome::Result;
use ochre_json::node::{Kind, Node};
use ochre_json::{Json, print};
use ochre_keyspace::cold::{ReadError, Reader};
use ochre_keyspace::db::{Db, Stored, TextBuffer};
use ochre_types::value::Type;

use crate::schema::{KEY, Schema, Selector};
use crate::text::Language;
use crate::value::{Matches, Value};

/// A document at one moment.
#[derive(Debug)]
pub(crate) struct Source {
    content: Content,
    pub(crate) expiry: Option<UnixTime>,
    /// No field of the copy expires before this time. `None` if none has a TTL.
    pub(crate) field_expiry: Option<UnixTime>,
    /// A field of the hash has a TTL, or has expired and is not deleted yet.
    pub(crate) has_field_ttls: bool,
}

#[derive(Debug)]
enum Content {
    /// Names and values.
    Hash(Vec<(Bytes, Bytes)>),
    Json(Json),
}

type Bytes = Box<[u8]>;

/// The reason why a document that is on the disk was not copied.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Unread {
    /// The caller must let its [`Reader`] read, and copy again.
    Cold,
    Failed(ReadError),
}

/// The type of key to copy, and of a hash the fields.
#[derive(Debug)]
pub(crate) struct Fields<'a> {
    is_json: bool,
    /// Distinct names; `None` for all fields.
    names: Option<Vec<&'a [u8]>>,
}

impl<'a> Fields<'a> {
    pub(crate) fn all(schema: &Schema) -> Self {
        Self { is_json: schema.is_json, names: None }
    }

    pub(crate) fn only(schema: &Schema, selectors: impl Iterator<Item = &'a Selector>) -> Self {
        let mut names = Vec::from_iter(selectors.map(|selector| &selector.name[..]));
        // Many selectors may name one field.
        names.sort_unstable();
        names.dedup();
        Self { is_json: schema.is_json, names: Some(names) }
    }

    /// The fields that indexing reads, and those of `more`.
    pub(crate) fn indexed(schema: &'a Schema, more: &'a [Selector]) -> Self {
        Self::only(schema, schema.selectors().chain(more))
    }
}

/// A value as the document has it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Raw<'a> {
    Field(&'a [u8]),
    Node(Node<'a>),
}

impl Source {
    /// Copies a key, if it is of the wanted type and live at `now`. Fields must be live at `fields_now`.
    pub(crate) fn copy(
        db: &Db,
        key: Key<'_>,
        wanted: &Fields<'_>,
        [now, fields_now]: [UnixTime; 2],
        reader: &mut Reader,
    ) -> std::result::Result<Option<Self>, Unread> {
        let wanted_type = if wanted.is_json { Type::Module(&ochre_json::TYPE) } else { Type::Hash };
        let entry = db.find(key).map(|slot| db.entry(slot));
        let Some(entry) = entry.filter(|it| it.is_live(now) && db.type_of(it) == wanted_type)
        else {
            return Ok(None);
        };
        let copy = |stored: Stored<'_>| Self::of(stored, entry.expiry, wanted, fields_now);
        reader.with_stored(db, &entry, copy).ok_or(Unread::Cold)?.map_err(Unread::Failed)
    }

    fn of(
        stored: Stored<'_>,
        expiry: Option<UnixTime>,
        wanted: &Fields<'_>,
        fields_now: UnixTime,
    ) -> Option<Self> {
        if wanted.is_json {
            return Some(Self {
                content: Content::Json(value_as::<Json>(stored).ok()?.clone()),
                expiry,
                field_expiry: None,
                has_field_ttls: false,
            });
        }

        let mut buffer = TextBuffer::default();
        let view = stored.readable(&mut buffer).hash()?;
        let now = fields_now.as_millis() as u64;
        let copy = |entry: ochre_types::packed::Entry<'_>| Box::from(entry.text(&mut [0; 20]));
        let named = |name: &&[u8]| Some((Box::from(*name), view.value(name, now)?.to_vec().into()));
        let fields = match &wanted.names {
            None => view.iter(now).map(|it| (copy(it.name), it.value.to_vec().into())).collect(),
            Some(names) => names.iter().filter_map(named).collect(),
        };

        let field_expiry = match view.earliest_expiry() {
            // That field has expired and is not in the copy, so the next one counts.
            Some(at) if at < now => view.iter(now).filter_map(|field| field.expire_at_ms).min(),
            earliest => earliest,
        };
        let field_expiry = field_expiry.map(|at| UnixTime::from_millis(at as i64));

        (view.live_len(now) > 0).then_some(Self {
            content: Content::Hash(fields),
            expiry,
            field_expiry,
            has_field_ttls: view.earliest_expiry().is_some(),
        })
    }

    /// Bytes of the copy, or of the document that it shares.
    pub(crate) fn len(&self) -> usize {
        match &self.content {
            Content::Hash(fields) => {
                fields.iter().map(|(name, value)| name.len() + value.len()).sum()
            }
            Content::Json(json) => json.root().bytes().len(),
        }
    }

    /// The values that a selector finds: one field, or the matches of a path.
    pub(crate) fn raw(&self, selector: &Selector) -> Vec<Raw<'_>> {
        match &self.content {
            Content::Hash(fields) => {
                let field = fields.iter().find(|(name, _)| **name == *selector.name);
                Vec::from_iter(field.map(|(_, value)| Raw::Field(value)))
            }
            Content::Json(json) => {
                let nodes = selector.path.as_ref().and_then(|path| path.select(json.root()).ok());
                nodes.into_iter().flatten().map(Raw::Node).collect()
            }
        }
    }

    /// A hash of all values that the schema reads. An unchanged hash means that the document's
    /// index entries are unchanged.
    pub(crate) fn fingerprint(&self, schema: &Schema) -> u64 {
        let mut parts = Vec::new();
        for selector in schema.selectors() {
            let values = self.raw(selector);
            parts.extend(values.len().to_le_bytes());
            // A path may name one large value many times.
            let values = values
                .iter()
                .take_while(|it| token::should_continue(it.bytes().len() / token::STEP_BYTES));
            parts.extend(values.flat_map(|value| hash(value.bytes()).to_le_bytes()));
        }
        hash(&parts)
    }

    /// The [`Source::value`] of each selector. Fails if the query has stopped.
    pub(crate) fn values(
        &self,
        key: &[u8],
        selectors: &[Selector],
        dialect: u8,
    ) -> Result<Vec<Value>> {
        let mut values = Vec::with_capacity(selectors.len());
        for selector in selectors {
            let value = self.value(key, selector, dialect);
            token::spend(value.weight() / token::STEP_BYTES)?;
            values.push(value);
        }
        Ok(values)
    }

    /// The value that a query gets for a selector: the first match of a path. From dialect 3 on, a
    /// reply shows the array of all matches instead.
    pub(crate) fn value(&self, key: &[u8], selector: &Selector, dialect: u8) -> Value {
        if selector.name == KEY {
            return Value::text(key);
        }
        let values = self.raw(selector);
        let first = match values.first() {
            None => return Value::Missing,
            Some(Raw::Field(text)) if selector.is_numeric => {
                return parse_f64(text).map_or_else(|| Value::text(text), Value::Number);
            }
            Some(Raw::Field(text)) => return Value::text(text),
            Some(Raw::Node(node)) => match node.kind() {
                Kind::Null => Value::Null,
                Kind::Bool(is_true) => Value::Number(f64::from(u8::from(is_true))),
                Kind::Number(number) => Value::Number(number.to_f64()),
                Kind::String(text) => Value::text(text),
                Kind::Array(_) | Kind::Object(_) => Value::text(print::text(*node)),
            },
        };
        if dialect < 3 {
            return first;
        }
        let shown = print::array_text(&Vec::from_iter(values.iter().filter_map(Raw::node)));
        Value::Matches(Arc::new(Matches { first, shown }))
    }

    /// The language that the document names for itself, if that is a known one.
    pub(crate) fn language(&self, schema: &Schema) -> Option<Language> {
        Language::named(self.raw(schema.language_field.as_ref()?).first()?.text()?)
    }

    /// All content: a hash's fields but the special ones, or a document under the name `$`.
    pub(crate) fn everything(&self, schema: &Schema, dialect: u8) -> Vec<(Vec<u8>, Value)> {
        let special = [&schema.language_field, &schema.score_field, &schema.payload_field];
        let is_special = |name: &[u8]| special.iter().copied().flatten().any(|it| it.name == name);
        match &self.content {
            Content::Hash(fields) => {
                let shown = fields.iter().filter(|(name, _)| !is_special(name));
                shown.map(|(name, value)| (name.to_vec(), Value::text(value))).collect()
            }
            Content::Json(json) if dialect >= 3 => {
                vec![(b"$".to_vec(), Value::text(print::array_text(&[json.root()])))]
            }
            Content::Json(json) => vec![(b"$".to_vec(), Value::text(print::text(json.root())))],
        }
    }
}

impl<'a> Raw<'a> {
    /// The bytes of a field, or the packed bytes of a node.
    pub(crate) fn bytes(&self) -> &'a [u8] {
        match self {
            Self::Field(bytes) => bytes,
            Self::Node(node) => node.bytes(),
        }
    }

    pub(crate) fn node(&self) -> Option<Node<'a>> {
        if let Self::Node(node) = self { Some(*node) } else { None }
    }

    /// A field's bytes, or a JSON string.
    pub(crate) fn text(&self) -> Option<&'a [u8]> {
        match self.node().map(Node::kind) {
            None => Some(self.bytes()),
            Some(Kind::String(text)) => Some(text),
            Some(_) => None,
        }
    }

    /// A field that is a number, or a JSON number.
    pub(crate) fn number(&self) -> Option<f64> {
        match self.node().map(Node::kind) {
            None => parse_f64(self.bytes()),
            Some(Kind::Number(number)) => Some(number.to_f64()),
            Some(_) => None,
        }
    }
}
