//! Tables as Markdown: on the terminal, in a file, and in `docs/performance.md`.
//!
//! That page chooses its tables and their rows. A table stands between `<!-- NAME -->` and
//! `<!-- /NAME -->`, and a run replaces it only if it has measured all of those rows.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::Result;

use crate::machine;
use crate::options::Options;

/// The lines of a table before its first row.
const HEAD_LINES: usize = 2;

/// A table that grows row by row.
#[derive(Debug)]
pub(crate) struct Table(Vec<String>);

impl Table {
    /// A table with these column names. Its rows are printed as they come.
    pub(crate) fn new(columns: &[&str]) -> Table {
        Table(vec![
            format!("| {} |", columns.join(" | ")),
            format!("|{}", "---|".repeat(columns.len())),
        ])
    }

    /// Adds a row.
    pub(crate) fn row(&mut self, cells: &[String]) {
        if self.0.len() == HEAD_LINES {
            println!("{}", self.0.join("\n"));
        }
        let line = format!("| {} |", cells.join(" | "));
        println!("{line}");
        self.0.push(line);
    }
}

/// The command, the kind of Ochre's build, and the hardware.
fn circumstances(options: &Options) -> Result<String> {
    let output = Command::new(&options.ochre_path).arg("--version").output()?.stdout;
    let output = String::from_utf8_lossy(&output);
    let build = output.split_whitespace().find_map(|it| it.strip_prefix("build=")).unwrap_or("?");
    Ok(format!(
        "`ochre-bench {}`, {build} build, {}.",
        options.words.join(" "),
        machine::description()?
    ))
}

/// Writes `NAME.md` and its chart among the results, and updates the page. Leaves out a table without rows.
pub(crate) fn write(
    options: &Options,
    name: &str,
    title: &str,
    table: &Table,
    notes: &str,
    chart: &str,
) -> Result<()> {
    if table.0.len() == HEAD_LINES {
        return Ok(());
    }
    let circumstances = circumstances(options)?;
    let rows = table.0.join("\n");

    fs::create_dir_all(&options.results)?;
    let file = options.results.join(format!("{name}.md"));
    fs::write(
        &file,
        format!("# {title}\n\n![chart]({name}.svg)\n\n{rows}\n\n{circumstances}\n\n{notes}"),
    )?;
    fs::write(file.with_extension("svg"), chart)?;
    println!("\nwritten: {}", file.display());

    if let Some(page) = updated(&fs::read_to_string(&options.page)?, name, table, &circumstances) {
        fs::write(&options.page, page)?;
        println!("written: {}", options.page.display());
    }
    Ok(())
}

/// The page with new figures in its table `name`; `None` if it has no such table, or a row was not measured.
fn updated(page: &str, name: &str, table: &Table, circumstances: &str) -> Option<String> {
    let [begin, end] = [format!("<!-- {name} -->\n"), format!("<!-- /{name} -->")];
    let (before, rest) = page.split_once(&begin)?;
    let (old, after) = rest.split_once(&end)?;

    let shown = BTreeSet::from_iter(old.lines().skip(HEAD_LINES).filter_map(label_of));
    let (head, rows) = table.0.split_at(HEAD_LINES);
    let is_shown = |row: &&String| label_of(row).is_some_and(|label| shown.contains(label));
    let rows = Vec::from_iter(rows.iter().filter(is_shown).cloned());
    if BTreeSet::from_iter(rows.iter().filter_map(|row| label_of(row))) != shown {
        return None;
    }

    let lines = [head, &rows].concat().join("\n");
    Some(format!("{before}{begin}{lines}\n\n{circumstances}\n{end}{after}"))
}

/// The first cell of a row.
fn label_of(line: &str) -> Option<&str> {
    line.strip_prefix('|')?.split('|').next().map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "Text\n<!-- t -->\n| | us |\n|---|---|\n| GET | 1 |\n| SET | 2 |\n\nOld.\n<!-- /t -->\nMore\n";

    fn table(rows: &[[&str; 2]]) -> Table {
        let mut table = Table::new(&["Call", "us"]);
        rows.iter().for_each(|row| table.row(&row.map(String::from)));
        table
    }

    #[test]
    fn a_run_replaces_the_rows_that_the_page_shows() {
        let page = updated(PAGE, "t", &table(&[["GET", "3"], ["DEL", "4"], ["SET", "5"]]), "New.");
        let expected = "Text\n<!-- t -->\n| Call | us |\n|---|---|\n| GET | 3 |\n| SET | 5 |\n\nNew.\n<!-- /t -->\nMore\n";
        assert_eq!(page.as_deref(), Some(expected));
    }

    #[test]
    fn a_partial_run_or_another_table_leaves_the_page_alone() {
        assert_eq!(updated(PAGE, "t", &table(&[["GET", "3"]]), "New."), None);
        assert_eq!(updated(PAGE, "u", &table(&[["GET", "3"], ["SET", "5"]]), "New."), None);
    }
}
