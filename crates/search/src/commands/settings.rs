//! FT.CONFIG: the settings of queries. They belong to one server, and are neither logged nor saved.

use ochre_base::num::parse_u64;
use ochre_command::Ctx;
use ochre_command::args::is;
use ochre_command::outcome::{Result, wrong_arity};
use ochre_command::spec::{CommandSpec, Flags, Group};

use super::{SINCE, service};
use crate::words::{error, keyword};

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[CommandSpec::new(
    "ft.config",
    -3,
    Flags::ADMIN.union(Flags::NOSCRIPT),
    Group::Module,
    config,
)
.docs(
    SINCE,
    "Shows or changes the settings of queries.",
    "O(1)",
    "<GET | SET | HELP> option [value]",
)];

#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) timeout_ms: u64,
    /// 1 makes a timeout an error. 0 returns the results so far.
    pub(crate) fails_on_timeout: u64,
    pub(crate) dialect: u64,
    pub(crate) prefix_min: u64,
    pub(crate) expansions_max: u64,
    pub(crate) results_max: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            timeout_ms: 500,
            fails_on_timeout: 0,
            dialect: 1,
            prefix_min: 2,
            expansions_max: 200,
            results_max: 1_000_000,
        }
    }
}

struct Setting {
    name: &'static str,
    help: &'static str,
    range: std::ops::RangeInclusive<u64>,
    /// The names of its values, if it has any.
    words: &'static [&'static str],
    value: fn(&mut Settings) -> &mut u64,
}

const ANY: std::ops::RangeInclusive<u64> = 0..=u32::MAX as u64;
const EXPANSIONS: &str = "Most words that one prefix or fuzzy term stands for";

const SETTINGS: [Setting; 7] = [
    Setting {
        name: "TIMEOUT",
        help: "Milliseconds in which a query must find its matches; 0 for no limit",
        range: ANY,
        words: &[],
        value: |it| &mut it.timeout_ms,
    },
    Setting {
        name: "ON_TIMEOUT",
        help: "Whether a late query returns what it has, or fails",
        range: 0..=1,
        words: &["return", "fail"],
        value: |it| &mut it.fails_on_timeout,
    },
    Setting {
        name: "DEFAULT_DIALECT",
        help: "The dialect of queries that name none",
        range: 1..=4,
        words: &[],
        value: |it| &mut it.dialect,
    },
    Setting {
        name: "MINPREFIX",
        help: "Fewest bytes of a prefix, suffix or infix",
        range: ANY,
        words: &[],
        value: |it| &mut it.prefix_min,
    },
    Setting {
        name: "MAXEXPANSIONS",
        help: EXPANSIONS,
        range: 1..=100_000,
        words: &[],
        value: |it| &mut it.expansions_max,
    },
    Setting {
        name: "MAXPREFIXEXPANSIONS",
        help: EXPANSIONS,
        range: 1..=100_000,
        words: &[],
        value: |it| &mut it.expansions_max,
    },
    Setting {
        name: "MAXSEARCHRESULTS",
        help: "Largest offset and count in LIMIT of FT.SEARCH",
        range: ANY,
        words: &[],
        value: |it| &mut it.results_max,
    },
];

fn config(ctx: &mut Ctx<'_>) -> Result {
    let (mut settings, name) = (service(ctx)?.settings.lock(), ctx.arg(2));
    let verb = keyword(ctx.arg(1));
    if verb == "SET" {
        let setting =
            SETTINGS.iter().find(|it| is(name, it.name)).ok_or_else(|| error!("Invalid option"))?;
        let &[given] = &ctx.args[3..] else { return Err(wrong_arity("ft.config")) };
        let value = match setting.words {
            [] if given == b"-1" => Some(*setting.range.end()),
            [] => parse_u64(given),
            words => words.iter().position(|word| is(given, word)).map(|at| at as u64),
        };
        let value = value.filter(|value| setting.range.contains(value));
        *(setting.value)(&mut settings) =
            value.ok_or_else(|| error!("Could not convert argument to expected type"))?;
        ctx.reply.ok();
        return Ok(());
    } else if verb != "GET" && verb != "HELP" {
        return Err(error!("No such configuration action"));
    }
    let shown = Vec::from_iter(SETTINGS.iter().filter(|it| name == b"*" || is(name, it.name)));
    let reply = &mut ctx.reply;
    if reply.is_resp3() {
        reply.map(shown.len());
    } else {
        reply.array(shown.len());
    }
    for setting in shown {
        if !reply.is_resp3() {
            reply.array(if verb == "HELP" { 5 } else { 2 });
        }
        reply.status(setting.name);
        if verb == "HELP" {
            if reply.is_resp3() {
                reply.map(2);
            }
            ["Description", setting.help, "Value"].into_iter().for_each(|text| reply.status(text));
        }
        let value = *(setting.value)(&mut settings);
        reply.bulk(
            setting.words.get(value as usize).map_or(value.to_string(), |word| (*word).to_owned()),
        );
    }
    Ok(())
}
