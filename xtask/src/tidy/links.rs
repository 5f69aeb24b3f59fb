//! Checks that each relative link of a Markdown page leads to a file, and to a heading if it names one.

use std::fs;

use anyhow::Result;

use crate::dist::book::pages;
use crate::root;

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

pub(super) fn complaints() -> Result<Vec<String>> {
    let mut complaints = Vec::new();
    for name in pages()? {
        let (path, page) = (root().join(&name), fs::read_to_string(root().join(&name))?);
        let outside_code = prose(&page).flat_map(|line| line.split('`').step_by(2));
        let links = outside_code
            .flat_map(|it| it.split("](").skip(1))
            .filter_map(|it| it.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let has_heading = |page: String| {
                let mut headings = prose(&page).filter(|line| line.starts_with('#'));
                headings.any(|line| anchor(line.trim_start_matches('#')) == wanted)
            };
            if !target.exists()
                || !(wanted.is_empty() || fs::read_to_string(target).is_ok_and(has_heading))
            {
                complaints.push(format!("{name}: the link {link} leads nowhere"));
            }
        }
    }
    Ok(complaints)
}
