//! From a query to documents: settles the index, runs the query, and reads the results' keys.
//!
//! No lock is held from the match to the read, so a document may have changed in between. The index's
//! queue rules that out for most keys, and their fingerprints for most others. For the rest, the query is
//! run on an index of that one copy. So a returned document matches the query as it is returned. One
//! that is gone or no longer matches is left out.

use std::ops::ControlFlow::Continue;
use std::sync::Arc;

use ochre_base::clock::{Ticks, UnixTime};
use ochre_base::token::{self, Deadline};
use ochre_command::{Ctx, Data, Key, Result};
use ochre_keyspace::cold::Reader;
use ochre_keyspace::shard::Shard;

use crate::contents::{Contents, Version};
use crate::hidden::Hidden;
use crate::index::{Definition, Index};
use crate::query::profile::Profile;
use crate::query::run::{self, Found, Hit, IndexView, Page, Sink, Stored, Wanted, Warning};
use crate::query::statistics::Statistics;
use crate::query::{Query, Timer};
use crate::queue::Place;
use crate::schema::Selector;
use crate::service::{Search, await_detached};
use crate::source::{Fields, Source, Unread};

/// Results whose documents are in memory at a time.
pub(crate) const CHUNK: usize = 1024;

/// A query with its index.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) index: Arc<Index>,
    /// The definition under which the query was parsed. A cursor may outlive it.
    pub(crate) definition: Definition,
    pub(crate) query: Query,
    pub(crate) wanted: Wanted,
    /// The time limit for finding the matches, in milliseconds; 0 for none.
    pub(crate) timeout_ms: u64,
    /// The time limit for indexing earlier writes. Only a query's own TIMEOUT sets one.
    pub(crate) refresh_timeout_ms: u64,
    /// For FT.PROFILE: the monotonic time at which the command began.
    pub(crate) profiled_since_ns: Option<Ticks>,
}

/// The copy of a result's key.
enum Copy {
    Gone,
    /// The key is as the query has seen it.
    Unchanged(Source),
    /// The key may have changed. The copy has all indexed fields.
    Doubtful(Source),
}

impl Request {
    /// Finds the query's results. They reflect all writes that were acknowledged so far. `args` are
    /// the command's arguments after the index. Without a `sink`, the results are returned as hits.
    pub(crate) fn find(
        &self,
        search: &Search,
        data: &mut Data<'_>,
        args: &[&[u8]],
        sink: Option<Sink<'_>>,
    ) -> Found {
        let server = data.env.server;
        let elapsed_ns = || self.profiled_since_ns.map(|since_ns| server.ticks_ns() - since_ns);
        let parsed_ns = elapsed_ns().unwrap_or(0);

        let deadline =
            (self.refresh_timeout_ms > 0).then(|| Deadline::after_ms(self.refresh_timeout_ms));
        let as_of = search.refresh(data, &self.index, args);
        let is_late = deadline.is_some_and(Deadline::end);
        let contents = self.index.read();
        let mut profile = elapsed_ns().map(|now_ns| Profile {
            parsed_ns,
            refreshed_ns: now_ns,
            ended_ns: now_ns,
            root: None,
        });
        if is_late {
            return Found {
                warning: Some(Warning::Timeout),
                profiles: Vec::from_iter(profile),
                ..Found::default()
            };
        }

        let clock = || server.ticks_ns().as_nanos();
        let timer = Timer { clock: &clock, measures: profile.is_some() };
        let hidden = Hidden::of(&contents, data.part());
        let index = IndexView {
            now: data.env.expiry_now,
            as_of: Some(as_of),
            is_in_cluster: server.is_in_cluster(),
            ..self.view(&contents, &hidden)
        };

        let mut hits = Vec::new();
        let mut collect = |result: run::Matched<'_>| {
            hits.push(result.hit());
            Continue(())
        };
        let sink = match sink {
            Some(sink) => sink as Sink<'_>,
            None => &mut collect,
        };

        let found = run::run(
            index,
            &self.query,
            &self.wanted,
            self.timeout_ms,
            &timer,
            profile.as_mut(),
            sink,
        );
        let profile = profile.map(|it| Profile { ended_ns: elapsed_ns().unwrap_or(0), ..it });
        Found { hits, profiles: Vec::from_iter(profile), ..found }
    }

    /// Counts the query's terms in this node's part.
    pub(crate) fn count_terms(&self, ctx: &mut Ctx<'_>) -> Result<Statistics> {
        crate::commands::service(ctx)?.refresh(&mut ctx.data, &self.index, &ctx.args[2..]);
        let contents = self.index.read();
        let hidden = Hidden::of(&contents, ctx.data.part());

        // Incomplete counts would spoil the scores of all parts, so this limit always gives an error.
        let _deadline = Deadline::after_ms(self.timeout_ms);
        Ok(Statistics::count(self.view(&contents, &hidden), &self.query, self.wanted.limits))
    }

    /// A view in which no document has expired.
    fn view<'a>(&'a self, contents: &'a Contents, hidden: &'a Hidden) -> IndexView<'a> {
        IndexView {
            schema: &self.definition.schema,
            contents,
            hidden,
            now: UnixTime::ZERO,
            as_of: None,
            is_in_cluster: false,
        }
    }

    /// Copies the documents of some results, with one lock for each shard. A copy of a hash has the
    /// fields of `selectors`, or all fields for `None`.
    pub(crate) fn read(
        &self,
        data: &mut Data<'_>,
        hits: Vec<Hit>,
        selectors: Option<&[Selector]>,
    ) -> Result<Vec<(Hit, Source)>> {
        let schema = &*self.definition.schema;
        let wanted = selectors.map_or(Fields::all(schema), |it| Fields::only(schema, it.iter()));
        let checked = selectors.map_or(Fields::all(schema), |it| Fields::indexed(schema, it));
        let now = data.env.expiry_now;
        let copy = |shard: &Shard, key: Key<'_>, as_of: Option<Place>, reader: &mut Reader| {
            let mut copy = |fields| Source::copy(shard.db(0), key, fields, [now; 2], reader);
            let is_unwritten =
                as_of.is_some_and(|it| self.index.queue.is_unwritten_since(it, key.name));
            Ok(match if is_unwritten { copy(&wanted)? } else { None } {
                // A field expires without a write.
                Some(source) if !source.has_field_ttls => Copy::Unchanged(source),
                _ => copy(&checked)?.map_or(Copy::Gone, Copy::Doubtful),
            })
        };

        let shards = data.env.shards;
        let mut keys = Vec::from_iter(hits.iter().map(|hit| Key::new(&hit.key)).enumerate());
        keys.sort_unstable_by_key(|(_, key)| shards.of(key.hash));
        let mut copies = Vec::from_iter(hits.iter().map(|_| Copy::Gone));
        let mut reader = Reader::default();
        while !keys.is_empty() {
            let mut later = Vec::new();
            for group in keys.chunk_by(|a, b| shards.of(a.1.hash) == shards.of(b.1.hash)) {
                data.with_shard(shards.of(group[0].1.hash), |shard| {
                    for &(at, key) in group.iter().take_while(|_| token::should_continue(100)) {
                        let is_here = !shard.misses(key.hash);
                        match is_here.then(|| copy(shard, key, hits[at].as_of, &mut reader)) {
                            Some(Ok(copy)) => copies[at] = copy,
                            Some(Err(Unread::Failed(error))) => return Err(error),
                            Some(Err(Unread::Cold)) | None => later.push((at, key)),
                        }
                    }
                    Ok(())
                })?;
            }

            if reader.is_due() {
                self.index.stall(|| reader.read(shards))?;
            } else if !later.is_empty() && !await_detached(&self.index) {
                break;
            }
            keys = later;
        }

        let current = hits.into_iter().zip(copies).filter_map(|(hit, copy)| match copy {
            Copy::Gone => None,
            Copy::Unchanged(source) => Some((hit, source)),
            Copy::Doubtful(source) if self.definition.fingerprint(&source) == hit.fingerprint => {
                Some((hit, source))
            }
            Copy::Doubtful(source) => Some((self.match_again(hit, &source)?, source)),
        });
        Ok(current.collect())
    }

    /// Checks whether a changed document still matches. The hit keeps its old score, which depends
    /// on the other documents.
    fn match_again(&self, mut hit: Hit, source: &Source) -> Option<Hit> {
        let schema = &*self.definition.schema;
        let analysis = self.definition.analyse(&hit.key, source).ok()??;
        let mut contents = Contents::new(schema);
        contents.put(Arc::clone(&hit.key), Version::default(), analysis);

        let wanted = Wanted {
            scorer: None,
            compat: self.wanted.compat,
            explains: false,
            payload: Vec::new(),
            limits: self.wanted.limits,
            values: self.wanted.values.clone(),
            order: None,
            page: Page::first(1),
            counts: false,
            takes_any_order: true,
            statistics: None,
        };
        let hidden = Hidden::default();
        let index = self.view(&contents, &hidden);
        let no_timer = Timer { clock: &|| 0, measures: false };

        let mut matches = false;
        run::run(index, &self.query, &wanted, 0, &no_timer, None, &mut |result| {
            matches = true;
            for (old, stored) in hit.values.iter_mut().zip(&wanted.values) {
                if matches!(stored, Stored::Field(_) | Stored::Distance(_)) {
                    *old = result.value(*stored);
                }
            }
            Continue(())
        });
        matches.then_some(hit)
    }
}
