//! The scenarios of the server's test bench, against the real binary and against redis-server.

use ochre_testkit::scenario::{self, Process};
use ochre_testkit::{Program, Server};

fn run_all(program: &Program) {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/server/tests/scenarios");
    for file in std::fs::read_dir(directory).unwrap() {
        let script = std::fs::read_to_string(file.unwrap().path()).unwrap();
        scenario::run(&script, || Process::new(Server::start(program, &["--io-threads", "2"])));
    }
}

#[test]
fn the_scenarios_pass_on_ochre() {
    run_all(&Program::Ochre);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_scenarios_pass_on_redis() {
    run_all(&Program::Redis7);
}
