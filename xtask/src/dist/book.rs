//! Builds the book from the checkout's own pages, so that their links work in both places.
//!
//! `docs/SUMMARY.md` lists the chapters. Other files that a page links to are copied beside it.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{copy, write};
use crate::{install, output_of, root, succeed};

/// Without the preprocessor `index`, a link to README.md leads to README.html.
const SETTINGS: &str = "\
[book]
title = \"Ochre\"
[build]
use-default-preprocessors = false
create-missing = false
";

/// The Markdown files of the checkout, relative to it.
pub(crate) fn pages() -> Result<Vec<String>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "--cached", "--others", "--exclude-standard", "*.md"]);
    let list = output_of(git.current_dir(root()))?;
    Ok(list.lines().filter(|page| root().join(page).exists()).map(str::to_owned).collect())
}

pub(super) fn build(work: &Path, to: &Path) -> Result<()> {
    let source = work.join("book/src");
    let pages = pages()?;
    let others = ["docs/images", "packaging", "LICENSE-APACHE", "LICENSE-MIT"];
    for name in others.into_iter().chain(pages.iter().map(String::as_str)) {
        copy(name, &source.join(name))?;
    }
    // The summary moves one directory up.
    let summary = fs::read_to_string(root().join("docs/SUMMARY.md"))?;
    write(&source.join("SUMMARY.md"), &summary.replace("](", "](docs/").replace("docs/../", ""))?;
    write(&work.join("book/book.toml"), SETTINGS)?;
    let mut mdbook = Command::new(install::peers_bin()?.join("mdbook"));
    succeed(mdbook.args(["build", "--dest-dir"]).arg(to).arg(work.join("book")))
}
