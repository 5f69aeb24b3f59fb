//! Parses the steps of FT.AGGREGATE and FT.HYBRID into a pipeline.
//!
//! A name gets a column where it is first used. Until the first GROUPBY, a field of the schema is
//! loaded by being named: from the index if it is sortable, and else from the document.

use std::sync::Arc;

use ochre_command::Cursor;
use ochre_command::outcome::Result;

use super::expression::Expression;
use super::reduce::Reducer;
use super::{Arrange, Flow, Group, Input, Pipeline, Step};
use crate::commands::options::QueryOptions;
use crate::index::Index;
use crate::query::Query;
use crate::query::run::Stored;
use crate::schema::{Flag, KEY, Kind, Schema, Selector};
use crate::words::{Words, bare, error, keyword, shown};

/// Maximum number of steps, and of columns, in a pipeline.
const STEPS_MAX: usize = 256;
const COLUMNS_MAX: usize = 1024;
/// The name of the score, with ADDSCORES.
const SCORE: &[u8] = b"__score";

/// The options of WITHCURSOR.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Paging {
    /// Rows in one reply.
    pub(crate) count: usize,
    pub(crate) idle_max_ms: i64,
}

/// A pipeline step as the client wrote it. Its property names are resolved once the names that the
/// query defines are known.
enum Written<'a> {
    Load(&'a [&'a [u8]]),
    Apply(&'a [u8], &'a [u8]),
    Filter(&'a [u8]),
    Sort(&'a [&'a [u8]], Option<usize>),
    Limit(usize, usize),
    Group(&'a [&'a [u8]], Vec<Reduction<'a>>),
}

/// A reducer's name, arguments and alias.
type Reduction<'a> = (&'a [u8], &'a [&'a [u8]], Option<&'a [u8]>);

/// The arguments after a query, except the options that all queries have.
#[derive(Default)]
pub(crate) struct Steps<'a> {
    written: Vec<Written<'a>>,
    pub(crate) paging: Option<Paging>,
    loads_all: bool,
    adds_scores: bool,
}

/// A value that the query computes, by the name under which steps see it.
pub(crate) type Computed<'a> = (&'a [u8], Stored);

impl<'a> Steps<'a> {
    /// Parses all remaining arguments.
    pub(crate) fn parse(mut args: Cursor<'a>, options: &mut QueryOptions<'a>) -> Result<Self> {
        let mut steps = Self::default();
        let first = args.position();
        while let Some(word) = args.take_next() {
            match &*keyword(word) {
                "LOAD" if args.take("*") => steps.loads_all = true,
                "ADDSCORES" => steps.adds_scores = true,
                "WITHCURSOR" => {
                    steps.paging =
                        Some(cursor_options(&mut args, options.settings.cursor_idle_max_ms)?);
                }
                // The results of FT.HYBRID are in the order of their scores anyway.
                "NOSORT" => {}
                name => match step(name, &mut args)? {
                    Some(_) if steps.written.len() >= STEPS_MAX => {
                        return Err(error!("Too many steps"));
                    }
                    Some(Written::Limit(_, count)) if count > options.settings.rows_max => {
                        return Err(error!(
                            "LIMIT exceeds maximum of {}",
                            options.settings.rows_max
                        ));
                    }
                    Some(step) => steps.written.push(step),
                    None => options.parse(word, &mut args, first)?,
                },
            }
        }
        Ok(steps)
    }

    /// Adds the defaults of FT.HYBRID: ten rows, and without LOAD the key and the score.
    pub(crate) fn default_for_hybrid(&mut self, shows_score: bool) -> Result {
        let has = |test: fn(&Written<'_>) -> bool| self.written.iter().any(test);
        if has(|step| matches!(step, Written::Limit(1.., 0))) {
            return Err(error!("The `offset` of the LIMIT must be 0 when `num` is 0"));
        }
        let is_limited = has(|step| matches!(step, Written::Limit(..) | Written::Sort(_, Some(_))));
        if !self.loads_all && !has(|step| matches!(step, Written::Load(_))) {
            self.written.insert(0, Written::Load(&[KEY]));
            self.adds_scores = shows_score;
        }
        if !is_limited {
            self.written.push(Written::Limit(0, 10));
        }
        Ok(())
    }

    /// Builds the pipeline. Every row shows the values of `computed`.
    pub(crate) fn build(
        mut self,
        index: &Arc<Index>,
        query: Query,
        computed: &[Computed<'_>],
        options: &QueryOptions<'_>,
    ) -> Result<Pipeline> {
        let loads_all = self.loads_all;
        let schema = &index.schema();
        // The nodes of a cluster must build the same pipeline, however far their scans are.
        let complete_fields =
            if options.cluster_command.is_some() { 0 } else { index.complete_fields() };
        let mut builder =
            Builder { schema, complete_fields, loads_all, columns: Columns::default() };
        for (name, stored) in computed {
            builder.load(name, name, Some(*stored))?;
        }
        if self.adds_scores {
            builder.column(SCORE, "")?;
        }

        // Loads come first, wherever they were written.
        let grouped = self.written.iter().position(|step| matches!(step, Written::Group(..)));
        let end = grouped.unwrap_or(self.written.len());
        self.written[..end].sort_by_key(|step| !matches!(step, Written::Load(_)));
        for step in self.written {
            builder.add(step)?;
        }

        let Columns { names, inputs, stored, loaded, steps, .. } = builder.columns;
        let request = options.request(index, query, stored.contains(&Stored::Score), stored);
        let dialect = options.dialect;

        // An alias may change while a cursor is open.
        let mut command =
            Vec::from_iter(options.cluster_command.into_iter().flatten().map(|it| it.to_vec()));
        if let Some(name) = command.get_mut(1) {
            name.clone_from(&index.name);
        }

        Ok(Pipeline {
            command,
            is_part: false,
            profiles: Vec::new(),
            request,
            dialect,
            inputs,
            loaded,
            loads_all,
            flow: Flow { steps, ..Flow::default() },
            names,
            hits: None,
            rows_left: options.settings.rows_max,
            total: 0,
            warning: None,
        })
    }
}

fn cursor_options(args: &mut Cursor<'_>, idle_max_ms: i64) -> Result<Paging> {
    let mut paging = Paging { count: 1000, idle_max_ms };
    loop {
        if args.take("count") {
            paging.count = args.count("COUNT")?.max(1);
        } else if args.take("maxidle") {
            paging.idle_max_ms = (args.count("MAXIDLE")? as i64).clamp(1, idle_max_ms);
        } else {
            return Ok(paging);
        }
    }
}

fn step<'a>(name: &str, args: &mut Cursor<'a>) -> Result<Option<Written<'a>>> {
    let alias = |args: &mut Cursor<'a>| args.take("as").then(|| args.word("AS")).transpose();
    Ok(Some(match name {
        "LOAD" => Written::Load(args.list("LOAD")?),
        "APPLY" => {
            let text = args.word("APPLY")?;
            Written::Apply(text, alias(args)?.unwrap_or(text))
        }
        "FILTER" => Written::Filter(args.word("FILTER")?),
        "SORTBY" => Written::Sort(
            args.list("SORTBY")?,
            args.take("max").then(|| args.count("MAX")).transpose()?,
        ),
        "LIMIT" => Written::Limit(args.count("LIMIT")?, args.count("LIMIT")?),
        "GROUPBY" => {
            let keys = args.list("GROUPBY")?;
            let mut reductions = Vec::new();
            while args.take("reduce") {
                reductions.push((args.word("REDUCE")?, args.list("REDUCE")?, alias(args)?));
            }
            Written::Group(keys, reductions)
        }
        _ => return Ok(None),
    }))
}

#[derive(Default)]
struct Columns {
    /// The columns after the steps so far.
    names: Vec<Vec<u8>>,
    inputs: Vec<(usize, Input)>,
    stored: Vec<Stored>,
    loaded: Vec<Selector>,
    steps: Vec<Step>,
    is_grouped: bool,
}

impl Columns {
    /// The column of a name, which is added if it is new.
    fn declare(&mut self, name: &[u8]) -> Result<usize> {
        if let Some(known) = self.names.iter().position(|known| known == name) {
            return Ok(known);
        } else if self.names.len() >= COLUMNS_MAX {
            return Err(error!("Too many properties"));
        }
        self.names.push(name.to_vec());
        Ok(self.names.len() - 1)
    }
}

struct Builder<'a> {
    schema: &'a Schema,
    /// See [`Index::complete_fields`].
    complete_fields: usize,
    loads_all: bool,
    columns: Columns,
}

impl Builder<'_> {
    /// The column of a name that a step reads. `lacks` ends the error text.
    fn column(&mut self, name: &[u8], lacks: &str) -> Result<usize> {
        if let Some(known) = self.columns.names.iter().position(|known| known == name) {
            return Ok(known);
        }
        let field = self.schema.position(name);
        let stored = match field {
            None => (name == SCORE).then_some(Stored::Score),
            Some(at) => {
                (self.schema.fields[at].is_stored() && !self.loads_all).then_some(Stored::Field(at))
            }
        };
        let is_loadable = stored.is_some() || field.is_some() || name == KEY || self.loads_all;
        // After GROUPBY, a row has no document to load from.
        if self.columns.is_grouped || !is_loadable {
            return Err(match lacks {
                "" => error!("No such property `{}`", shown(name)),
                _ => error!("Property `{}` not loaded nor in {lacks}", shown(name)),
            });
        }
        self.load(name, name, stored)
    }

    fn load(&mut self, name: &[u8], alias: &[u8], stored: Option<Stored>) -> Result<usize> {
        let columns = &mut self.columns;
        let count = columns.names.len();
        let column = columns.declare(alias)?;
        let is_new = column == count;
        if is_new {
            let input = if let Some(stored) = stored {
                columns.stored.push(stored);
                Input::Stored(columns.stored.len() - 1)
            } else if name == KEY {
                Input::Key
            } else {
                columns.loaded.push(self.schema.selector(name));
                Input::Loaded(columns.loaded.len() - 1)
            };
            columns.inputs.push((column, input));
        }
        Ok(column)
    }

    fn add(&mut self, written: Written<'_>) -> Result {
        let step = match written {
            Written::Load(_) if self.columns.is_grouped => {
                return Err(error!("LOAD cannot be applied after projectors or reducers"));
            }
            Written::Load(names) => {
                let mut names = Cursor::new(names, 0);
                while let Some(name) = names.take_next().map(bare) {
                    let alias = if names.take("as") { names.word("AS")? } else { name };
                    // The index serves only values that it has not normalized.
                    let is_exact = |at: &usize| {
                        let field = &self.schema.fields[*at];
                        let is_plain = field.has(Flag::Unf) && field.kind != Kind::Geo;
                        is_plain && !self.schema.is_json && *at < self.complete_fields
                    };
                    let stored = match self.schema.position(name) {
                        None => (name == SCORE).then_some(Stored::Score),
                        field => field.filter(is_exact).map(Stored::Field),
                    };
                    self.load(name, alias, stored)?;
                }
                return Ok(());
            }
            Written::Apply(text, alias) => {
                Step::Apply(self.expression(text)?, self.columns.declare(alias)?)
            }
            Written::Filter(text) => Step::Filter(self.expression(text)?),
            Written::Sort(words, max) => return self.sort(words, max),
            Written::Limit(skipped, count) => {
                let (at, mut page) = self.take_arrangement();
                page.skipped = skipped;
                page.count = Some(count);
                self.columns.steps.insert(at, Step::Arrange(page));
                return Ok(());
            }
            Written::Group(keys, reductions) => self.group(keys, &reductions)?,
        };
        self.columns.steps.push(step);
        Ok(())
    }

    fn expression(&mut self, text: &[u8]) -> Result<Expression> {
        Expression::parse(text, &mut |name| self.column(name, "pipeline"))
    }

    /// Removes and returns the SORTBY or LIMIT step after the last GROUPBY, with its position.
    /// Creates one if there is none. SORTBY and LIMIT share one step, as in RediSearch.
    fn take_arrangement(&mut self) -> (usize, Arrange) {
        let steps = &mut self.columns.steps;
        let last = steps.iter().rposition(|step| matches!(step, Step::Arrange(_) | Step::Group(_)));
        match last.map(|at| (at, &mut steps[at])) {
            Some((at, Step::Arrange(known))) => {
                let known = std::mem::take(known);
                steps.remove(at);
                (at, known)
            }
            _ => (steps.len(), Arrange::default()),
        }
    }

    fn sort(&mut self, words: &[&[u8]], max: Option<usize>) -> Result {
        let (_, mut sort) = self.take_arrangement();
        if !sort.keys.is_empty() {
            return Err(error!(
                "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step"
            ));
        }
        for word in words {
            match (word.strip_prefix(b"@"), &*keyword(word), sort.keys.last_mut()) {
                (Some(name), ..) => sort.keys.push((self.column(name, "schema")?, false)),
                (None, order @ ("ASC" | "DESC"), Some(key)) => key.1 = order == "DESC",
                _ => return Err(error!("MISSING ASC or DESC after sort field ({})", shown(word))),
            }
        }
        sort.count = max.filter(|max| *max > 0).or(sort.count);
        self.columns.steps.push(Step::Arrange(sort));
        Ok(())
    }

    fn group(&mut self, names: &[&[u8]], reductions: &[Reduction<'_>]) -> Result<Step> {
        let mut group =
            Group { keys: Vec::new(), reducers: Vec::new(), groups: Default::default() };
        let mut outputs = Vec::new();
        for name in names {
            let Some(name) = name.strip_prefix(b"@") else {
                let name = shown(name);
                return Err(error!(
                    "Bad arguments for GROUPBY: Unknown property `{name}`. Did you mean `@{name}`?"
                ));
            };
            group.keys.push(self.column(name, "")?);
            outputs.push(name.to_vec());
        }

        let known = self.columns.names.clone();
        for (name, words, alias) in reductions {
            group.reducers.push(Reducer::parse(name, words, &known, &mut |name| {
                self.column(bare(name), "pipeline")
            })?);
            let generated = || {
                let words = Vec::from_iter(words.iter().map(|word| bare(word))).join(&b',');
                [b"__generated_alias", *name, &words].concat().to_ascii_lowercase()
            };
            outputs.push(alias.map_or_else(generated, <[u8]>::to_vec));
        }

        self.columns.names = Vec::new();
        self.columns.is_grouped = true;
        for (at, name) in outputs.iter().enumerate() {
            if self.columns.declare(name)? != at {
                return Err(error!("Property `{}` specified more than once", shown(name)));
            }
        }
        Ok(Step::Group(group))
    }
}
