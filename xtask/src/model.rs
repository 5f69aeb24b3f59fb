//! The step `model`: Spin searches the model of synchronous replication.
//!
//! The bounds and the mistakes are read from the model's own text, so the two cannot differ.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::report::Tally;
use crate::{cargo, output_of, root};

const MODEL: &str = "crates/replication/model/sync.pml";

/// Searches all bounds, which must hold, and all mistakes, which must not.
pub(crate) fn check(tally: &mut Tally) -> Result<()> {
    let text = std::fs::read_to_string(root().join(MODEL))?;
    let mut sound = vec![String::new()];
    let mut broken = Vec::from(["", " -DMOVE", " -DFOUND"].map(|part| format!("-DWITNESS{part}")));
    for line in text.lines().take_while(|line| *line != "#ifndef MISTAKE") {
        let mut words = line.split_whitespace();
        if line.starts_with("       -D") {
            sound.push(Vec::from_iter(words.take_while(|word| word.starts_with("-D"))).join(" "));
        } else if let Some(name) = words.nth(1).filter(|_| line.starts_with("#define")) {
            let options = words.filter(|word| word.starts_with("-D"));
            let options = Vec::from_iter(options.map(|word| word.trim_end_matches([',', ':'])));
            broken.push(format!("-DMISTAKE={name} {}", options.join(" ")));
        }
    }
    for options in sound {
        let report = search(&options)?;
        let holds = report.contains("errors: 0") && !report.contains("Search not completed");
        ensure!(holds, "the model does not hold with {options}:\n{report}");
        tally.passed += 1;
    }
    for options in broken {
        ensure!(search(&options)?.contains("assertion violated"), "no error with {options}");
        tally.passed += 1;
    }
    Ok(())
}

/// Builds and runs the verifier, and returns its report.
fn search(options: &str) -> Result<String> {
    println!("spin {options}");
    let dir = cargo::target_dir().join("model");
    std::fs::create_dir_all(&dir)?;
    std::fs::copy(root().join(MODEL), dir.join("sync.pml"))?;
    let script = format!(
        "spin {options} -a sync.pml && cc -O1 -w -DSAFETY -DNOREDUCE -DMEMLIM=3500 -o pan pan.c \
         && ./pan -w24 -m100000"
    );
    output_of(Command::new("sh").args(["-c", &script]).current_dir(dir))
}
