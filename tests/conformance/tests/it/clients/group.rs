//! Real applications on three servers with `group-peers`, through six faults: R5.12. Second tier only.
//!
//! `partitions/applications.py` does the work, in network namespaces. These tests give it the programs.

use std::path::Path;
use std::process::Command;

use ochre_conformance::libraries::{
    go_program, java, node_command, python_programs, python_script, scripts,
};
use ochre_testkit::Program;

/// The words of a command, one in each line.
fn lines_of(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    Vec::from_iter(words.map(|word| word.to_string_lossy())).join("\n")
}

fn run_applications(arguments: &[&str]) {
    let source = |name: &str| scripts().join(Path::new("group").join(name));
    let mut python = Command::new(python_programs("python", "requirements.txt").join("python"));

    let mut script = python_script("../partitions/applications.py");
    script.arg(Program::Ochre.find().unwrap()).args(arguments);
    script.env("COMMAND_JAVA", lines_of(java(&[]).arg(source("Requests.java"))));
    script.env("COMMAND_GO", lines_of(&go_program("./requests")));
    script.env("COMMAND_PYTHON", lines_of(python.arg(source("redis_py_requests.py"))));
    script.env("COMMAND_NODE", lines_of(&node_command(&source("bullmq_requests.mjs"))));

    // A run takes minutes, so its timeline is not held back.
    assert!(script.status().unwrap().success());
}

#[test]
#[ignore = "needs root and applications: cargo xtask ci group-applications"]
fn applications_with_one_address_lose_nothing() {
    run_applications(&["balancer"]);
}

#[test]
#[ignore = "needs root and applications: cargo xtask ci group-applications"]
fn applications_that_ask_sentinels_lose_nothing() {
    run_applications(&["sentinel"]);
}

#[test]
#[ignore = "needs root and applications: cargo xtask ci group-applications"]
fn the_check_of_each_application_notices_lost_data() {
    run_applications(&["balancer", "lost_data"]);
}
