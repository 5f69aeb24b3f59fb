//! Typical small collections: profiles, carts, tags, sessions, leaderboards and feeds.
//!
//! Each can be loaded with one command per key or per element. Elements are generated from their
//! index, with uniformly distributed lengths.

use crate::load::scrambled;

/// The data type of a collection.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Strings,
    Hashes,
    /// Hashes in which only the last field has the given length; the others are short.
    Sessions,
    Lists,
    Sets,
    Zsets,
}

/// The type, size and element lengths of a small collection.
#[derive(Clone, Copy)]
pub(crate) struct Collection {
    kind: Kind,
    pub(crate) elements: u64,
    /// Shortest and longest text, in bytes.
    len: (u64, u64),
}

/// Shapes that applications commonly have.
pub(crate) const COMMON: [Collection; 8] = [
    Collection::new(Kind::Hashes, 5, (100, 300)),
    Collection::new(Kind::Hashes, 20, (30, 120)),
    Collection::new(Kind::Sets, 10, (70, 150)),
    Collection::new(Kind::Sessions, 4, (1000, 3000)),
    Collection::new(Kind::Zsets, 20, (65, 100)),
    Collection::new(Kind::Strings, 1, (500, 900)),
    Collection::new(Kind::Zsets, 200, (12, 12)),
    Collection::new(Kind::Lists, 50, (20, 60)),
];

/// Each type of collection at several sizes, with short and with long elements.
pub(crate) fn grid() -> impl Iterator<Item = Collection> {
    [Kind::Hashes, Kind::Lists, Kind::Sets, Kind::Zsets].into_iter().flat_map(|kind| {
        [(10, 30), (70, 150)].into_iter().flat_map(move |len| {
            [3, 10, 25, 40, 100, 200].map(|elements| Collection::new(kind, elements, len))
        })
    })
}

impl Collection {
    pub(crate) const fn new(kind: Kind, elements: u64, len: (u64, u64)) -> Self {
        Self { kind, elements, len }
    }

    /// The name of the kind, and the command that adds elements.
    fn words(&self) -> (&'static str, &'static str) {
        match self.kind {
            Kind::Strings => ("strings", "SET"),
            Kind::Hashes => ("hashes", "HSET"),
            Kind::Sessions => ("sessions", "HSET"),
            Kind::Lists => ("lists", "RPUSH"),
            Kind::Sets => ("sets", "SADD"),
            Kind::Zsets => ("zsets", "ZADD"),
        }
    }

    pub(crate) fn name(&self) -> String {
        format!("{}-{}x{}-{}", self.words().0, self.elements, self.len.0, self.len.1)
    }

    /// Number of keys whose elements total about `bytes`.
    pub(crate) fn keys(&self, bytes: u64) -> u64 {
        let texts = if self.kind == Kind::Sessions { 1 } else { self.elements };
        2 * bytes / (texts * (self.len.0 + self.len.1))
    }

    /// Appends the words that add element `element` of key `key`.
    fn push_element(&self, words: &mut Vec<String>, key: u64, element: u64) {
        let seed = scrambled(key * self.elements + element);
        let is_short = self.kind == Kind::Sessions && element + 1 < self.elements;
        let len = if is_short { 10 } else { self.len.0 + seed % (self.len.1 - self.len.0 + 1) };
        let mut text = format!("t{seed:015x}").repeat(len as usize / 16 + 1);
        text.truncate(len as usize);
        match self.kind {
            Kind::Hashes | Kind::Sessions => words.push(format!("field{element}")),
            Kind::Zsets => words.push((seed % 1_000_000).to_string()),
            _ => {}
        }
        words.push(text);
    }

    fn head(&self, key: u64) -> Vec<String> {
        vec![self.words().1.to_owned(), format!("key:{key}")]
    }

    /// The command that creates the whole collection for `key`.
    pub(crate) fn whole(&self, key: u64) -> Vec<String> {
        let mut words = self.head(key);
        for element in 0..self.elements {
            self.push_element(&mut words, key, element);
        }
        words
    }

    /// The `n`th command when the keys are filled one element at a time.
    pub(crate) fn step(&self, n: u64) -> Vec<String> {
        let mut words = self.head(n / self.elements);
        self.push_element(&mut words, n / self.elements, n % self.elements);
        words
    }
}
