//! The conditions on fields that are not TEXT.
//!
//! ```text
//! @f:{tag | tag* | "tag" | $p}     @f:[low high]   @f:[number]   @f >= number     ismissing(@f)
//! @f:[longitude latitude radius unit]     @f:[WITHIN $p]     @f:[VECTOR_RANGE radius $p]
//! =>[KNN count @f $p [name value].. [AS name]]
//! ```
//!
//! A condition on an unknown field, or on one of another type, matches nothing.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use ochre_base::num::{parse_f64, parse_u64};
use ochre_command::outcome::Result;
use ochre_types::geohash::Position;

use super::parse::{NOT_INDEXING_EMPTY, Parser};
use super::{Clause, Near, Pattern};
use crate::analysis::tag_term;
use crate::schema::{Field, Flag, Kind, Vector};
use crate::shapes::{Relation, Shape};
use crate::text;
use crate::words::{error, keyword, shown};

/// Maximum number of tags in one condition.
const TAGS_MAX: usize = 65_536;

/// Parses one end of a range. `(` excludes the number.
pub(crate) fn range_bound(text: &[u8]) -> Option<Bound<f64>> {
    match text {
        [b'(', number @ ..] => parse_f64(number).map(Excluded),
        _ => parse_f64(text).map(Included),
    }
}

/// Parses the longitude, latitude, radius and unit of a circle.
pub(crate) fn circle(
    field: usize,
    [longitude, latitude, radius, unit]: [&[u8]; 4],
) -> Result<Clause> {
    let meters = match &*keyword(unit) {
        "M" => 1.0,
        "KM" => 1000.0,
        "FT" => 0.3048,
        "MI" => 1609.34,
        _ => return Err(error!("Invalid GeoFilter unit")),
    };
    let center = parse_f64(longitude).zip(parse_f64(latitude));
    let center = center.filter(|(x, y)| x.abs() <= 180.0 && y.abs() <= 90.0);
    let (longitude, latitude) = center.ok_or_else(|| error!("Invalid GeoFilter lat/lon"))?;
    let radius = parse_f64(radius).filter(|radius| *radius > 0.0);
    let meters = meters * radius.ok_or_else(|| error!("Invalid GeoFilter radius"))?;
    Ok(Clause::Circle { field, center: Position { longitude, latitude }, meters })
}

impl<'a> Parser<'a> {
    /// The field at this position, if it is indexed and of an accepted type.
    fn indexed(&self, at: Option<usize>, accepts: fn(Kind) -> bool) -> Option<(usize, &'a Field)> {
        let field = &self.grammar.schema.fields[at?];
        (accepts(field.kind) && !field.has(Flag::NoIndex)).then_some((at?, field))
    }

    /// Takes a number, a keyword, a name or the value of a parameter.
    pub(super) fn operand_text(&mut self) -> Result<&'a [u8]> {
        self.skip_blanks();
        if let Some([_, value]) = self.parameter()? {
            return Ok(value);
        }
        let belongs = |byte: &&u8| !text::is_separator(**byte) || b".+-".contains(byte);
        match self.rest().iter().take_while(belongs).count() {
            0 => Err(self.syntax_error()),
            len => Ok(self.advance(len)),
        }
    }

    fn number(&mut self) -> Result<f64> {
        self.skip_blanks();
        // A literal has its own sign. A parameter can be negated as `-$name`.
        let sign = if self.rest().starts_with(b"-$") && self.take_here("-") { -1.0 } else { 1.0 };
        let start = self.at;
        let is_parameter = self.rest().starts_with(b"$");
        let text = self.operand_text()?;
        parse_f64(text).map(|number| sign * number).ok_or_else(|| {
            if is_parameter {
                error!(
                    "Invalid numeric value ({}) for parameter `{}`",
                    shown(text),
                    shown(&self.text[start + 1..self.at])
                )
            } else {
                error!("Syntax error at offset {start} near {}", shown(text))
            }
        })
    }

    /// Parses what follows a field's name. Returns `None` after the colon if a text follows.
    pub(super) fn condition(&mut self, at: Option<usize>) -> Result<Option<Clause>> {
        let numeric = self.indexed(at, |kind| kind == Kind::Numeric);
        let range =
            |low, high| numeric.map_or(Clause::Nothing, |(at, _)| Clause::Range(at, low, high));

        self.skip_blanks();
        // `>=` and `<=` must be tried before `>` and `<`.
        let mut operators = ["==", "!=", ">=", "<=", ">", "<"].into_iter();
        if !self.is_dialect_1()
            && let Some(operator) = operators.find(|operator| self.take_here(operator))
        {
            let number = self.number()?;
            let with = Included(number);
            let without = Excluded(number);
            return Ok(Some(match operator {
                "==" => range(with, with),
                "!=" => Clause::Or(vec![
                    range(Unbounded, without).into(),
                    range(without, Unbounded).into(),
                ]),
                ">=" => range(with, Unbounded),
                "<=" => range(Unbounded, with),
                ">" => range(without, Unbounded),
                _ => range(Unbounded, without),
            }));
        }

        self.need(":")?;
        if self.take("{") {
            return self.tags(at).map(Some);
        } else if !self.take("[") {
            return Ok(None);
        }

        self.skip_blanks();
        let clause = match &*keyword(&self.rest()[..text::word_len(self.rest())]) {
            "VECTOR_RANGE" if !self.is_dialect_1() => self.within(at)?,
            "WITHIN" => self.shape(at, Relation::Within)?,
            "CONTAINS" => self.shape(at, Relation::Contains)?,
            "INTERSECTS" => self.shape(at, Relation::Intersects)?,
            "DISJOINT" => self.shape(at, Relation::Disjoint)?,
            _ => {
                let start = self.at;
                let low = self.bound()?;
                let high = if !self.is_dialect_1() && self.peek_plain() == Some(b']') {
                    low
                } else {
                    self.bound()?
                };
                if self.peek_plain() == Some(b']') {
                    range(low, high)
                } else {
                    // More than two values: this is a circle, so parse it again as one.
                    self.at = start;
                    let mut word =
                        || self.peek_plain().map_or(Ok(&[][..]), |_| self.operand_text());
                    let words = [word()?, word()?, word()?, word()?];
                    let geo = self.indexed(at, |kind| kind == Kind::Geo);
                    let circle = circle(at.unwrap_or(0), words)?;
                    if geo.is_some() { circle } else { Clause::Nothing }
                }
            }
        };

        self.need("]")?;
        Ok(Some(clause))
    }

    /// Skips white space and commas, but no sign.
    fn peek_plain(&mut self) -> Option<u8> {
        self.skip_blanks();
        self.take_here(",");
        self.skip_blanks();
        self.rest().first().copied()
    }

    fn bound(&mut self) -> Result<Bound<f64>> {
        self.peek_plain();
        Ok(if self.take_here("(") { Excluded(self.number()?) } else { Included(self.number()?) })
    }

    fn tags(&mut self, at: Option<usize>) -> Result<Clause> {
        let field = self.indexed(at, |kind| matches!(kind, Kind::Tag { .. }));
        let fold = |tag: &[u8]| field.map_or_else(Vec::new, |(_, field)| tag_term(field, tag));
        let mut tags = Vec::new();
        while tags.is_empty() || self.take("|") {
            self.skip_blanks();
            let pattern = match self.wildcard(fold)? {
                Some(wildcard) => wildcard,
                None => self.tag(fold)?,
            };
            let is_empty = matches!(&pattern, Pattern::Exact(tag) if tag.is_empty());
            if is_empty && field.is_some_and(|(_, field)| !field.has(Flag::IndexEmpty)) {
                return Err(NOT_INDEXING_EMPTY);
            } else if tags.len() >= TAGS_MAX {
                return Err(error!("The query has more than {TAGS_MAX} tags in one condition"));
            }
            tags.push(pattern);
        }
        self.need("}")?;
        Ok(field.map_or(Clause::Nothing, |(at, _)| Clause::Tags(at, tags)))
    }

    /// Parses one tag. It may contain any punctuation but `|`, `}` and `*` without an escape.
    fn tag(&mut self, fold: impl Fn(&[u8]) -> Vec<u8>) -> Result<Pattern> {
        let is_suffix = self.take_here("*");
        let tag = if let Some([_, value]) = self.parameter()? {
            fold(value)
        } else if let Some(quoted) = self.quoted()? {
            fold(&text::unescape(quoted))
        } else {
            let rest = self.rest();
            let mut len = 0;
            let mut end = 0;
            while rest.get(len).is_some_and(|byte| !b"|}*".contains(byte)) {
                let is_blank = rest[len].is_ascii_whitespace();
                len = (len + if rest[len] == b'\\' { 2 } else { 1 }).min(rest.len());
                // Trailing blanks are not part of the tag.
                if !is_blank {
                    end = len;
                }
            }
            if end == 0 {
                return Err(self.syntax_error());
            }
            fold(&text::unescape(self.advance(end)))
        };

        Ok(match (is_suffix, self.take_here("*")) {
            (true, true) => Pattern::Infix(tag),
            (true, false) => Pattern::Suffix(tag),
            (false, true) => Pattern::Prefix(tag),
            (false, false) => Pattern::Exact(tag),
        })
    }

    /// Parses the rest of `ismissing(@field)`.
    pub(super) fn missing(&mut self) -> Result<Clause> {
        self.need("@")?;
        let name = text::unescape(self.word()?);
        self.need(")")?;
        let schema = self.grammar.schema;
        let at =
            schema.position(&name).ok_or_else(|| error!("Field not found: {}", shown(&name)))?;
        if schema.fields[at].has(Flag::IndexMissing) {
            Ok(Clause::Missing(at))
        } else {
            Err(error!(
                "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                shown(&name)
            ))
        }
    }

    fn needed_parameter(&mut self) -> Result<[&'a [u8]; 2]> {
        self.skip_blanks();
        self.parameter()?.ok_or_else(|| self.syntax_error())
    }

    fn shape(&mut self, at: Option<usize>, relation: Relation) -> Result<Clause> {
        self.word()?;
        let [_, wkt] = self.needed_parameter()?;
        let Some((at, field)) = self.indexed(at, |kind| matches!(kind, Kind::Shape { .. })) else {
            return Ok(Clause::Nothing);
        };
        let is_flat = matches!(field.kind, Kind::Shape { is_flat: true });
        let shape = Shape::parse(wkt, is_flat).map_err(|why| error!("{why}"))?;
        Ok(Clause::Shape(at, relation, Box::new(shape)))
    }

    fn within(&mut self, at: Option<usize>) -> Result<Clause> {
        self.word()?;
        let radius = self.number()?;
        if radius < 0.0 {
            return Err(error!(
                "Error parsing vector similarity query: negative radius ({radius}) given in a range query"
            ));
        }
        Ok(Clause::Within(radius, self.near(at)?))
    }

    /// Takes the parameter that holds the vector.
    fn near(&mut self, at: Option<usize>) -> Result<Near> {
        let [parameter, blob] = self.needed_parameter()?;
        let field = self.indexed(at, |kind| matches!(kind, Kind::Vector(_)));
        if let Some((_, Field { kind: Kind::Vector(Vector { space, .. }), .. })) = field
            && blob.len() != space.bytes()
        {
            return Err(error!(
                "Error parsing vector similarity query: query vector blob size ({}) does not match index's expected size ({}).",
                blob.len(),
                space.bytes()
            ));
        }
        Ok(Near {
            field: field.map(|(at, _)| at),
            blob: if field.is_some() { blob.to_vec() } else { Vec::new() },
            parameter: parameter.to_vec(),
            ef_runtime: None,
            epsilon: None,
            is_exact: false,
            yields: None,
        })
    }

    /// Parses what follows `=>` at the end of a query.
    pub(super) fn knn(&mut self) -> Result<(usize, Near)> {
        self.need("[")?;
        if keyword(self.operand_text()?) != "KNN" {
            return Err(self.syntax_error());
        }
        let count = self.operand_text()?;
        let count = parse_u64(count)
            .ok_or_else(|| error!("Invalid numeric value ({}) for K", shown(count)))?;

        self.need("@")?;
        let name = text::unescape(self.word()?);
        let mut near = self.near(self.grammar.schema.position(&name))?;

        while !self.take("]") {
            let option = shown(self.operand_text()?).to_ascii_lowercase();
            let value = self.operand_text()?;
            self.tune(
                &mut near,
                if option == "as" { "yield_distance_as" } else { &option },
                value,
            )?;
        }
        for (option, value) in self.attribute_list()? {
            self.tune(&mut near, &option, value)?;
        }

        if near.yields.is_none() {
            self.tune(&mut near, "yield_distance_as", &[b"__", &name[..], b"_score"].concat())?;
        }
        Ok((count.min(u32::MAX.into()) as usize, near))
    }

    /// Applies an option of a vector clause. Its name is in lower case.
    pub(super) fn tune(&mut self, near: &mut Near, option: &str, value: &[u8]) -> Result {
        let invalid = |why: &str| error!("Error parsing vector similarity parameters: {why}");
        let bad_value = || invalid("Invalid value was given");
        let positive = || parse_f64(value).filter(|number| *number > 0.0).ok_or_else(bad_value);

        match option {
            "yield_distance_as" if self.grammar.schema.position(value).is_some() => {
                return Err(error!("Property `{}` already exists in schema", shown(value)));
            }
            "yield_distance_as" if self.yields.iter().any(|known| known == value) => {
                return Err(error!("Property `{}` specified more than once", shown(value)));
            }
            "yield_distance_as" => {
                near.yields = Some(self.yields.len());
                self.yields.push(value.to_vec());
            }
            "ef_runtime" | "search_window_size" => {
                near.ef_runtime = Some((positive()? as usize).min(Vector::EF_MAX));
            }
            "epsilon" => near.epsilon = Some(positive()?),
            "hybrid_policy" => {
                near.is_exact = match &*keyword(value) {
                    "ADHOC_BF" => true,
                    "BATCHES" => false,
                    _ => return Err(invalid("invalid hybrid policy was given")),
                }
            }
            // They tune other implementations.
            "batch_size" | "search_buffer_capacity" | "shard_k_ratio" => drop(positive()?),
            "use_search_history" => {}
            _ => return Err(invalid("Invalid option")),
        }
        Ok(())
    }
}
