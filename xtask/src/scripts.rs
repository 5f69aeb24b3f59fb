//! The step `scripts`: the usual linter for each Python, JavaScript and shell file, and the usual type
//! checker for those that are no tests.
//!
//! `xtask/linters` has the versions of the tools, and the list of the files that are left out.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::{cargo, output_of, root, succeed};

const UNCHECKED: &str = include_str!("../linters/unchecked.txt");

#[derive(Debug, Clone, Copy, PartialEq)]
enum Language {
    Python,
    JavaScript,
    Shell,
}

/// Checks all languages, also after a failure.
pub(crate) fn check() -> Result<()> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let list = output_of(git.current_dir(root()))?;

    let mut files = Vec::new();
    for name in list.split('\0').filter(|name| !UNCHECKED.lines().any(|it| it == *name)) {
        let path = root().join(name);
        if path.is_file() {
            files.extend(language_of(name, &fs::read(path)?).map(|language| (language, name)));
        }
    }

    let run = |language, check: fn(&[&str]) -> Result<()>| {
        let names = Vec::from_iter(files.iter().filter(|it| it.0 == language).map(|it| it.1));
        if names.is_empty() { Ok(()) } else { check(&names) }
    };
    run(Language::Python, python)
        .and(run(Language::JavaScript, javascript))
        .and(run(Language::Shell, shell))
}

/// The language of a file, by its extension or else by its interpreter.
fn language_of(name: &str, content: &[u8]) -> Option<Language> {
    let first_line = content.split(|byte| *byte == b'\n').next()?;
    let interpreter =
        || str::from_utf8(first_line.strip_prefix(b"#!")?).ok()?.rsplit(['/', ' ']).next();

    match Path::new(name).extension().and_then(|it| it.to_str()).or_else(interpreter)? {
        "py" | "python3" => Some(Language::Python),
        "js" | "mjs" | "cjs" | "node" => Some(Language::JavaScript),
        "sh" | "bash" => Some(Language::Shell),
        _ => None,
    }
}

fn is_test(name: &str) -> bool {
    name.starts_with("packaging/check/") || name.split('/').any(|part| part == "tests")
}

/// Runs a tool on some files, unless there are none.
fn run_on(program: impl Into<PathBuf>, options: &str, names: &[&str]) -> Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    succeed(
        Command::new(program.into())
            .args(options.split_whitespace())
            .args(names)
            .current_dir(root()),
    )
}

fn python(names: &[&str]) -> Result<()> {
    let environment = cargo::target_dir().join("linters");
    let bin = environment.join("bin");
    if !bin.join("pip").exists() {
        output_of(Command::new("python3").args(["-m", "venv"]).arg(&environment))?;
    }
    let pinned = root().join("xtask/linters/requirements.txt");
    output_of(Command::new(bin.join("pip")).args(["install", "-q", "-r"]).arg(pinned))?;

    let sources = Vec::from_iter(names.iter().copied().filter(|name| !is_test(name)));
    let linted = run_on(bin.join("ruff"), "check --quiet --no-cache", names);
    // A new file may import one that is left out.
    run_on(bin.join("mypy"), "--strict --follow-imports=silent --cache-dir=/dev/null", &sources)
        .and(linted)
}

fn javascript(names: &[&str]) -> Result<()> {
    let linters = root().join("xtask/linters");
    output_of(
        Command::new("npm").args(["ci", "--prefer-offline", "--no-audit"]).current_dir(&linters),
    )?;
    let bin = linters.join("node_modules/.bin");

    // The console has a project of its own, which the step `tools` checks as a whole.
    let is_source = |name: &&str| !is_test(name) && !name.starts_with("crates/console/");
    let sources = Vec::from_iter(names.iter().copied().filter(is_source));
    let linted = run_on(bin.join("eslint"), "--config xtask/linters/eslint.config.js", names);
    let options = "--checkJs --strict --noEmit --skipLibCheck --module nodenext \
        --typeRoots xtask/linters/node_modules/@types --types node";
    run_on(bin.join("tsc"), options, &sources).and(linted)
}

fn shell(names: &[&str]) -> Result<()> {
    run_on("shellcheck", "", names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_known_by_its_extension_or_its_interpreter() {
        assert_eq!(language_of("a/b.py", b""), Some(Language::Python));
        assert_eq!(language_of("a/b.mjs", b""), Some(Language::JavaScript));
        assert_eq!(language_of("a/run", b"#!/usr/bin/env bash\n"), Some(Language::Shell));
        assert_eq!(language_of("a/postinst", b"#!/bin/sh\n"), Some(Language::Shell));
        assert_eq!(language_of("a/b.rs", b"#![forbid(unsafe_code)]\n"), None);
        assert_eq!(language_of("LICENSE", b"sh\n"), None);
    }
}
