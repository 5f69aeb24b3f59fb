//! Applications in Ruby, PHP and Python across a switch from Redis 8.8 to Ochre. Second tier only.
//!
//! Each program runs twice: with `before` on Redis, and with `after` on the promoted Ochre replica.

use std::path::PathBuf;
use std::process::Command;

use ochre_conformance::libraries::{python_programs, run, scripts};
use ochre_testkit::server::in_path;
use ochre_testkit::skip::may_use;
use ochre_testkit::{NO_PASSWORD, Program, Server, TempDir};

use crate::replication::replica::{await_link, follow};

const REDIS: Program = Program::Redis("redis88");

fn survives_a_switch(interpreter: impl FnOnce() -> PathBuf, script: &str) {
    if !REDIS.is_available() {
        return;
    }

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
    follow(&mut client, &redis);
    await_link(&mut client);
    assert_eq!(client.shown("REPLICAOF NO ONE"), "OK");
    drop(redis);

    run_phase("after", &ochre);
}

fn python() -> PathBuf {
    python_programs("applications", "requirements-applications.txt").join("python")
}

#[test]
fn sidekiq_runs_the_jobs_that_were_enqueued_on_redis() {
    if may_use("sidekiq", in_path("sidekiq").is_some()) {
        survives_a_switch(|| "ruby".into(), "sidekiq_jobs.rb");
    }
}

#[test]
fn php_continues_a_session_that_began_on_redis() {
    let extension = Command::new("php").args(["--ri", "redis"]).output();
    if may_use("phpredis", extension.is_ok_and(|output| output.status.success())) {
        survives_a_switch(|| "php".into(), "php_sessions.php");
    }
}

#[test]
fn dramatiq_processes_the_messages_that_were_sent_to_redis() {
    survives_a_switch(python, "dramatiq_jobs.py");
}

#[test]
fn django_cacheops_invalidates_the_queries_that_were_cached_on_redis() {
    survives_a_switch(python, "django_cacheops.py");
}
