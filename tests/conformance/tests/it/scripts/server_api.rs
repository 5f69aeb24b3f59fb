//! The effects of a script on the server: its log, its propagation, and the locks for its commands.

use ochre_testkit::line::show;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server};

#[test]
fn a_script_logs_at_the_level_that_it_names() {
    let server = Server::ochre(&["--loglevel", "verbose"]);
    let script = "for level = 0, 3 do redis.log(level, 'level', {}, level) end";
    server.client().cmd(&["EVAL", script, "0"]);
    wait_until("the warning is logged", || server.log().contains(" # level 3"));

    let log = server.log();
    assert!(log.contains(" - level 1") && log.contains(" * level 2"), "{log}");
    assert!(!log.contains("level 0"), "{log}");
}

/// Sets a key that has the name of the flag under which it is written.
fn write_under(client: &mut Client, flag: &str) -> String {
    let script = "redis.set_repl(redis[KEYS[1]]) return redis.call('SET', KEYS[1], 1)";
    show(&client.cmd(&["EVAL", script, "1", flag]))
}

fn replica_of(primary: &Server) -> Server {
    let replica = Server::ochre(&[]);
    let mut client = replica.client();
    primary.client().line("CONFIG SET repl-diskless-sync-delay 0");
    client.line(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    wait_until("the link is up", || client.info("replication", "master_link_status") == "up");
    replica
}

#[test]
fn replicas_get_no_write_that_set_repl_keeps_from_them() {
    let primary = Server::ochre(&[]);
    let replica = replica_of(&primary);
    for flag in ["REPL_NONE", "REPL_AOF", "REPL_REPLICA", "REPL_ALL"] {
        assert_eq!(write_under(&mut primary.client(), flag), "OK");
    }

    let mut client = replica.client();
    wait_until("the writes arrive", || client.integer("EXISTS REPL_REPLICA REPL_ALL") == 2);
    assert_eq!(client.integer("DBSIZE"), 2);
}

#[test]
fn set_repl_keeps_no_expiration_from_the_log() {
    let server = Server::ochre(&["--appendonly", "yes", "--enable-debug-command", "yes"]);
    let mut client = server.client();
    client.line("DEBUG SET-ACTIVE-EXPIRE 0");
    for command in ["LLEN", "LPOP"] {
        client.cmd(&["RPUSH", command, "old"]);
        client.cmd(&["PEXPIRE", command, "5"]);
        let script = "redis.set_repl(redis.REPL_NONE) return redis.call(KEYS[1], KEYS[1])";
        client.line("SET clock 1 PX 10");
        wait_until("the list has expired", || client.integer("EXISTS clock") == 0);
        client.cmd(&["EVAL", script, "1", command]);
        client.cmd(&["RPUSH", command, "new"]);
    }

    assert_eq!(client.shown("DEBUG LOADAOF"), "OK");
    assert_eq!(client.integer("EXISTS LLEN LPOP"), 2);
}

#[test]
fn set_repl_fails_if_a_write_would_reach_the_excluded_target() {
    let primary = Server::ochre(&["--appendonly", "yes", "--enable-debug-command", "yes"]);
    let mut client = primary.client();
    assert_eq!(write_under(&mut client, "REPL_AOF"), "OK");
    assert!(write_under(&mut client, "REPL_REPLICA").contains("cannot get different writes"));
    assert_eq!(client.shown("DEBUG LOADAOF"), "OK");
    assert_eq!(client.shown("KEYS *"), "[\"REPL_AOF\"]");

    let _replica = replica_of(&primary);
    assert!(write_under(&mut client, "REPL_AOF").contains("cannot get different writes"));
}

/// Tries each command and subcommand, with its name in the text and in the arguments.
#[test]
fn no_command_is_refused_for_an_undeclared_key() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let names = client.line("COMMAND LIST");

    for name in names.items().unwrap() {
        let name = std::str::from_utf8(name.bytes().unwrap()).unwrap();
        let words = Vec::from_iter(name.split('|').chain(["1", "2", "3", "4"]));
        for head in [format!("'{}'", words[0]), "ARGV[1]".to_owned()] {
            let script = format!(
                "return {{redis.pcall({head}, ARGV[2]), redis.pcall({head}, ARGV[2], ARGV[3]),
                  redis.pcall({head}, ARGV[2], ARGV[3], ARGV[4], ARGV[5])}}"
            );
            let reply = show(&client.cmd(&[&["EVAL", &script, "0"], &words[..]].concat()));
            assert!(!reply.contains("did not declare"), "{name}: {reply}");
        }
    }
}

#[test]
fn a_script_with_another_name_for_redis_call_runs_in_parallel() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let script = "local rcall = redis.call for _, key in next, KEYS do rcall('INCR', key) end";
    client.cmd(&["EVAL", script, "2", "a", "b"]);

    assert_eq!(client.integer("EXISTS a b"), 2);
    assert_eq!(client.info("stats", "parallel_script_runs"), "1");
}
