//! The options that FT.SEARCH, FT.AGGREGATE and the other queries share.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::Ticks;
use ochre_base::compat::Compat;
use ochre_base::module_settings::ModuleSettings;
use ochre_base::token;
use ochre_command::Data;
use ochre_command::outcome::{ReplyError, Result};
use ochre_command::parts::Role;
use ochre_command::{Ctx, Cursor};

use super::service;
use crate::hits::Request;
use crate::index::{Definition, Index};
use crate::query::run::{Found, Limits, Page, Sink, Stored, Wanted, Warning};
use crate::query::score::Scorer;
use crate::query::{self, Clause, Expander, Grammar, Query, Window};
use crate::schema::FieldMask;
use crate::service::Search;
use crate::text::Language;
use crate::words::{Words, error, keyword, shown};

/// Maximum number of parameters of a query.
const PARAMETERS_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct QueryOptions<'a> {
    pub(crate) settings: ModuleSettings,
    compat: Compat,
    pub(crate) dialect: u8,
    parameters: &'a [[&'a [u8]; 2]],
    pub(crate) language: Option<Language>,
    pub(crate) is_verbatim: bool,
    expander: Expander,
    keeps_stop_words: bool,
    fields: Option<&'a [&'a [u8]]>,
    keys: Option<&'a [&'a [u8]]>,
    window: Window,
    pub(crate) scorer: Scorer,
    payload: &'a [u8],
    timeout_ms: Option<u64>,
    /// WITHCOUNT gives true, and WITHOUTCOUNT false.
    pub(crate) counts: Option<bool>,
    /// See [`Request::profiled_since_ns`].
    pub(crate) profiled_since_ns: Option<Ticks>,
    /// The whole command, in a cluster.
    pub(crate) cluster_command: Option<&'a [&'a [u8]]>,
    is_part: bool,
}

impl<'a> QueryOptions<'a> {
    /// The defaults of this server.
    pub(crate) fn new(ctx: &Ctx<'a>) -> Self {
        let settings = ctx.data.env.limits.modules;
        Self {
            settings,
            compat: ctx.data.env.compat,
            dialect: settings.dialect,
            parameters: &[],
            language: None,
            is_verbatim: false,
            expander: Expander::All,
            keeps_stop_words: false,
            fields: None,
            keys: None,
            window: Window::default(),
            scorer: Scorer::configured(&settings).unwrap_or(match ctx.data.env.compat {
                Compat::Redis8 => Scorer::Bm25Std,
                _ => Scorer::TfIdf,
            }),
            payload: &[],
            timeout_ms: None,
            counts: None,
            profiled_since_ns: None,
            cluster_command: ctx.data.env.server.is_in_cluster().then_some(ctx.args),
            is_part: matches!(ctx.data.work.role, Role::Part(_)),
        }
    }

    /// Takes the option `word`, or fails. The options begin at argument `first`.
    pub(crate) fn parse(&mut self, word: &[u8], args: &mut Cursor<'a>, first: usize) -> Result {
        match &*keyword(word) {
            "DIALECT" => {
                let dialect =
                    args.count("DIALECT").ok().filter(|dialect| (1..=4).contains(dialect));
                let bad = || error!("DIALECT requires a non negative integer >=1 and <= 4");
                self.dialect = dialect.ok_or_else(bad)? as u8;
            }
            "PARAMS" => self.parameters = parameters(args.list("PARAMS")?)?,
            "LANGUAGE" => {
                self.language = Some(
                    Language::named(args.word("LANGUAGE")?)
                        .ok_or_else(|| error!("No such language"))?,
                );
            }
            "SCORER" => {
                let name = args.word("SCORER")?;
                self.scorer =
                    Scorer::named(name).ok_or_else(|| error!("No such scorer {}", shown(name)))?;
            }
            "BM25STD_TANH_FACTOR" => match args.count("BM25STD_TANH_FACTOR") {
                Ok(factor @ 1..=10_000) => self.settings.tanh_factor = factor as u16,
                _ => {
                    return Err(error!(
                        "BM25STD_TANH_FACTOR must be between 1 and 10000 inclusive"
                    ));
                }
            },
            "SLOP" if args.take("-1") => self.window.slop = None,
            "SLOP" => self.window.slop = Some(args.count("SLOP")?.min(u32::MAX as usize) as u32),
            "INORDER" => self.window.in_order = true,
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.keeps_stop_words = true,
            "INFIELDS" => self.fields = Some(args.list("INFIELDS")?),
            "INKEYS" => self.keys = Some(args.list("INKEYS")?),
            "TIMEOUT" => self.timeout_ms = Some(args.count("TIMEOUT")? as u64),
            "PAYLOAD" => self.payload = args.word("PAYLOAD")?,
            "WITHCOUNT" => self.counts = Some(true),
            "WITHOUTCOUNT" => self.counts = Some(false),
            "EXPANDER" => {
                self.expander = Expander::named(&keyword(args.word("EXPANDER")?))
                    .ok_or_else(|| error!("EXPANDER takes DEFAULT, SYNONYM, PHONETIC or SBSTEM"))?;
            }
            _ => {
                let at = args.position() - first;
                return Err(error!(
                    "Unknown argument `{}` at position {at} for <main>",
                    shown(word)
                ));
            }
        }
        Ok(())
    }

    /// Parses a query under these options.
    pub(crate) fn query(&self, index: &Index, text: &[u8]) -> Result<Query> {
        let Definition { schema, synonyms, .. } = &index.definition();
        let bit = |name: &&[u8]| schema.position(name).map_or(0, |at| schema.fields[at].bit());
        let named = self.fields.filter(|names| !names.is_empty());
        let grammar = Grammar {
            schema,
            synonyms,
            dialect: self.dialect,
            parameters: self.parameters,
            language: (!self.is_verbatim).then(|| self.language.unwrap_or(schema.language)),
            expander: self.expander,
            keeps_stop_words: self.keeps_stop_words,
            fields: named
                .map_or(FieldMask::MAX, |names| names.iter().fold(0, |all, name| all | bit(name))),
            window: self.window,
            expands_optional: self.compat == Compat::Redis8,
        };
        let mut query = query::parse(text, grammar)?;
        if let Some(keys) = self.keys {
            query.restrict(Clause::Keys(keys.iter().map(|key| key.to_vec()).collect()).into());
        }
        Ok(query)
    }

    /// A request for all results of a query, in no particular order.
    pub(crate) fn request(
        &self,
        index: &Arc<Index>,
        query: Query,
        is_scored: bool,
        values: Vec<Stored>,
    ) -> Request {
        let ModuleSettings { prefix_min, expansions_max, query_timeout_ms, .. } = self.settings;
        if !self.is_part {
            index.statistics.lock().queries[usize::from(self.dialect) - 1] += 1;
        }

        let wanted = Wanted {
            scorer: is_scored.then_some(self.scorer.with_tanh_factor(self.settings.tanh_factor)),
            compat: self.compat,
            explains: false,
            payload: self.payload.to_vec(),
            limits: Limits { prefix_min, expansions_max },
            values,
            order: None,
            page: Page::first(usize::MAX),
            counts: true,
            takes_any_order: false,
            statistics: None,
        };
        Request {
            index: Arc::clone(index),
            definition: index.definition(),
            query,
            wanted,
            timeout_ms: self.timeout_ms.unwrap_or(query_timeout_ms),
            refresh_timeout_ms: self.timeout_ms.unwrap_or(0),
            profiled_since_ns: self.profiled_since_ns,
        }
    }
}

/// Runs a request on this node. With a sink, that gets the results instead of the hits. Fails on a timeout
/// if the server is configured to.
pub(crate) fn find(ctx: &mut Ctx<'_>, request: &Request, sink: Option<Sink<'_>>) -> Result<Found> {
    let found = request.find(service(ctx)?, &mut ctx.data, &ctx.args[2..], sink);
    token::check()?;
    if found.warning == Some(Warning::Timeout) {
        allow_timeout(&ctx.data, None)?;
    }
    Ok(found)
}

/// Counts a query that its time limit cuts short, unless the `earlier` warning shows that it is
/// counted. Fails if the server is configured to answer with an error instead of partial results.
pub(crate) fn allow_timeout(data: &Data<'_>, earlier: Option<Warning>) -> Result {
    if let Some(search) = data.service::<Search>()
        && earlier != Some(Warning::Timeout)
    {
        search.timeouts.fetch_add(1, Ordering::Relaxed);
    }
    if data.env.limits.modules.fails_on_timeout {
        Err(ReplyError::fixed(Warning::Timeout.text()))
    } else {
        Ok(())
    }
}

fn parameters<'a>(words: &'a [&'a [u8]]) -> Result<&'a [[&'a [u8]; 2]]> {
    let (pairs @ [_, ..], []) = words.as_chunks::<2>() else {
        return Err(error!("Parameters must be specified in PARAM VALUE pairs"));
    };
    if pairs.len() > PARAMETERS_MAX {
        return Err(error!("Too many parameters"));
    }
    for (at, [name, _]) in pairs.iter().enumerate() {
        if pairs[..at].iter().any(|[earlier, _]| earlier == name) {
            return Err(error!("Duplicate parameter `{}`", shown(name)));
        }
    }
    Ok(pairs)
}
