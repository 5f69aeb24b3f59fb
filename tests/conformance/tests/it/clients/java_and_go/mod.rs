//! Jedis, Lettuce, Redisson, Spring Boot, go-redis and rueidis do real work: R9.5.
//!
//! The programs are in `clients/java` and `clients/go`. They run on Ochre and on Redis 8.8, and only
//! a difference is a fault. The stage `clients` runs these tests, one at a time.
//!
//! - here: the comparisons, and the suites that others have written;
//! - [`deployment`]: one server, a Sentinel group or a cluster, and what happens to it;
//! - [`program`]: what a program is told, and what it prints;
//! - [`unknown_outcomes`]: whether a client repeats a command whose reply was lost.

mod deployment;
mod program;
mod unknown_outcomes;

use std::path::Path;
use std::process::Command;

use ochre_conformance::libraries::{go_module, java, python_script, run, scripts};
use ochre_testkit::{NO_PASSWORD, Program, Server};

use crate::REDIS;
use crate::keys::cold::cold_dir;
use crate::support::text_of;
use deployment::{Deployment, Topology};
use program::{Outcomes, Running, both_languages};

/// Runs the programs, and keeps them under load through the deployment's events.
fn work<const N: usize>(commands: [Command; N], mut deployment: Deployment) -> Outcomes {
    let mut programs = commands.map(|command| Running::start(command, &deployment.variables()));
    programs.iter_mut().for_each(Running::await_pause);
    let mut verify = |event| {
        programs.iter_mut().for_each(|program| program.tell(event));
        programs.iter_mut().for_each(Running::await_pause);
    };
    if deployment.move_slot() {
        verify("a slot move");
    }
    deployment.crash();
    verify("a crash");
    programs.into_iter().flat_map(Running::finish).collect()
}

/// Demands that each outcome on Ochre is good, or the same as on Redis.
fn compare(ours: &Outcomes, theirs: &Outcomes) {
    assert!(ours.keys().eq(theirs.keys()), "different checks have run");
    let is_fault = |name: &&String| match (&*ours[*name], &*theirs[*name]) {
        ("ok", _) => false,
        // Redis 8.8 lacks its modules here, and a few commands of later versions.
        (ours, "lacks a command") => ours == "failed" || ours.starts_with("throws"),
        (ours, theirs) => ours != theirs,
    };
    let show = |name: &String| format!("{name}: {}, on Redis {}", ours[name], theirs[name]);
    let faults = Vec::from_iter(ours.keys().filter(is_fault).map(show));
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Without security, the clients keep their default options. With it, they use RESP2 and RESP3.
fn check(topology: Topology, is_secure: bool) {
    let [ours, theirs] = [Program::Ochre, REDIS].map(|server| {
        work(both_languages("work"), Deployment::start(&server, topology, is_secure))
    });
    compare(&ours, &theirs);
    let failed = Vec::from_iter(ours.keys().filter(|name| ours[*name] != "ok"));
    println!("{} checks; these fail on Redis too: {failed:?}", ours.len());
    // Neither server has the command GCRA. Any other shared failure is a fault of the programs.
    assert!(ours.len() > 50 && failed.iter().all(|name| name.ends_with("GCRA")));
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn one_server_with_default_options() {
    check(Topology::Single, false);
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn one_server_with_a_password_and_tls() {
    check(Topology::Single, true);
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn sentinels_with_default_options() {
    check(Topology::Sentinel, false);
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn sentinels_with_a_password_and_tls() {
    check(Topology::Sentinel, true);
}

/// Redis has no `sentinel-port` to compare with, so each check must pass.
fn check_sentinel_port(is_secure: bool) {
    let outcomes = work(both_languages("work"), Deployment::without_sentinels(is_secure));
    let failed = Vec::from_iter(outcomes.iter().filter(|(_, outcome)| *outcome != "ok"));
    println!("{} checks", outcomes.len());
    assert!(outcomes.len() > 50 && failed.iter().all(|it| it.0.ends_with("GCRA")), "{failed:?}");
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn sentinel_port_with_default_options() {
    check_sentinel_port(false);
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn sentinel_port_with_a_password_and_tls() {
    check_sentinel_port(true);
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn a_cluster_with_default_options() {
    check(Topology::Cluster, false);
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn a_cluster_with_a_password_and_tls() {
    check(Topology::Cluster, true);
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn the_advice_of_the_chapter_on_java_works() {
    for server in [Program::Ochre, REDIS] {
        println!("on {}:", server.name());
        for topology in [Topology::Single, Topology::Cluster] {
            let deployment = Deployment::start(&server, topology, false);
            let outcomes = work([java(&["Main", "advice"])], deployment);
            assert!(outcomes.len() > 1 && outcomes.values().all(|it| it == "ok"), "{outcomes:?}");
        }
    }
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn the_methods_of_redisson_give_the_same_results_as_on_redis() {
    let servers = [Program::Ochre, REDIS].map(|program| Server::start(&program, &NO_PASSWORD));
    let [ours, theirs] = servers.each_ref().map(|server| {
        let variables = [("TOPOLOGY", "single".to_owned()), ("PORTS", server.port().to_string())];
        Running::start(java(&["Main", "redisson-methods"]), &variables).finish()
    });
    compare(&ours, &theirs);
    assert!(ours.len() > 1000, "too few methods ran to say anything");
    let mut client = servers[0].client();
    let scripts = client.info("memory", "number_of_cached_scripts");
    let exclusive = client.line("SCRIPT EXPLAIN");
    let exclusive = exclusive.items().unwrap_or_else(|| panic!("{}", text_of(&exclusive))).len();
    println!("{} methods ran {scripts} scripts; {exclusive} of them run exclusively", ours.len());
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn the_suite_of_go_redis_has_only_the_known_failures() {
    let mut suite = python_script("go/suite.py");
    suite.arg(Program::Ochre.find().unwrap()).args(go_module("github.com/redis/go-redis/v9"));
    print!("{}", run(&mut suite));
}

#[test]
#[ignore = "needs Java and Go: cargo xtask ci java-go"]
fn the_spring_shop_sells_exactly_its_stock_through_a_failover() {
    let shop = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/spring-shop");
    let server = Program::Ochre.find().unwrap();
    let mut maven = Command::new("mvn");
    maven.args(["--batch-mode", "--no-transfer-progress", "test"]).env("OCHRE_SERVER", &server);

    // The shop starts its servers itself, so in the step `cold-applications` a script gives them the mode: R3.8.
    let cold = std::env::var_os("OCHRE_COLD").map(|_| cold_dir());
    if let Some(dir) = &cold {
        maven.env("OCHRE_SERVER", scripts().join("java/cold-server.sh"));
        maven.env("COLD_SERVER", &server).env("COLD_DIR", dir.path());
    }

    let output = run(maven.current_dir(shop));
    assert!(output.contains("Tests run: 4, Failures: 0, Errors: 0, Skipped: 0"), "{output}");
    if let Some(dir) = cold {
        let ports = std::fs::read_to_string(dir.join("ports")).unwrap();
        assert_eq!(ports.lines().count(), 4 * 3, "each test has three servers with the mode");
    }
}
