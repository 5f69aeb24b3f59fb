//! Makes man pages and completions from each program's `--help`, so that they cannot differ from it.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result};

use super::{PROGRAMS, SERVER_NAMES, Target, VERSION, write};
use crate::{output_of, root};

/// Fills `share` of a tree whose `bin` has the programs.
pub(super) fn add(target: Target, tree: &Path) -> Result<()> {
    let share = tree.join("share");
    for program in PROGRAMS {
        let help = output_of(target.command(&tree.join("bin").join(program)).arg("--help"))?;
        write(&share.join(format!("man/man1/{program}.1")), &man_page(program, &help)?)?;
        let words = help.split([' ', ',', '\n', '.', ';', '[', ']']).map(str::to_owned);
        let is_option =
            |word: &String| word.starts_with("--") && word[2..].starts_with(char::is_lowercase);
        let mut options = BTreeSet::from_iter(words.filter(is_option));
        if program == "ochre-server" {
            // In that file, one '#' begins a directive, and two begin its description.
            let file = std::fs::read_to_string(root().join("packaging/ochre.conf"))?;
            let lines = file.lines().skip_while(|line| !line.is_empty());
            let names = lines.filter_map(|line| line.strip_prefix("# ")?.split(' ').next());
            options.extend(names.map(|name| format!("--{name}")));
        }
        let list = Vec::from_iter(options).join(" ");
        let bash = format!("complete -o default -W '{list}' {program}\n");
        write(&share.join(format!("bash-completion/completions/{program}")), &bash)?;
        let zsh =
            format!("#compdef {program}\n[[ $PREFIX = -* ]] && compadd -- {list} || _files\n");
        write(&share.join(format!("zsh/vendor-completions/_{program}")), &zsh)?;
        let fish = format!("complete -c {program} {}\n", format!(" {list}").replace(" --", " -l "));
        write(&share.join(format!("fish/vendor_completions.d/{program}.fish")), &fish)?;
    }
    for name in SERVER_NAMES {
        symlink("ochre-server.1", share.join(format!("man/man1/{name}.1")))?;
    }
    Ok(())
}

/// The help begins with `program: summary.` A line that is not indented and ends in a colon is a heading.
fn man_page(program: &str, help: &str) -> Result<String> {
    let (first, rest) = help.split_once('\n').context("the help has one line")?;
    let summary = first.split_once(": ").context("the help does not begin with a summary")?.1;
    let mut page = format!(
        ".TH {} 1 \"\" \"Ochre {VERSION}\"\n.SH NAME\n{program} \\- {}\n.SH DESCRIPTION\n.nf\n",
        program.to_uppercase(),
        summary.trim_end_matches('.')
    );
    for line in rest.trim().lines() {
        let line = line.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq");
        page += &match line.strip_suffix(':').filter(|_| !line.starts_with(' ')) {
            Some(heading) => format!(".SS {heading}\n.nf\n"),
            None => format!("\\&{line}\n"),
        };
    }
    Ok(page + ".fi\n.SH SEE ALSO\nochre\\-server(1), ochre\\-cli(1), ochre\\-benchmark(1)\n")
}
