//! Real English text for the benchmarks of search: the doc comments of the crates that Cargo has
//! downloaded. Any machine that has built this program has some megabytes of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::load::scrambled;

/// Bytes of a description, about.
const DESCRIPTION_BYTES: usize = 400;

/// Distinct lines of text, in the order of their files.
pub(crate) struct Prose(Vec<String>);

impl Prose {
    pub(crate) fn collect() -> Result<Self> {
        let in_home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo"));
        let cargo = std::env::var_os("CARGO_HOME").map(PathBuf::from).or_else(in_home);
        let mut prose = Self(Vec::new());
        prose
            .read(&cargo.context("HOME is not set")?.join("registry/src"), &mut BTreeSet::new())?;
        ensure!(prose.0.len() > 20_000, "too few crates are unpacked: run `cargo fetch` and build");
        Ok(prose)
    }

    fn read(&mut self, dir: &Path, seen: &mut BTreeSet<String>) -> Result<()> {
        let mut paths = BTreeSet::new();
        for entry in std::fs::read_dir(dir)? {
            paths.insert(entry?.path());
        }
        for path in paths {
            if path.is_dir() {
                self.read(&path, seen)?;
            } else if path.extension().is_some_and(|it| it == "rs") {
                let source = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
                let comments = source.lines().filter_map(|line| line.trim().strip_prefix("/// "));
                let sentences = comments.filter(|line| is_prose(line)).map(str::to_owned);
                self.0.extend(sentences.filter(|line| seen.insert(line.clone())));
            }
        }
        Ok(())
    }

    /// The description with this number: a run of lines from a random place.
    pub(crate) fn description(&self, number: u64) -> String {
        let first = (scrambled(number) % self.0.len() as u64) as usize;
        let mut text = String::new();
        for line in self.0[first..].iter().chain(&self.0) {
            text.extend([line, " "]);
            if text.len() >= DESCRIPTION_BYTES - 30 {
                break;
            }
        }
        text
    }

    /// The words of at least five small letters, the most frequent first.
    pub(crate) fn words(&self) -> Vec<&str> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for word in self.0.iter().flat_map(|line| line.split(' ')) {
            if word.len() >= 5 && word.bytes().all(|byte| byte.is_ascii_lowercase()) {
                *counts.entry(word).or_default() += 1;
            }
        }
        // These are stop words.
        counts.retain(|word, _| !["their", "there", "these"].contains(word));
        let mut words = Vec::from_iter(counts.keys().copied());
        words.sort_by_key(|word| std::cmp::Reverse(counts[word]));
        words
    }
}

/// Whether a line of a comment is text, and no code.
fn is_prose(line: &str) -> bool {
    line.split(' ').count() >= 5 && !line.contains([';', '{', '=', '\\'])
}
