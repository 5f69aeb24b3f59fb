//! The Markdown pages of the checkout, and their relative links.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{output_of, root};

/// All pages, relative to the checkout.
pub(crate) fn all() -> Result<Vec<PathBuf>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "--cached", "--others", "--exclude-standard", "*.md"]);
    let list = output_of(git.current_dir(root()))?;
    Ok(list.lines().filter(|page| root().join(page).exists()).map(PathBuf::from).collect())
}

/// The lines outside code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// A heading's anchor, as GitHub and mdBook make it.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|it| it.is_alphanumeric() || " -_".contains(*it));
    String::from_iter(kept).to_lowercase().replace(' ', "-")
}

/// The relative links in the text of a page.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let outside_code = prose(page).flat_map(|line| line.split('`').step_by(2));
    let links =
        outside_code.flat_map(|it| it.split("](").skip(1)).filter_map(|it| it.split(')').next());
    links.filter(|link| !link.contains("://"))
}

/// The file that a link on `page` leads to, and its anchor, which can be empty.
pub(crate) fn follow<'a>(page: &Path, link: &'a str) -> (PathBuf, &'a str) {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    (if file.is_empty() { page.to_owned() } else { page.with_file_name(file) }, anchor)
}

/// The files and directories that `pages` link to. All paths are relative to the checkout.
pub(crate) fn targets(pages: &[PathBuf]) -> Result<BTreeSet<PathBuf>> {
    let top = root().canonicalize()?;
    let mut targets = BTreeSet::new();
    for name in pages {
        let path = top.join(name);
        for link in links(&fs::read_to_string(&path)?) {
            let target = follow(&path, link).0.canonicalize();
            let target = target.with_context(|| leads_nowhere(name, link))?;
            targets.insert(target.strip_prefix(&top)?.to_owned());
        }
    }
    Ok(targets)
}

pub(crate) fn leads_nowhere(page: &Path, link: &str) -> String {
    format!("{}: the link {link} leads nowhere", page.display())
}

/// One message for each link that leads to no file, or to no heading if it names one.
pub(crate) fn dead_links() -> Result<Vec<String>> {
    let mut complaints = Vec::new();
    for name in all()? {
        let path = root().join(&name);
        for link in links(&fs::read_to_string(&path)?) {
            let (target, wanted) = follow(&path, link);
            let has_heading = |page: String| {
                let mut headings = prose(&page).filter(|line| line.starts_with('#'));
                headings.any(|line| anchor(line.trim_start_matches('#')) == wanted)
            };
            if !target.exists()
                || !(wanted.is_empty() || fs::read_to_string(target).is_ok_and(has_heading))
            {
                complaints.push(leads_nowhere(&name, link));
            }
        }
    }
    Ok(complaints)
}
