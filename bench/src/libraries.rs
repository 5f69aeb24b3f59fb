//! Real client libraries as load: BullMQ on Node.js, and Redisson on Java.
//!
//! Each is a program in `bench/libraries` that stays alive between runs, so that it is warm. It reads
//! lines of `PORT WORKLOAD CALLS`, and prints a line when the calls are done.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use ochre_testkit::TempDir;

/// A client library.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Library {
    BullMq,
    Redisson,
}

/// A library's running program. Dropping it kills the program.
#[derive(Debug)]
pub(crate) struct Process(Child);

impl Library {
    /// Installs the library by its package name, and starts its program.
    pub(crate) fn start(self) -> Result<Process> {
        let mut command = match self {
            Self::BullMq => ochre_conformance::libraries::node_command(&source("bullmq_load.mjs")),
            Self::Redisson => {
                let mut java = Command::new("java");
                java.arg("-cp").arg(class_path()?).arg(source("RedissonLoad.java"));
                java
            }
        };
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        child.map(Process).with_context(|| format!("cannot run {:?}", command.get_program()))
    }
}

impl Process {
    /// Makes `calls` calls of a workload to the server on `port`.
    pub(crate) fn run(&mut self, port: u16, workload: &str, calls: u64) -> Result<()> {
        let input = self.0.stdin.as_mut().context("the program has no input")?;
        writeln!(input, "{port} {workload} {calls}")?;
        let output = self.0.stdout.as_mut().context("the program has no output")?;
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        ensure!(line == "done\n", "the workload {workload} has failed: {line}");
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the program has ended already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("libraries").join(name)
}

/// Lets Maven fetch Redisson, and returns Java's class path for it.
fn class_path() -> Result<String> {
    let dir = TempDir::new("bench-maven");
    let file = dir.join("class-path");
    let mut maven = Command::new("mvn");
    maven
        .args(["--quiet", "--batch-mode", "dependency:build-classpath", "--file"])
        .arg(source("pom.xml"));
    maven.arg(format!("-Dmdep.outputFile={}", file.display()));
    let status = maven.status().context("cannot run mvn: install Debian's package maven")?;
    ensure!(status.success(), "Maven cannot fetch Redisson");
    Ok(std::fs::read_to_string(file)?)
}
