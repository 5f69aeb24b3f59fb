//! From a query to documents: settles the index, runs the query, and reads the results' keys.
//!
//! No lock is held from the match to the read, so a document may have changed in between. Its
//! fingerprint shows that. The query is then run on an index of that one copy. So a returned document
//! matches the query as it is returned. One that is gone or no longer matches is left out.

use std::sync::Arc;

use ochre_base::token;
use ochre_command::{Data, Key};

use crate::analysis::analyse;
use crate::catalog::Index;
use crate::contents::{Contents, Version};
use crate::query::profile::Profile;
use crate::query::run::{self, Found, Hit, IndexView, Page, Stored, Wanted};
use crate::query::{Query, Timer};
use crate::service::Search;
use crate::source::{Extra, Source};

/// Results whose documents are in memory at a time.
pub(crate) const CHUNK: usize = 1024;

/// A query with its index.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) index: Arc<Index>,
    pub(crate) query: Query,
    pub(crate) wanted: Wanted,
    /// The time limit for finding the matches, in milliseconds; 0 for none.
    pub(crate) timeout_ms: u64,
}

impl Request {
    /// Finds the query's results. They reflect all writes that were acknowledged so far.
    pub(crate) fn find(
        &self,
        search: &Search,
        data: &mut Data<'_>,
        mut profile: Option<&mut Profile>,
    ) -> Found {
        let server = data.env.server;
        if let Some(profile) = &mut profile {
            profile.parsed_ns = server.ticks_ns();
        }
        search.settle(data, Some(&self.index), || token::look().is_ok());
        let contents = self.index.contents.read();
        if let Some(profile) = &mut profile {
            profile.settled_ns = server.ticks_ns();
        }
        let clock = || server.ticks_ns();
        let timer = Timer { clock: &clock, measures: profile.is_some() };
        let index =
            IndexView { schema: &self.index.schema, contents: &contents, now: data.env.expiry_now };
        run::run(index, &self.query, &self.wanted, self.timeout_ms, &timer, profile)
    }

    /// Copies the documents of some results, with one lock for each shard.
    pub(crate) fn read(
        &self,
        data: &mut Data<'_>,
        hits: Vec<Hit>,
        extra: Extra<'_>,
    ) -> Vec<(Hit, Source)> {
        let schema = &*self.index.schema;
        let now = data.env.expiry_now;
        let shards = data.env.shards;
        let mut keys = Vec::from_iter(hits.iter().map(|hit| Key::new(&hit.key)).enumerate());
        keys.sort_unstable_by_key(|(_, key)| shards.of(key.hash));
        let mut sources = Vec::from_iter(hits.iter().map(|_| None));
        for group in keys.chunk_by(|a, b| shards.of(a.1.hash) == shards.of(b.1.hash)) {
            data.with_shard(shards.of(group[0].1.hash), |shard| {
                for (at, key) in group.iter().take_while(|_| token::goes_on(100)) {
                    sources[*at] = Source::copy(shard.db(0), *key, schema, extra, now, now);
                }
            });
        }
        let mut current = Vec::new();
        for (hit, source) in hits.into_iter().zip(sources) {
            // No lock was held since the match, so the key may be gone or changed.
            let Some(source) = source else { continue };
            if source.fingerprint(schema) == hit.fingerprint {
                current.push((hit, source));
            } else if let Some(hit) = self.match_again(hit, &source) {
                current.push((hit, source));
            }
        }
        current
    }

    /// Checks whether a changed document still matches. The hit keeps its old score, which depends
    /// on the other documents.
    fn match_again(&self, mut hit: Hit, source: &Source) -> Option<Hit> {
        let schema = &*self.index.schema;
        let analysis = analyse(schema, &self.index.synonyms(), &hit.key, source).ok()??;
        let mut contents = Contents::new(schema);
        contents.insert(Arc::clone(&hit.key), Version::default(), analysis);
        let values = self.wanted.values.clone();
        let limits = self.wanted.limits;
        let wanted = Wanted {
            scorer: None,
            explains: false,
            payload: Vec::new(),
            limits,
            values,
            order: None,
            page: Page::first(1),
        };
        let index = IndexView { schema, contents: &contents, now: 0 };
        let no_timer = Timer { clock: &|| 0, measures: false };
        let new = run::run(index, &self.query, &wanted, 0, &no_timer, None).hits.pop()?;
        for ((old, new), stored) in hit.values.iter_mut().zip(new.values).zip(&wanted.values) {
            if matches!(stored, Stored::Field(_) | Stored::Distance(_)) {
                *old = new;
            }
        }
        Some(hit)
    }
}
