//! FT.SEARCH and FT.EXPLAIN.

use ochre_base::token::{self, Deadline};
use ochre_command::outcome::Result;
use ochre_command::spec::{Categories, CommandSpec};
use ochre_command::{Ctx, Cursor, Reply};

use super::options::{self, QueryOptions};
use super::profile::Profiling;
use super::{SINCE, catalog_read_spec, queried, query_spec, results};
use crate::highlight::{self, Highlighter};
use crate::hits::{CHUNK, Request};
use crate::index::Index;
use crate::merge::by_value;
use crate::parts::{self, Asked};
use crate::query::explain::explain;
use crate::query::run::{Content, Found, Hit, Page, Stored, Warning};
use crate::query::{self, Clause, Query};
use crate::schema::{Kind, Schema, Selector};
use crate::source::Source;
use crate::text::Language;
use crate::value::{Value, significant};
use crate::words::{Words, bare, error, keyword, shown};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    query_spec("ft.search", -3, |ctx| parts::query(ctx, |ctx| search(ctx, 2, None))).also(Categories::READ).docs(
        SINCE,
        "Returns the documents that match a query.",
        "O(N) in the number of matches",
        "index query [NOCONTENT] [VERBATIM] [WITHSCORES] [RETURN count field [field ...]] [SCORER scorer] \
         [SORTBY field [ASC | DESC]] [LIMIT offset num] [WITHOUTCOUNT] [TIMEOUT timeout] \
         [PARAMS count name value [name value ...]] [DIALECT dialect]",
    ),
    catalog_read_spec("ft.explain", -3, |ctx| plan(ctx).map(|plan| ctx.reply.bulk(plan))).docs(
        SINCE,
        "Returns the parsed form of a query.",
        "O(1)",
        "index query [DIALECT dialect]",
    ),
    catalog_read_spec("ft.explaincli", -3, explain_in_lines).docs(
        SINCE,
        "Returns the parsed form of a query, as an array of lines.",
        "O(1)",
        "index query [DIALECT dialect]",
    ),
];

/// Maximum number of fields in RETURN.
const RETURNED_MAX: usize = 1024;

/// The options that only FT.SEARCH has.
#[derive(Default)]
struct Options<'a> {
    /// The fields of RETURN, each with its name in the reply. Empty with NOCONTENT.
    returned: Option<Vec<(&'a [u8], &'a [u8])>>,
    with_scores: bool,
    explains: bool,
    with_payloads: bool,
    with_sort_keys: bool,
    /// The SORTBY field, with `true` for descending order.
    sort: Option<(&'a [u8], bool)>,
    page: Page,
    highlight: highlight::Options<'a>,
}

impl Options<'_> {
    fn has_content(&self) -> bool {
        self.returned.as_ref().is_none_or(|fields| !fields.is_empty())
    }
}

/// The parsed arguments of FT.SEARCH.
struct Arguments<'a> {
    query: Query,
    /// The options that all queries have.
    common: QueryOptions<'a>,
    options: Options<'a>,
}

/// Parses the query in argument `at` with its options.
fn parse<'a>(ctx: &Ctx<'a>, index: &Index, at: usize) -> Result<Arguments<'a>> {
    let mut common = QueryOptions::new(ctx);
    let mut own = Options { page: Page::first(10), ..Options::default() };
    let mut args = Cursor::new(ctx.args, at + 1);
    let mut conditions = Vec::new();
    let mut has_no_content = false;
    let schema = index.schema();
    let field = |name, kind| schema.position(name).filter(|at| schema.fields[*at].kind == kind);

    while let Some(word) = args.take_next() {
        match &*keyword(word) {
            "NOCONTENT" => has_no_content = true,
            "WITHSCORES" => own.with_scores = true,
            "EXPLAINSCORE" => own.explains = true,
            "WITHPAYLOADS" => own.with_payloads = true,
            "WITHSORTKEYS" => own.with_sort_keys = true,
            "RETURN" => own.returned = Some(returned(args.list("RETURN")?)?),
            "SORTBY" => {
                let name = bare(args.word("SORTBY")?);
                let is_descending = !args.take("asc") && args.take("desc");
                own.sort = Some((name, is_descending));
            }
            "LIMIT" => {
                own.page = Page { skipped: args.count("LIMIT")?, count: args.count("LIMIT")? }
            }
            "HIGHLIGHT" => own.highlight.parse_highlight(&mut args)?,
            "SUMMARIZE" => own.highlight.parse_summary(&mut args)?,
            "FILTER" => {
                let name = args.word("FILTER")?;
                let low = args.word("FILTER")?;
                let high = args.word("FILTER")?;
                let low = query::range_bound(low)
                    .ok_or_else(|| error!("Bad lower range: {}", shown(low)))?;
                let high = query::range_bound(high)
                    .ok_or_else(|| error!("Bad upper range: {}", shown(high)))?;
                conditions.push(
                    field(name, Kind::Numeric)
                        .map_or(Clause::Nothing, |at| Clause::Range(at, low, high)),
                );
            }
            "GEOFILTER" => {
                let Ok(&[name, x, y, radius, unit]) = args.take_slice(5) else {
                    return Err(error!("GEOFILTER requires 5 arguments"));
                };
                let circle =
                    field(name, Kind::Geo).map(|at| query::circle(at, [x, y, radius, unit]));
                conditions.push(circle.transpose()?.unwrap_or(Clause::Nothing));
            }
            _ => common.parse(word, &mut args, at + 1)?,
        }
    }

    check_options(&own, &schema, common.settings.results_max)?;
    if conditions.len() > RETURNED_MAX {
        return Err(error!("Too many filters"));
    }

    let mut named =
        Vec::from_iter(own.highlight.named().take(RETURNED_MAX).map(|name| (name, name)));
    named.sort_unstable();
    named.dedup();
    if has_no_content {
        own.returned = Some(Vec::new());
    } else if own.returned.is_none() && !named.is_empty() {
        // Without RETURN, the fields of HIGHLIGHT and SUMMARIZE select what is returned.
        own.returned = Some(named);
    }

    let mut query = common.query(index, ctx.arg(at))?;
    for condition in conditions {
        query.restrict(condition.into());
    }
    Ok(Arguments { query, common, options: own })
}

/// Rejects a page beyond `max` results, and options that conflict with each other or the index.
fn check_options(options: &Options<'_>, schema: &Schema, max: usize) -> Result {
    if options.page.count > max {
        return Err(error!("LIMIT exceeds maximum of {max}"));
    } else if options.page.skipped > max {
        return Err(error!("OFFSET exceeds maximum of {max}"));
    } else if options.explains && !options.with_scores {
        return Err(error!("EXPLAINSCORE must be accompanied with WITHSCORES"));
    } else if options.highlight.is_on()
        && ["NOHL", "NOOFFSETS"].iter().any(|it| schema.options.contains(it))
    {
        return Err(error!(
            "Cannot use highlight/summarize because NOOFSETS was specified at index level"
        ));
    }
    Ok(())
}

fn returned<'a>(words: &'a [&'a [u8]]) -> Result<Vec<(&'a [u8], &'a [u8])>> {
    let mut words = Cursor::new(words, 0);
    let mut all = Vec::new();
    while let Some(name) = words.take_next() {
        let alias = if words.take("as") { words.take_next() } else { Some(name) };
        let alias =
            alias.ok_or_else(|| error!("RETURN path AS name - must be accompanied with NAME"))?;
        if all.len() >= RETURNED_MAX {
            return Err(error!("Too many fields in RETURN"));
        } else if all.iter().all(|(_, known)| *known != alias) {
            all.push((name, alias));
        }
    }
    Ok(all)
}

/// The fields that a reply has for each document.
struct Projection<'a> {
    schema: &'a Schema,
    dialect: u8,
    /// The names in the reply. Each is one of the hit's values, or one of `selectors`.
    computed: Vec<(&'a [u8], usize)>,
    loaded: Vec<&'a [u8]>,
    selectors: Vec<Selector>,
    shows_all: bool,
    highlighter: Option<Highlighter<'a>>,
    /// The language of the texts whose document names none.
    language: Language,
}

impl Projection<'_> {
    fn fields(&self, hit: &Hit, source: &Source) -> Result<Vec<(Vec<u8>, Value)>> {
        let computed =
            self.computed.iter().map(|(name, at)| (name.to_vec(), hit.values[*at].clone()));
        let values = source.values(&hit.key, &self.selectors, self.dialect)?;
        let loaded = self.loaded.iter().map(|name| name.to_vec()).zip(values);
        let mut fields = Vec::from_iter(computed.chain(loaded));
        if self.shows_all {
            let mut rest = source.everything(self.schema, self.dialect);
            rest.retain(|(name, _)| fields.iter().all(|(known, _)| known != name));
            fields.extend(rest);
        }
        fields.retain(|(_, value)| !matches!(value, Value::Missing));
        for (name, value) in &mut fields {
            let has_name =
                |field: &crate::schema::Field| field.name == *name || field.selector.name == *name;
            if let (Some(highlighter), Value::Text(text)) = (&self.highlighter, &*value)
                && self.schema.any_text(crate::schema::FieldMask::MAX, has_name)
            {
                let language = source.language(self.schema).unwrap_or(self.language);
                *value = Value::text(highlighter.apply(name, text, language));
            }
        }
        Ok(fields)
    }
}

/// Runs FT.SEARCH with the query in argument `at`. Fills in the profile, if there is one.
pub(super) fn search(ctx: &mut Ctx<'_>, at: usize, profile: Option<&mut Profiling>) -> Result {
    let index = queried(ctx)?;
    let Arguments { query, mut common, options } = parse(ctx, &index, at)?;
    common.profiled_since_ns = profile.as_ref().map(|it| it.began_ns);

    // The hits have the distances, and then the sort key.
    let values = Vec::from_iter((0..query.yields.len()).map(Stored::Distance));
    let sort_key = options.sort.map(|(_, is_descending)| (values.len(), is_descending));
    // Without a count, the first matches of a query without words are as good as any.
    let counts = common.counts.unwrap_or(true);
    let is_ranked = options.sort.is_none() && (counts || query.has_words());
    let is_scored = options.page.count > 0 && (options.with_scores || is_ranked);

    let mut request = common.request(&index, query, is_scored, values);
    request.wanted.explains = options.explains;
    request.wanted.counts = counts;
    request.wanted.page = options.page;
    let unsortable = choose_order(&mut request, &options)?;

    let parts = match parts::ask(ctx, &mut [&mut request])? {
        Asked::Merge(parts) => Some(parts),
        Asked::Answered => None,
        Asked::Compute => {
            let mut found = match unsortable {
                Some(selector) => find_by_unsortable(ctx, &mut request, selector, sort_key)?,
                None => options::find(ctx, &request, None)?,
            };
            if options.has_content() || options.with_payloads {
                add_content(ctx, &request, &mut found, &projection(&request, &common, &options))?;
            }
            parts::answer(ctx, found)
        }
    };
    let Some(parts) = parts else { return Ok(()) };

    let mut found = request.merge(ctx, parts, sort_key);
    if sort_key.is_some() {
        // A document that has changed since the match may sort differently now.
        found.hits.sort_by(|a, b| by_value(a, b, sort_key));
    }

    let extras =
        [options.with_scores, options.with_payloads, options.with_sort_keys, options.has_content()];
    let elements = 1 + extras.iter().filter(|is_shown| **is_shown).count();
    let total = if counts { found.total } else { found.hits.len() };
    let added_pairs = profile.map_or(0, |it| it.record(found.profiles, found.warning));

    results::begin(&mut ctx.reply, total, found.hits.len(), elements, added_pairs);
    for hit in found.hits {
        if ctx.reply.is_resp3() {
            ctx.reply.map(elements + 1);
        }
        write(&mut ctx.reply, hit, &options);
    }
    results::end(&mut ctx.reply, found.warning);
    Ok(())
}

fn projection<'a>(
    request: &'a Request,
    common: &QueryOptions<'_>,
    options: &'a Options<'a>,
) -> Projection<'a> {
    let schema = &*request.definition.schema;
    let yields = &request.query.yields;
    let sorted_field =
        options.sort.map(|(name, _)| name).filter(|name| schema.position(name).is_some());
    let defaults = yields.iter().map(Vec::as_slice).chain(sorted_field).map(|name| (name, name));
    let returned = options.returned.clone().unwrap_or_else(|| defaults.collect());
    let distance = |name: &[u8]| yields.iter().position(|known| known == name);
    let loaded = returned.iter().filter(|(name, _)| distance(name).is_none());

    Projection {
        schema,
        dialect: common.dialect,
        computed: returned
            .iter()
            .filter_map(|(name, alias)| Some((*alias, distance(name)?)))
            .collect(),
        loaded: loaded.clone().map(|(_, alias)| *alias).collect(),
        selectors: loaded.map(|(name, _)| schema.selector(name)).collect(),
        shows_all: options.returned.is_none(),
        highlighter: Highlighter::new(
            &options.highlight,
            &request.query,
            &request.definition.synonyms,
        ),
        language: common.language.unwrap_or(schema.language),
    }
}

/// Sets the order of a request. Returns the field to sort by, if the index does not store it.
fn choose_order(request: &mut Request, options: &Options<'_>) -> Result<Option<Selector>> {
    let schema = &request.definition.schema;
    let Some((name, is_descending)) = options.sort else {
        request.wanted.order = request.wanted.scorer.map(|_| (Stored::Score, true));
        return Ok(None);
    };

    let stored = match (
        request.query.yields.iter().position(|known| known == name),
        schema.position(name),
    ) {
        (Some(at), _) => Some(Stored::Distance(at)),
        (None, Some(at)) => schema.fields[at].is_stored().then_some(Stored::Field(at)),
        (None, None) => return Err(error!("Property `{}` not loaded nor in schema", shown(name))),
    };
    let Some(stored) = stored else { return Ok(Some(schema.selector(name))) };

    request.wanted.order = Some((stored, is_descending));
    request.wanted.values.push(stored);
    Ok(None)
}

/// Finds a page in the order of a field that the index does not store, so every match is read.
fn find_by_unsortable(
    ctx: &mut Ctx<'_>,
    request: &mut Request,
    selector: Selector,
    sort_key: Option<(usize, bool)>,
) -> Result<Found> {
    let page = request.wanted.page;
    let end = page.end();
    request.wanted.page = Page::first(if end == 0 { 0 } else { usize::MAX });
    request.wanted.takes_any_order = true;
    let mut found = options::find(ctx, request, None)?;

    let selectors = [selector];
    let mut rest = std::mem::take(&mut found.hits).into_iter();
    while rest.len() > 0 {
        token::check()?;
        let chunk = rest.by_ref().take(CHUNK).collect();
        for (mut hit, source) in request.read(&mut ctx.data, chunk, Some(&selectors))? {
            hit.values.push(source.value(&hit.key, &selectors[0], 1));
            found.hits.push(hit);
        }
        if found.hits.len() > end.saturating_mul(2) {
            found.hits.select_nth_unstable_by(end, |a, b| by_value(a, b, sort_key));
            found.hits.truncate(end);
        }
    }

    found.hits.sort_unstable_by(|a, b| by_value(a, b, sort_key));
    found.hits.truncate(end);
    found.hits.drain(..page.skipped.min(found.hits.len()));
    Ok(found)
}

/// Reads the documents of the results.
fn add_content(
    ctx: &mut Ctx<'_>,
    request: &Request,
    found: &mut Found,
    projection: &Projection<'_>,
) -> Result {
    let mut rest = std::mem::take(&mut found.hits).into_iter();
    let Schema { payload_field, language_field, .. } = projection.schema;
    let special = payload_field.iter().chain(language_field);
    let selectors = Vec::from_iter(projection.selectors.iter().chain(special).cloned());
    let selectors = (!projection.shows_all).then_some(&selectors[..]);

    let count = rest.len();
    let mut all = Vec::new();
    let deadline = Deadline::after_ms(request.timeout_ms);
    let mut read_all = || -> Result {
        while rest.len() > 0 {
            let hits = rest.by_ref().take(CHUNK).collect();
            for (hit, source) in request.read(&mut ctx.data, hits, selectors)? {
                let mut payloads =
                    projection.schema.payload_field.iter().flat_map(|it| source.raw(it));
                let payload = payloads.next().and_then(|raw| raw.text()).map(<[u8]>::to_vec);
                let fields = projection.fields(&hit, &source)?;
                token::check()?;
                all.push(Hit { content: Some(Box::new(Content { payload, fields })), ..hit });
            }
            token::check()?;
        }
        Ok(())
    };

    let outcome = read_all();
    if deadline.end() {
        options::allow_timeout(&ctx.data, found.warning)?;
        found.warning = Some(Warning::Timeout);
    } else {
        outcome?;
        // Documents that are gone, or no longer match, do not count.
        found.total = found.total.saturating_sub(count - all.len());
    }
    found.hits = all;
    Ok(())
}

fn write(reply: &mut Reply<'_>, hit: Hit, options: &Options<'_>) {
    let content = hit.content.map(|it| *it).unwrap_or_default();
    results::label(reply, "id");
    reply.bulk(&hit.key);
    if options.with_scores {
        results::label(reply, "score");
        if hit.explanation.is_some() {
            reply.array(2);
        }
        reply.double(hit.score);
        if let Some(explanation) = &hit.explanation {
            explanation.write(reply);
        }
    }

    if options.with_payloads {
        results::label(reply, "payload");
        content.payload.as_ref().map_or(Value::Null, Value::text).write(reply);
    }
    if options.with_sort_keys {
        results::label(reply, "sortkey");
        match options.sort.and(hit.values.last()).unwrap_or(&Value::Missing) {
            Value::Number(x) => reply.bulk(format!("#{}", significant(*x, 17))),
            Value::Text(text) => reply.bulk([b"$", &text[..]].concat()),
            _ => reply.null(),
        }
    }

    let pairs = Vec::from_iter(content.fields.iter().map(|(name, value)| (name, value)));
    results::fields(reply, options.has_content().then_some(&pairs));
}

fn plan(ctx: &Ctx<'_>) -> Result<String> {
    let index = queried(ctx)?;
    Ok(explain(&parse(ctx, &index, 2)?.query, &index.schema()))
}

fn explain_in_lines(ctx: &mut Ctx<'_>) -> Result {
    let plan = plan(ctx)?;
    ctx.reply.array(plan.split('\n').count());
    for line in plan.split('\n') {
        ctx.reply.status(line);
    }
    Ok(())
}
