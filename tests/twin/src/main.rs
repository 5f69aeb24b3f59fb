//! The command line of the test. `cargo xtask ci twin` runs it on a release build.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use lexopt::prelude::{Long, Short, ValueExt};
use ochre_testkit::Program;
use ochre_twin::Seeds;

const USAGE: &str = "usage: ochre-twin --ochre PATH [--from SEED] [--count N] [--only WORD,WORD]";

fn main() -> Result<()> {
    let mut ochre = None;
    let mut seeds = Seeds { first: 0, count: 200, words: Vec::new() };

    let mut args = lexopt::Parser::from_env();
    while let Some(arg) = args.next()? {
        match arg {
            Long("ochre") => ochre = Some(PathBuf::from(args.value()?)),
            Long("from") => seeds.first = args.value()?.parse()?,
            Long("count") => seeds.count = args.value()?.parse()?,
            Long("only") => {
                seeds.words = args.value()?.string()?.split(',').map(str::to_owned).collect();
            }
            Short('h') | Long("help") => bail!("{USAGE}"),
            other => bail!("{}\n{USAGE}", other.unexpected()),
        }
    }
    ochre_twin::run(&Program::At(ochre.context(USAGE)?), &seeds)
}
