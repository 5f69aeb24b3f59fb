//! Builds the book from the checkout's own pages, so that their links work in both places.
//!
//! `docs/SUMMARY.md` lists the chapters. mdBook renders only chapters, so other linked pages form an
//! appendix. Linked files of other kinds are copied.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::{copy, write};
use crate::{install, pages, root, succeed};

const SUMMARY: &str = "docs/SUMMARY.md";

/// Without the preprocessor `index`, a link to README.md leads to README.html.
const SETTINGS: &str = "\
[book]
title = \"Ochre\"
[build]
use-default-preprocessors = false
create-missing = false
[output.html]
additional-js = [\"chinese-search.js\"]
";

/// Copies all pages to the directory `to`, with the files that they link to.
pub(super) fn copy_pages(to: &Path) -> Result<()> {
    let all = pages::all()?;
    all.iter().chain(&pages::targets(&all)?).try_for_each(|name| copy(name, &to.join(name)))
}

pub(super) fn build(work: &Path, to: &Path) -> Result<()> {
    let source = work.join("book/src");
    copy_pages(&source)?;
    write(&source.join("SUMMARY.md"), &summary()?)?;
    write(&work.join("book/book.toml"), SETTINGS)?;
    write(&work.join("book/chinese-search.js"), include_str!("chinese-search.js"))?;
    let mut mdbook = Command::new(install::peers_bin()?.join("mdbook"));
    succeed(mdbook.args(["build", "--dest-dir"]).arg(to).arg(work.join("book")))?;
    check_links(to)
}

/// The list of chapters, for the book's top directory.
fn summary() -> Result<String> {
    let listed = fs::read_to_string(root().join(SUMMARY))?;
    let mut summary = listed.replace("](", "](docs/").replace("docs/../", "") + "\n# Appendix\n\n";
    let all = pages::all()?;
    let chapters = pages::targets(&[SUMMARY.into()])?;
    for page in pages::targets(&all)?.difference(&chapters).filter(|it| all.contains(it)) {
        writeln!(summary, "- [{0}]({0})", page.display())?;
    }
    Ok(summary)
}

/// Fails if a rendered page links to a file that the book lacks.
fn check_links(book: &Path) -> Result<()> {
    let rendered = pages::all()?.into_iter().map(|name| book.join(name).with_extension("html"));
    for page in rendered.filter(|page| page.exists()) {
        let html = fs::read_to_string(&page)?;
        let links = ["<a href=\"", "<img src=\""].iter().flat_map(|tag| html.split(tag).skip(1));
        for link in links.filter_map(|it| it.split('"').next()).filter(|it| !it.contains(':')) {
            ensure!(pages::follow(&page, link).0.exists(), pages::leads_nowhere(&page, link));
        }
    }
    Ok(())
}
