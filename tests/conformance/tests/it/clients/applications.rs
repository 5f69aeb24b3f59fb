//! Applications in Ruby, PHP and Python across a switch from Redis 8.8 to Ochre. Second tier only.
//!
//! Each program runs twice: with `before` on Redis, and with `after` on the promoted Ochre replica.

use std::path::PathBuf;
use std::process::Command;

use ochre_conformance::libraries::{python_programs, run, scripts};
use ochre_testkit::{NO_PASSWORD, Program, Server, TempDir};

const REDIS: Program = Program::Redis("redis88");

fn survives_a_switch(interpreter: impl FnOnce() -> PathBuf, script: &str) {
    let interpreter = interpreter();
    let dir = TempDir::new("application");
    let run_phase = |phase: &str, server: &Server| {
        let mut command = Command::new(&interpreter);
        command.arg(scripts().join(script)).args([phase, &server.port().to_string()]);
        run(command.current_dir(dir.path()));
    };

    let options = [&NO_PASSWORD[..], &["--repl-diskless-sync-delay", "0"]].concat();
    let redis = Server::start(&REDIS, &options);
    run_phase("before", &redis);

    let ochre = Server::ochre(&options);
    let mut client = ochre.client();
    client.follow(redis.port());
    client.await_link();
    assert_eq!(client.shown("REPLICAOF NO ONE"), "OK");
    drop(redis);

    run_phase("after", &ochre);
}

fn python() -> PathBuf {
    python_programs("applications", "requirements-applications.txt").join("python")
}

#[test]
#[ignore = "needs a peer and applications: cargo xtask ci applications"]
fn sidekiq_runs_the_jobs_that_were_enqueued_on_redis() {
    survives_a_switch(|| "ruby".into(), "sidekiq_jobs.rb");
}

#[test]
#[ignore = "needs a peer and applications: cargo xtask ci applications"]
fn php_continues_a_session_that_began_on_redis() {
    survives_a_switch(|| "php".into(), "php_sessions.php");
}

#[test]
#[ignore = "needs a peer and applications: cargo xtask ci applications"]
fn dramatiq_processes_the_messages_that_were_sent_to_redis() {
    survives_a_switch(python, "dramatiq_jobs.py");
}

#[test]
#[ignore = "needs a peer and applications: cargo xtask ci applications"]
fn django_cacheops_invalidates_the_queries_that_were_cached_on_redis() {
    survives_a_switch(python, "django_cacheops.py");
}
