//! The grammar of queries, but for the conditions on fields that are not TEXT (see `field`).
//!
//! ```text
//! query   any [ "=>" "[" "KNN" .. "]" ]
//! any     all ("|" all)..        all     part..
//! part    ("-" | "~" | "@" name ("|" name).. ":") part  |  atom [ "=>" "{" "$" name ":" value; .. "}" ]
//! atom    "(" any ")" | "*" | word | word* | *word | *word* | %word% | w'glob' | "phrase" | $parameter
//! ```
//!
//! That is dialect 2. Dialect 1 has no parameters, and binds differently. A run of plain words is one
//! part there, and `|` binds tighter than a field and than the intersection of parts.
//!
//! A stop word parses as `None`, and drops out of the part that contains it.

use ochre_base::num::{parse_f64, parse_u64};
use ochre_base::token;
use ochre_command::outcome::{ReplyError, Result};

use super::{Clause, Node, Pattern, Query, Window};
use crate::analysis::Synonyms;
use crate::chinese;
use crate::schema::{FieldMask, Flag, Kind, Schema};
use crate::text::{self, Language};
use crate::words::{error, shown};

const TEXT_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 64;
const NODES_MAX: usize = 65_536;

/// The other forms of a word that a query finds too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expander {
    All,
    Synonyms,
    Sound,
    Stem,
}

impl Expander {
    /// Parses the argument of EXPANDER, in upper case.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "DEFAULT" => Self::All,
            "SYNONYM" => Self::Synonyms,
            "PHONETIC" => Self::Sound,
            "SBSTEM" => Self::Stem,
            _ => return None,
        })
    }
}

/// The schema and the options under which a query is parsed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grammar<'a> {
    pub(crate) schema: &'a Schema,
    pub(crate) synonyms: &'a Synonyms,
    /// The query dialect, from 1 to 4.
    pub(crate) dialect: u8,
    /// The names and values of PARAMS.
    pub(crate) parameters: &'a [[&'a [u8]; 2]],
    /// The language for stems; `None` with VERBATIM, which expands no word.
    pub(crate) language: Option<Language>,
    pub(crate) expander: Expander,
    pub(crate) keeps_stop_words: bool,
    /// The TEXT fields to search, from INFIELDS.
    pub(crate) fields: FieldMask,
    /// SLOP and INORDER.
    pub(crate) window: Window,
    /// Words after `~` get their stems too, as in Redis 8.
    pub(crate) expands_optional: bool,
}

/// Parses a query.
pub(crate) fn parse(text: &[u8], grammar: Grammar<'_>) -> Result<Query> {
    if text.len() > TEXT_MAX {
        return Err(error!("The query is longer than 1 MB"));
    }

    let yields = Vec::new();
    let fields = grammar.searched(grammar.fields);
    let mut parser = Parser {
        text,
        at: 0,
        last: &[],
        grammar,
        fields,
        depth: 0,
        nodes: 0,
        yields,
        is_in_field: false,
    };

    let root = if parser.peek().is_none() { None } else { parser.any()? };
    let knn = if !parser.is_dialect_1() && parser.take("=>") { Some(parser.knn()?) } else { None };
    if parser.peek().is_some() {
        return Err(parser.syntax_error());
    }

    let mut root = root.unwrap_or_else(|| Clause::Nothing.into());
    if let Some(language) = grammar.language {
        expand(&mut root, &grammar, language);
    }
    Ok(Query { root, knn, yields: parser.yields })
}

pub(super) struct Parser<'a> {
    pub(super) text: &'a [u8],
    pub(super) at: usize,
    /// The latest word, for error texts.
    last: &'a [u8],
    pub(super) grammar: Grammar<'a>,
    /// The TEXT fields in which words are searched here.
    fields: FieldMask,
    is_in_field: bool,
    depth: usize,
    nodes: usize,
    pub(super) yields: Vec<Vec<u8>>,
}

type Parsed = Result<Option<Node>>;

impl<'a> Parser<'a> {
    pub(super) fn is_dialect_1(&self) -> bool {
        self.grammar.dialect == 1
    }

    pub(super) fn syntax_error(&self) -> ReplyError {
        let next = &self.rest()[..text::word_len(self.rest())];
        let near = if next.is_empty() { self.last } else { next };
        error!("Syntax error at offset {} near {}", self.at, shown(near))
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    /// Skips white space, and punctuation that means nothing. Returns the next byte.
    pub(super) fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.rest() {
                [b'=', b'>', ..] | [b'\'', b'\'', ..] => break,
                [b'\'', ref after @ ..] if !self.is_dialect_1() && after.contains(&b'\'') => break,
                [next, ..] if text::is_separator(next) && !b"()|{}[]@:;-~*%\"$".contains(&next) => {
                    self.at += 1;
                }
                _ => break,
            }
        }
        self.rest().first().copied()
    }

    /// Consumes `token` if it is at the current position.
    pub(super) fn take_here(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        if is_next {
            self.at += token.len();
        }
        is_next
    }

    pub(super) fn skip_blanks(&mut self) {
        self.at = self.text.len() - self.rest().trim_ascii_start().len();
    }

    pub(super) fn take(&mut self, token: &str) -> bool {
        self.peek();
        self.take_here(token)
    }

    pub(super) fn need(&mut self, token: &str) -> Result {
        if self.take(token) { Ok(()) } else { Err(self.syntax_error()) }
    }

    pub(super) fn advance(&mut self, len: usize) -> &'a [u8] {
        self.last = &self.rest()[..len];
        self.at += len;
        self.last
    }

    /// Consumes the word at the current position, with its escapes.
    pub(super) fn word(&mut self) -> Result<&'a [u8]> {
        match text::word_len(self.rest()) {
            0 => Err(self.syntax_error()),
            len => Ok(self.advance(len)),
        }
    }

    /// Consumes a `$name` at the current position, and returns the name and the value.
    pub(super) fn parameter(&mut self) -> Result<Option<[&'a [u8]; 2]>> {
        if self.rest().first() != Some(&b'$') {
            return Ok(None);
        } else if self.is_dialect_1() {
            return Err(self.syntax_error());
        }
        self.at += 1;
        let name = self.word()?;
        let value =
            self.value_of(name)?.ok_or_else(|| error!("No such parameter `{}`", shown(name)))?;
        Ok(Some([name, value]))
    }

    /// The value of a parameter. Each use may copy the value, so it checks the command's memory
    /// budget.
    fn value_of(&self, name: &[u8]) -> Result<Option<&'a [u8]>> {
        let parameters = self.grammar.parameters;
        let value = parameters.iter().find(|[known, _]| *known == name).map(|[_, value]| *value);
        let bytes = value.map_or(0, <[u8]>::len);
        token::spend(parameters.len() + bytes / token::STEP_BYTES)?;
        token::reserve(bytes)?;
        Ok(value)
    }

    /// Consumes quoted text at the current position, and returns it with its escapes.
    pub(super) fn quoted(&mut self) -> Result<Option<&'a [u8]>> {
        let [quote @ (b'"' | b'\''), ref inner @ ..] = *self.rest() else { return Ok(None) };
        let mut len = 0;
        while *inner.get(len).ok_or_else(|| self.syntax_error())? != quote {
            len += if inner[len] == b'\\' { 2 } else { 1 };
        }
        self.advance(len + 2);
        Ok(Some(&inner[..len]))
    }

    /// Consumes a `w'glob'` at the current position. `fold` converts text to the index's case.
    pub(super) fn wildcard(&mut self, fold: impl Fn(&[u8]) -> Vec<u8>) -> Result<Option<Pattern>> {
        if self.is_dialect_1() || !self.rest().starts_with(b"w'") {
            return Ok(None);
        }
        self.at += 1;
        let start = self.at;
        let mut glob = self.quoted()?.unwrap_or_default();
        if glob.starts_with(b"$") {
            // Go back behind the opening quote, to read the parameter.
            let end = std::mem::replace(&mut self.at, start + 1);
            glob = self.parameter()?.map_or(glob, |[_, value]| value);
            self.at = end;
        }
        Ok(Some(Pattern::Wildcard(fold(glob))))
    }

    /// Creates a query node, and counts it against the limit on nodes.
    pub(super) fn node(&mut self, clause: Clause) -> Parsed {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(error!("The query has more than {NODES_MAX} parts"));
        }
        Ok(Some(clause.into()))
    }

    fn has_part(&mut self) -> bool {
        !matches!(self.peek(), None | Some(b')' | b'|' | b'='))
    }

    fn any(&mut self) -> Parsed {
        let mut alternatives = Vec::new();
        let mut all = Vec::new();
        loop {
            all.push(self.factor()?);
            if self.take("|") {
                alternatives.push(self.intersection(std::mem::take(&mut all)));
            } else if !self.has_part() {
                alternatives.push(self.intersection(all));
                return Ok(union(alternatives));
            }
        }
    }

    /// Parses a part, or in dialect 1 a union of parts.
    fn factor(&mut self) -> Parsed {
        let mut either = vec![self.part()?];
        while self.is_dialect_1() && self.take("|") {
            either.push(self.part()?);
        }
        Ok(union(either))
    }

    fn intersection(&self, parts: Vec<Option<Node>>) -> Option<Node> {
        let mut parts = Vec::from_iter(parts.into_iter().flatten());
        let window = self.grammar.window;
        if parts.len() <= 1 {
            return parts.pop();
        }
        // Parts join an intersection that comes first.
        if let Node { clause: Clause::And(first, own), weight: 1.0 } = &mut parts[0]
            && *own == window
        {
            let first = std::mem::take(first);
            parts.splice(..1, first);
        }
        Some(Clause::And(parts, window).into())
    }

    fn part(&mut self) -> Parsed {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(error!("The query is nested more than {DEPTH_MAX} levels deep"));
        }
        // The minus of a number is no negation.
        let node = if self.peek() == Some(b'-') && self.number_len() == 0 {
            self.at += 1;
            self.operand(b"~-\"")?.map(|inner| match inner.clause {
                Clause::Not(twice) => *twice,
                _ => Clause::Not(Box::new(inner)).into(),
            })
        } else if self.take("~") {
            self.operand(b"~")?.map(|inner| Clause::Optional(Box::new(inner)).into())
        } else {
            let node = if self.peek() == Some(b'@') { self.field()? } else { self.run()? };
            self.attributes(node)?
        };
        self.depth -= 1;
        Ok(node)
    }

    /// Parses the operand of `-` or `~`. In dialect 1, the operand extends until a clause begins
    /// with one of `ends`.
    fn operand(&mut self, ends: &[u8]) -> Parsed {
        let mut parts = vec![self.factor()?];
        while self.is_dialect_1()
            && self.has_part()
            && self.peek().is_some_and(|next| !ends.contains(&next))
        {
            parts.push(self.factor()?);
        }
        Ok(self.intersection(parts))
    }

    /// Parses an atom, or in dialect 1 a run of plain words.
    fn run(&mut self) -> Parsed {
        let is_run = self.is_dialect_1() && self.has_plain_word();
        let mut words = vec![self.atom()?];
        while is_run && self.has_plain_word() {
            words.push(self.atom()?);
        }
        Ok(self.intersection(words))
    }

    fn has_plain_word(&mut self) -> bool {
        self.peek();
        let len = text::word_len(self.rest());
        len > 0 && self.rest().get(len) != Some(&b'*')
    }

    /// Length of the number at the current position, if it has a sign or a fraction; otherwise 0.
    fn number_len(&self) -> usize {
        let rest = self.rest();
        let digits =
            |from: usize| from + rest[from..].iter().take_while(|it| it.is_ascii_digit()).count();
        let sign = usize::from(rest.first() == Some(&b'-'));
        let whole = digits(sign);
        let has_fraction = rest.get(whole) == Some(&b'.') && digits(whole + 1) > whole + 1;
        let len = if has_fraction { digits(whole + 1) } else { whole };
        let is_number =
            whole > sign && (sign == 1 || has_fraction) && text::word_len(&rest[len..]) == 0;
        if is_number { len } else { 0 }
    }

    fn field(&mut self) -> Parsed {
        if self.is_in_field && !self.is_dialect_1() {
            return Err(self.syntax_error());
        }
        self.at += 1;
        let mut names = vec![text::unescape(self.word()?)];
        while self.take_here("|") {
            self.take_here("@");
            names.push(text::unescape(self.word()?));
        }
        let schema = self.grammar.schema;
        if let Some(clause) = self.condition(schema.position(&names[0]))? {
            return self.node(clause);
        }
        let bits =
            names.iter().filter_map(|name| Some(schema.fields[schema.position(name)?].bit()));
        let outer_fields = self.fields;
        let was_in_field = self.is_in_field;
        self.fields &= self.grammar.searched(bits.fold(0, |all, bit| all | bit));
        self.is_in_field = true;
        let node = self.factor();
        self.fields = outer_fields;
        self.is_in_field = was_in_field;
        node
    }

    fn atom(&mut self) -> Parsed {
        let fields = self.fields;
        if self.take("(") {
            let inner = self.any()?;
            self.need(")")?;
            return Ok(inner);
        } else if let Some(phrase) = self.quoted()? {
            return self.phrase(phrase);
        } else if let Some(pattern) = self.wildcard(text::lower)? {
            return self.node(Clause::Words(pattern, fields));
        } else if !self.is_dialect_1() && self.take_here("ismissing(") {
            let clause = self.missing()?;
            return self.node(clause);
        } else if let len @ 1.. = self.number_len() {
            let text = self.advance(len).to_vec();
            return self.node(Clause::Term { text, fields, is_expansion: false });
        }

        // Each `%` around a word allows one edit.
        let mut distance = 0;
        while distance < 3 && self.take_here("%") {
            distance += 1;
        }
        let is_suffix = distance == 0 && self.take_here("*");
        if is_suffix && text::word_len(self.rest()) == 0 && !self.rest().starts_with(b"$") {
            let is_allowed = !self.is_dialect_1() || self.text.trim_ascii() == b"*";
            return if is_allowed { self.node(Clause::All) } else { Err(self.syntax_error()) };
        }

        let given = self.parameter()?.map(|[_, value]| value);
        let raw = match given {
            Some(value) => value,
            None => self.word()?,
        };
        let language = self.language();
        let word = if given.is_some() { language.fold(raw) } else { language.term(raw) };
        // A parameter is one word, but Chinese has no separators by which a client could split it.
        let is_one_word = given.is_some() && (language != Language::CHINESE || raw.is_empty());

        for _ in 0..distance {
            self.need("%")?;
        }
        if distance > 0 {
            return self.node(Clause::Words(Pattern::Fuzzy(word, distance), fields));
        }

        let is_prefix = self.take_here("*");
        let pattern = match (is_suffix, is_prefix) {
            (true, true) => Pattern::Infix(word),
            (true, false) => Pattern::Suffix(word),
            (false, true) => Pattern::Prefix(word),
            (false, false) if is_one_word => return self.term(word),
            (false, false) => return self.words(raw, self.grammar.window),
        };
        self.node(Clause::Words(pattern, fields))
    }

    fn term(&mut self, text: Vec<u8>) -> Parsed {
        let Grammar { schema, keeps_stop_words, .. } = self.grammar;
        if text.is_empty() && !schema.any_text(self.fields, |field| field.has(Flag::IndexEmpty)) {
            return Err(NOT_INDEXING_EMPTY);
        } else if !keeps_stop_words && schema.stop_words.contains(&text) {
            return Ok(None);
        }
        self.node(Clause::Term { text, fields: self.fields, is_expansion: false })
    }

    fn phrase(&mut self, text: &[u8]) -> Parsed {
        if text.is_empty() {
            return self.term(Vec::new());
        }
        let text = match text.strip_prefix(b"$") {
            Some(name) => self.value_of(name)?.unwrap_or(text),
            None => text,
        };
        self.words(text, Window { slop: Some(0), in_order: true, is_phrase: true })
    }

    fn language(&self) -> Language {
        self.grammar.language.unwrap_or(self.grammar.schema.language)
    }

    /// The intersection of the words of a text. Only Chinese has several without a separator.
    fn words(&mut self, text: &[u8], window: Window) -> Parsed {
        let language = self.language();
        let mut words = Vec::new();
        let mut parts = Vec::new();
        language.split(text, |range, is_part| {
            if is_part {
                parts.push(range);
            } else {
                words.push((range, std::mem::take(&mut parts)));
            }
        });

        let mut terms = Vec::new();
        for (word, parts) in words {
            let whole = self.term(language.term(&text[word.clone()]))?;
            // A document may have other words between the pieces of a long word.
            let pieces = chinese::pieces(word, &parts).filter(|_| !window.is_phrase);
            let pieces = pieces.into_iter().flatten().map(|it| self.term(language.term(&text[it])));
            let pieces = pieces.collect::<Result<_>>()?;
            terms.extend(union(vec![whole, self.intersection(pieces)]));
        }

        Ok(match terms.len() {
            0 => None,
            1 if !window.is_phrase => terms.pop(),
            _ => Some(Clause::And(terms, window).into()),
        })
    }

    /// Takes `=> { $name: value; .. }` if it follows, and returns the pairs.
    pub(super) fn attribute_list(&mut self) -> Result<Vec<(String, &'a [u8])>> {
        let start = self.at;
        let mut all = Vec::new();
        if !(self.take("=>") && self.take("{")) {
            self.at = start;
            return Ok(all);
        }
        while !self.take("}") {
            self.need("$")?;
            let name = shown(self.word()?).to_ascii_lowercase();
            self.need(":")?;
            all.push((name, self.operand_text()?));
            self.take(";");
        }
        Ok(all)
    }

    fn attributes(&mut self, mut node: Option<Node>) -> Parsed {
        for (name, value) in self.attribute_list()? {
            let Some(Node { clause, weight }) = &mut node else { continue };
            let invalid = || error!("Invalid value ({}) for `{name}`", shown(value));
            let switch = || match &*value.to_ascii_lowercase() {
                b"true" | b"1" => Ok(true),
                b"false" | b"0" => Ok(false),
                _ => Err(invalid()),
            };

            match (&*name, clause) {
                ("weight", _) => {
                    *weight = parse_f64(value).filter(|it| *it >= 0.0).ok_or_else(invalid)?;
                }
                ("slop", Clause::And(_, window)) if value == b"-1" => window.slop = None,
                ("slop", Clause::And(_, window)) => {
                    window.slop =
                        Some(parse_u64(value).ok_or_else(invalid)?.min(u32::MAX.into()) as u32);
                }
                ("inorder", Clause::And(_, window)) => window.in_order = switch()?,
                ("phonetic", Clause::Term { fields, .. }) if !self.grammar.has_sounds(*fields) => {
                    switch()?;
                    return Err(error!("field does not support phonetics"));
                }
                // Without its sound, a word is found as it is written.
                ("phonetic", term @ Clause::Term { .. }) if !switch()? => {
                    let word = std::mem::replace(term, Clause::Nothing).into();
                    *term =
                        Clause::And(vec![word], Window { is_phrase: true, ..Window::default() });
                }
                ("slop" | "inorder" | "phonetic", _) => {}
                (_, Clause::Within(_, near)) => self.tune(near, &name, value)?,
                _ => return Err(error!("Invalid attribute {name}")),
            }
        }
        Ok(node)
    }
}

impl Grammar<'_> {
    /// The text fields that are searched if a query names these. Under NOFIELDS, those are all.
    fn searched(&self, named: FieldMask) -> FieldMask {
        if self.schema.options.contains(&"NOFIELDS") { FieldMask::MAX } else { named }
    }

    /// Whether one of these text fields has the option PHONETIC.
    fn has_sounds(&self, fields: FieldMask) -> bool {
        self.schema.any_text(fields, |it| matches!(it.kind, Kind::Text { is_phonetic: true, .. }))
    }
}

pub(super) const NOT_INDEXING_EMPTY: ReplyError = ReplyError::fixed(
    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
);

fn union(parts: Vec<Option<Node>>) -> Option<Node> {
    let mut parts = Vec::from_iter(parts.into_iter().flatten());
    if parts.len() > 1 { Some(Clause::Or(parts).into()) } else { parts.pop() }
}

/// Replaces each word by the union of itself, its synonym groups, its sound and its stem. Words in a
/// phrase or a negation stay as they are, as in RediSearch.
fn expand(node: &mut Node, grammar: &Grammar<'_>, language: Language) {
    let (word, fields) = match &mut node.clause {
        Clause::Term { text, fields, .. } if !text.is_empty() => (&*text, *fields),
        Clause::And(children, Window { is_phrase: false, .. }) | Clause::Or(children) => {
            for child in children {
                expand(child, grammar, language);
            }
            return;
        }
        Clause::Optional(child) if grammar.expands_optional => {
            return expand(child, grammar, language);
        }
        _ => return,
    };

    let adds = |form| grammar.expander == Expander::All || grammar.expander == form;
    let groups = grammar.synonyms.get(word).filter(|_| adds(Expander::Synonyms));
    let groups = groups.into_iter().flatten();
    let mut terms = Vec::from_iter(groups.map(|group| text::marked(text::SYNONYM, group)));
    if adds(Expander::Sound) && grammar.has_sounds(fields) {
        terms.extend(text::sound(word));
    }
    let is_stemmed = grammar.schema.any_text(fields, |field| !field.has(Flag::NoStem));
    if adds(Expander::Stem)
        && is_stemmed
        && let Some(stem) = language.stem(word)
    {
        terms.push(text::marked(text::STEM, &stem));
        // A word that is its own stem is indexed without the mark.
        if stem != *word {
            terms.push(stem);
        }
    }

    if !terms.is_empty() {
        let expansions =
            terms.into_iter().map(|text| Clause::Term { text, fields, is_expansion: true }.into());
        let word = std::mem::replace(&mut node.clause, Clause::Nothing).into();
        node.clause = Clause::Or([word].into_iter().chain(expansions).collect());
    }
}
