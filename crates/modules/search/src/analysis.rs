//! Turns the copy of a document into what the index stores. This is the costly step, and it holds no lock.
//!
//! One bad field leaves the whole document out of the index, as in RediSearch. FT.INFO counts it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ochre_base::hash::hash;
use ochre_base::num::parse_f64;
use ochre_base::token;
use ochre_json::node::{Kind as JsonKind, Node};
use ochre_types::geohash::{self, Position};
use ochre_vector::index::Space;

use crate::postings::{self, Bytes, Posting};
use crate::schema::{Field, FieldMask, Flag, Kind, Schema, Selector};
use crate::shapes::Shape;
use crate::source::{Raw, Source};
use crate::text::{self, Language};
use crate::words::shown;

/// The gap in word positions between two values of one field, so that no phrase spans both.
const VALUE_GAP: u32 = 100;

/// The weight of a stem, as a fraction of its field's weight.
const STEM_SHARE: f32 = 0.2;

/// The groups of each word that has synonyms.
pub(crate) type Synonyms = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// A document, ready to be added to an index.
#[derive(Debug, Default)]
pub(crate) struct Analysis {
    pub(crate) terms: HashMap<Vec<u8>, Occurrences>,
    /// The sum of the words' weights.
    pub(crate) len: u32,
    pub(crate) score: f32,
    pub(crate) payload: Option<Box<[u8]>>,
    /// The indexed value of each field of the schema.
    pub(crate) fields: Vec<FieldValue>,
    /// The number of the last word.
    position: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Occurrences {
    frequency: u32,
    fields: FieldMask,
    positions: Bytes,
    last: u32,
}

impl Occurrences {
    pub(crate) fn posting(&self) -> Posting<'_> {
        Posting { frequency: self.frequency, fields: self.fields, positions: &self.positions }
    }
}

/// The indexed form of one field. The words of a text are in [`Analysis::terms`].
#[derive(Debug)]
pub(crate) enum FieldValue {
    Missing,
    /// The sortable value of a text or of tags, if there is one; and the distinct tags.
    Text(Option<Arc<[u8]>>, Vec<Vec<u8>>),
    Numbers(Vec<f64>),
    Points(Vec<Position>),
    /// A hash of the vectors, and their bytes.
    Vectors(u64, Vec<Vec<u8>>),
    Shape(Shape),
}

impl FieldValue {
    /// The distinct tags of a TAG field.
    pub(crate) fn tags(&self) -> &[Vec<u8>] {
        if let Self::Text(_, tags) = self { tags } else { &[] }
    }
}

/// The field that keeps a document out of the index, and the reason.
pub(crate) type Failure = (usize, String);

/// Analyses a document. Returns `None` if the index's FILTER leaves it out.
pub(crate) fn analyse(
    schema: &Schema,
    synonyms: &Synonyms,
    key: &[u8],
    source: &Source,
) -> Result<Option<Analysis>, Failure> {
    if let Some(filter) = &schema.filter {
        let row =
            Vec::from_iter(filter.inputs.iter().map(|selector| source.value(key, selector, 1)));
        if !filter.expression.evaluate(&row).is_ok_and(|verdict| verdict.is_true()) {
            return Ok(None);
        }
    }

    let special = |selector: &Option<Selector>| source.raw(selector.as_ref()?).first().copied();
    let language = source.language(schema);
    let mut analysis = Analysis {
        score: special(&schema.score_field).and_then(|raw| raw.number()).unwrap_or(schema.score)
            as f32,
        payload: special(&schema.payload_field).and_then(|raw| raw.text()).map(Box::from),
        ..Analysis::default()
    };

    let words = Vocabulary { schema, synonyms, language: language.unwrap_or(schema.language) };
    for (at, field) in schema.fields.iter().enumerate() {
        let value = analysis.field(field, source.raw(&field.selector), &words);
        analysis.fields.push(value.map_err(|why| (at, why))?);
    }
    Ok(Some(analysis))
}

struct Vocabulary<'a> {
    schema: &'a Schema,
    synonyms: &'a Synonyms,
    language: Language,
}

fn is_null(raw: &Raw<'_>) -> bool {
    raw.node().is_some_and(|node| node.kind() == JsonKind::Null)
}

fn is_array(node: &Node<'_>) -> bool {
    matches!(node.kind(), JsonKind::Array(_))
}

impl Analysis {
    fn field(
        &mut self,
        field: &Field,
        mut values: Vec<Raw<'_>>,
        words: &Vocabulary<'_>,
    ) -> Result<FieldValue, String> {
        // One array stands for its elements, unless it is a vector.
        if let [Raw::Node(array)] = values[..]
            && is_array(&array)
            && (!matches!(field.kind, Kind::Vector(_)) || array.children().all(|it| is_array(&it)))
        {
            values = array.children().map(Raw::Node).collect();
        }
        values.retain(|raw| !is_null(raw));
        let Some(first) = values.first() else { return Ok(FieldValue::Missing) };

        // A path may name one large value many times.
        if !token::has_room(values.iter().map(|raw| raw.bytes().len()).sum()) {
            return Err(format!("Field `{}` exceeds command-memory-limit", shown(&field.name)));
        }

        let wrong_type = || format!("Invalid JSON type for field `{}`", shown(&field.name));
        let texts = || values.iter().map(|raw| raw.text().ok_or_else(wrong_type));
        let sortable = first.text().filter(|_| field.has(Flag::Sortable));
        let sortable = sortable
            .map(|it| if field.has(Flag::Unf) { it.into() } else { text::lower(it).into() });
        let is_indexed = !field.has(Flag::NoIndex);

        Ok(match field.kind {
            Kind::Text { .. } | Kind::Tag { .. } if !is_indexed => {
                FieldValue::Text(sortable, Vec::new())
            }
            Kind::Text { .. } => {
                for (at, text) in texts().enumerate() {
                    if at > 0 {
                        self.position = self.position.saturating_add(VALUE_GAP);
                    }
                    self.text(field, text?, words);
                }
                FieldValue::Text(sortable, Vec::new())
            }
            Kind::Tag { separator } => {
                let mut all = Vec::new();
                for raw in &values {
                    let text = match raw.node().map(Node::kind) {
                        Some(JsonKind::Bool(true)) => b"true",
                        Some(JsonKind::Bool(false)) => &b"false"[..],
                        _ => raw.text().ok_or_else(wrong_type)?,
                    };
                    all.extend(tags(field, separator, text));
                }
                all.sort_unstable();
                all.dedup();
                FieldValue::Text(sortable, all)
            }
            Kind::Numeric => {
                let number = |raw: &Raw<'_>| match raw {
                    Raw::Field(text) => {
                        raw.number().ok_or(format!("Invalid numeric value: '{}'", shown(text)))
                    }
                    Raw::Node(_) => raw.number().ok_or_else(wrong_type),
                };
                FieldValue::Numbers(values.iter().map(number).collect::<Result<_, _>>()?)
            }
            Kind::Geo => {
                FieldValue::Points(texts().map(|text| point(text?)).collect::<Result<_, _>>()?)
            }
            Kind::Vector(vector) => {
                let blobs = values.iter().map(|raw| blob(&vector.space, raw));
                let blobs = blobs.collect::<Result<Vec<_>, _>>()?;
                FieldValue::Vectors(
                    blobs.iter().fold(0, |all, it| all.rotate_left(7) ^ hash(it)),
                    blobs,
                )
            }
            Kind::Shape { is_flat } => {
                FieldValue::Shape(Shape::parse(first.text().ok_or_else(wrong_type)?, is_flat)?)
            }
        })
    }

    fn text(&mut self, field: &Field, text: &[u8], words: &Vocabulary<'_>) {
        let Kind::Text { weight, bit, is_phonetic } = field.kind else { return };
        let weight = (weight as u32).max(1);
        if text.is_empty() && field.has(Flag::IndexEmpty) {
            self.add(Vec::new(), self.position, weight, bit);
        }

        words.language.split(text, |range, is_part| {
            let word = words.language.term(&text[range]);
            if word.is_empty() || words.schema.stop_words.contains(&word) {
                return;
            }

            let position = self.position.saturating_add(1);
            // The parts of a Chinese word share the position of that word.
            if !is_part {
                self.position = position;
                self.len = self.len.saturating_add(weight);
            }

            let is_stemmed = !field.has(Flag::NoStem) && word.len() >= text::STEMMED_MIN;
            if is_stemmed
                && let Some(stem) = words.language.stem(&word)
                && stem != word
            {
                let stem_weight = ((weight as f32 * STEM_SHARE) as u32).max(1);
                self.add(text::marked(text::STEM, &stem), position, stem_weight, bit);
            }
            for group in words.synonyms.get(&word).into_iter().flatten() {
                self.add(text::marked(text::SYNONYM, group), position, weight, bit);
            }
            if is_phonetic
                && word.len() >= text::SOUNDED_MIN
                && let Some(sound) = text::sound(&word)
            {
                self.add(sound, position, weight, bit);
            }

            self.add(word, position, weight, bit);
        });
    }

    fn add(&mut self, term: Vec<u8>, position: u32, weight: u32, bit: FieldMask) {
        let known = self.terms.entry(term).or_default();
        known.frequency = known.frequency.saturating_add(weight);
        known.fields |= bit;
        postings::put(&mut known.positions, (position - known.last).into());
        known.last = position;
    }
}

fn tags(field: &Field, separator: Option<u8>, text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let pieces = text.split(move |byte| Some(*byte) == separator).map(<[u8]>::trim_ascii);
    pieces
        .filter(|tag| !tag.is_empty() || field.has(Flag::IndexEmpty))
        .map(|tag| tag_term(field, tag))
}

/// Normalizes a tag to the form that the field's index stores.
pub(crate) fn tag_term(field: &Field, tag: &[u8]) -> Vec<u8> {
    if field.has(Flag::CaseSensitive) { tag.to_vec() } else { text::lower(tag) }
}

/// Parses `longitude,latitude`. The result is rounded as GEOADD rounds it.
fn point(text: &[u8]) -> Result<Position, String> {
    let parts = text.split(|byte| b", ".contains(byte)).filter(|part| !part.is_empty());
    let [Some(longitude), Some(latitude)] = Vec::from_iter(parts.take(3).map(parse_f64))[..] else {
        return Err("Invalid geo string".to_owned());
    };
    let at = Position { longitude, latitude };
    if !at.is_on_map() {
        return Err("Invalid geo coordinates".to_owned());
    }
    Ok(geohash::decode(geohash::encode(at) as f64))
}

fn blob(space: &Space, raw: &Raw<'_>) -> Result<Vec<u8>, String> {
    let Some(array) = raw.node() else {
        let len = raw.bytes().len();
        let expected = space.bytes();
        if len != expected {
            return Err(format!(
                "Could not add vector with blob size {len} (expected size {expected})"
            ));
        }
        return Ok(raw.bytes().to_vec());
    };
    let numbers: Option<Vec<f64>> = array.children().map(|it| Raw::Node(it).number()).collect();
    match numbers.filter(|numbers| is_array(&array) && numbers.len() == space.dim) {
        Some(numbers) => Ok(space.blob(numbers.into_iter())),
        None => Err(format!("Invalid vector: expected an array of {} numbers", space.dim)),
    }
}

/// The sortable value of a point.
pub(crate) fn point_number(at: Position) -> f64 {
    geohash::encode(at) as f64
}
