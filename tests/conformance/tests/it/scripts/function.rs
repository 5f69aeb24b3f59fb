//! FUNCTION and FCALL, side by side with redis-server 7.0.15.

use ochre_testkit::oracle::{Norm, Resp};
use ochre_testkit::time::sleep;
use ochre_testkit::{Server, Value};

use super::redis_pair;
use crate::replication::replica::{ochre, same};
use crate::support::{debug_server, reply_text};

fn load(code: &str) -> String {
    format!("#!lua name=l\n{code}")
}

const FUNCTIONS: &str = "redis.register_function{function_name='f', callback=function(k,a) return k[1] end, \
    description='descr', flags={'no-writes','allow-oom'}}\n";

const MANY: &str = "#!lua name=w
redis.register_function('w',function(k,a) return redis.call('set',k[1],a[1]) end)
redis.register_function('e',function(k,a) return redis.call('incr','s') end)
redis.register_function('e2',function(k,a) error('boo') end)
redis.register_function('e3',function(k,a) return redis.register_function('z',function() end) end)
redis.register_function('e4',function(k,a) x=1 end)
redis.register_function('e5',function(k,a) return x end)
redis.register_function('e6',function(k,a) return KEYS end)
redis.register_function('e7',function(k,a) return redis.set_repl(9) end)
redis.register_function('e8',function(k,a) return redis.replicate_commands end)
redis.register_function('e9',function(k,a) return {k,a} end)
redis.register_function{function_name='ro', callback=function(k,a) return redis.call('set',k[1],1) end, flags={'no-writes'}}
";

#[test]
fn function_and_fcall_match_redis() {
    let mut pair = redis_pair(&[]);
    for resp in [Resp::Two, Resp::Three] {
        pair.restart(resp, "");
        pair.script("FUNCTION FLUSH\nSET s x");
        for code in [
            "redis.register_function({},function() end)",
            "redis.register_function('a b',function() end)",
            "redis.register_function('f',function() end) redis.register_function('f',function() end)",
            "redis.register_function{function_name='f', callback=function() end, flags={'xx'}}",
            "redis.register_function{function_name='f', callback=function() end, flags='xx'}",
            "redis.register_function{function_name='f', callback=function() end, foo='xx'}",
            "redis.register_function{callback=function() end}",
            "redis.register_function{function_name='f'}",
            "redis.register_function{function_name='f',callback=1}",
            "redis.register_function{function_name='f',callback=function() end,description={}}",
            "redis.register_function{function_name='f',callback=function() end,flags={1}}",
            "redis.register_function(1,2,3)",
            "redis.register_function()",
            "redis.register_function('f')",
            "redis.register_function('f',1)",
            "x=1",
            "local a = x",
            "redis.setresp(3)",
            "redis.call('get','a')",
            "error('boo')",
            "local x = nil; x.y=1",
            "syntax err",
            "return pairs",
            "",
        ] {
            // Runtime and compiler errors are worded differently.
            let other_words = matches!(code, "local x = nil; x.y=1" | "syntax err");
            let norms: &[Norm] = if other_words { &[Norm::Code] } else { &[] };
            pair.run(&["FUNCTION", "LOAD", &load(code)], norms);
        }
        let library = load(FUNCTIONS);
        for words in [
            &["FUNCTION", "LOAD", "return 1"][..],
            &["FUNCTION", "LOAD", "#!lua\nreturn 1"],
            &["FUNCTION", "LOAD", "#!lua name=a-b\nreturn 1"],
            &["FUNCTION", "LOAD", "#!lua name=\nreturn 1"],
            &["FUNCTION", "LOAD", "#!lua name=l foo=1\nx"],
            &["FUNCTION", "LOAD", "#!lua name=l name=k\nx"],
            &["FUNCTION", "LOAD", "#!foo name=l\nx"],
            &["FUNCTION", "LOAD", "#!lua name=l"],
            &["FUNCTION", "LOAD"],
            &["FUNCTION", "LOAD", "foo", "x"],
            &["FUNCTION", "LOAD", "replace", "x", "y"],
            &["FUNCTION", "LOAD", &library],
            &["FUNCTION", "LOAD", &library],
            &["FUNCTION", "LOAD", "REPLACE", &library],
            &["FUNCTION", "LIST"],
            &["FUNCTION", "LIST", "WITHCODE"],
            &["FUNCTION", "LIST", "LIBRARYNAME", "L", "WITHCODE"],
            &["FUNCTION", "LIST", "LIBRARYNAME", "x*"],
            &["FUNCTION", "LIST", "WITHCODE", "WITHCODE"],
            &["FUNCTION", "LIST", "x"],
            &["FUNCTION", "LIST", "LIBRARYNAME"],
            &["FUNCTION", "STATS"],
            &["FUNCTION", "LOAD", "#!lua name=m\nredis.register_function('f',function() end)"],
            &["FCALL", "f", "1", "key", "arg"],
            &["FCALL", "F", "1", "key"],
            &["FCALL_RO", "f", "1", "key"],
            &["FCALL", "nosuch", "0"],
            &["FCALL", "nosuch", "x"],
            &["FCALL", "f", "x"],
            &["FCALL", "f", "-1"],
            &["FCALL", "f", "5"],
            &["FUNCTION", "LOAD", MANY],
        ] {
            pair.run(words, &[]);
        }
        for name in ["w", "e", "e2", "e3", "e4", "e5", "e6", "e7", "e8", "e9", "ro"] {
            // This case calls a nonexistent function.
            let norms: &[Norm] = if name == "e3" { &[Norm::Code] } else { &[] };
            pair.run(&["FCALL", name, "1", "key", "arg"], norms);
            pair.run(&["FCALL_RO", name, "1", "key", "arg"], norms);
        }
        for words in [
            &["FUNCTION", "RESTORE", "x"][..],
            &["FUNCTION", "RESTORE", "x", "y"],
            &["FUNCTION", "RESTORE", "x", "flush", "z"],
            &["FUNCTION", "DELETE", "nosuch"],
            &["FUNCTION", "DELETE", "W"],
            &["FUNCTION", "DELETE", "w"],
            &["FCALL", "w", "1", "a", "b"],
            &["MULTI"],
            &["FUNCTION", "LOAD", MANY],
            &["FCALL", "w", "1", "a", "b"],
            &["FUNCTION", "DELETE", "w"],
            &["FCALL", "w", "1", "a", "b"],
            &["EXEC"],
            &["FUNCTION", "KILL"],
            &["FUNCTION", "FLUSH", "x"],
            &["FUNCTION", "FLUSH", "SYNC"],
            &["FUNCTION", "LIST"],
            &["FCALL", "f", "1", "a"],
            &["FUNCTION"],
            &["FUNCTION", "x"],
        ] {
            pair.run(words, &[]);
        }
    }
    pair.finish();
}

/// A payload of either server is read by the other.
#[test]
fn payloads_are_exchanged_with_redis() {
    let mut pair = redis_pair(&[]);
    pair.restart(Resp::Two, "");
    let large = format!("{MANY}-- {}\n", "a comment that compresses well ".repeat(3000));
    pair.run(&["FUNCTION", "LOAD", &large], &[]);
    let other = load(FUNCTIONS);
    pair.run(&["FUNCTION", "LOAD", &other], &[]);
    let (ours, theirs) = pair.client("a");
    let Value::Bulk(from_us) = ours.cmd(&["FUNCTION", "DUMP"]) else { panic!("no payload") };
    let Value::Bulk(from_them) = theirs.cmd(&["FUNCTION", "DUMP"]) else { panic!("no payload") };
    let done = Value::Status(b"OK".to_vec());
    for (client, payload) in [(ours, &from_them), (theirs, &from_us)] {
        for policy in [&b"FLUSH"[..], b"REPLACE"] {
            assert_eq!(client.cmd(&[&b"FUNCTION"[..], b"RESTORE", payload, policy]), done);
        }
        let again = client.cmd(&[&b"FUNCTION"[..], b"RESTORE", payload, b"APPEND"]);
        assert!(matches!(again, Value::Error(text) if text.ends_with(b"already exists")));
    }
    pair.run(&["FCALL", "e9", "1", "a", "b"], &[]);
    pair.run(&["FCALL", "f", "1", "a", "b"], &[]);
    pair.finish();
}

/// Every loop has the library, whichever loop loaded it.
#[test]
fn all_loops_have_the_library() {
    let server = Server::ochre(&["--io-threads", "3"]);
    let mut clients: Vec<_> = (0..6).map(|_| server.client()).collect();
    for round in 0..3 {
        let code = load(&format!("redis.register_function('f', function() return {round} end)"));
        let at = round % clients.len();
        clients[at].cmd(&["FUNCTION", "LOAD", "REPLACE", &code]);
        for client in &mut clients {
            assert_eq!(client.cmd(&["FCALL", "f", "0"]), Value::Integer(round as i64));
        }
    }
}

#[test]
fn wait_covers_a_change_of_the_libraries() {
    let primary = ochre(&[]);
    let replica = ochre(&[]);
    let mut a = primary.client();
    let mut b = replica.client();
    b.follow(primary.port());
    a.line("SET k v");
    same(&mut a, &mut [&mut b]);
    assert_eq!(a.integer("WAIT 1 20000"), 1);
    assert_eq!(b.shown("CLIENT PAUSE 60000 WRITE"), "OK");
    assert_eq!(a.cmd(&["FUNCTION", "LOAD", &load(FUNCTIONS)]).error(), None);
    assert_eq!(a.integer("WAIT 1 100"), 0);
    b.line("CLIENT UNPAUSE");
    assert_eq!(a.integer("WAIT 1 20000"), 1);
    assert_eq!(b.line("FUNCTION LIST"), a.line("FUNCTION LIST"));
}

/// SHUTDOWN and FAILOVER stop writes in the same way, and would lose such a library.
#[test]
fn a_slow_load_does_not_end_during_a_pause() {
    let server = ochre(&["--io-threads", "2"]);
    let mut loader = server.client();
    let mut admin = server.client();
    let code = load(&format!("for i = 1, 2000000 do end {FUNCTIONS}"));
    for delay in 0..6 {
        loader.send(&["FUNCTION", "LOAD", &code]);
        sleep(std::time::Duration::from_millis(delay));
        assert_eq!(admin.shown("CLIENT PAUSE 60000 WRITE"), "OK");
        // This waits for writes that already hold their locks.
        admin.line("KEYS *");
        let paused = admin.line("FUNCTION LIST");
        sleep(std::time::Duration::from_millis(150));
        assert_eq!(admin.line("FUNCTION LIST"), paused);
        admin.line("CLIENT UNPAUSE");
        loader.reply();
        admin.line("FUNCTION FLUSH");
    }
}

#[test]
fn libraries_know_the_version_and_their_place() {
    let server = debug_server(&[]);
    let mut client = server.client();
    let mut load = |code: &str| reply_text(&mut client, &["FUNCTION", "LOAD", "REPLACE", code]);
    assert_eq!(load("#! name=l\nreturn 1"), "ERR Engine '' not found");
    let code = "#!lua name=l\nlocal known = redis.REDIS_VERSION .. redis.REDIS_VERSION_NUM\n\
                local keep = redis\n\
                redis.register_function('v', function() return known end)\n\
                redis.register_function('late', function()\n\
                  keep.register_function('x', function() return 1 end)\nend)";
    assert_eq!(load(code), "l");
    assert!(reply_text(&mut client, &["FCALL", "v", "0"]).starts_with("8.8."));
    let refused = reply_text(&mut client, &["FCALL", "late", "0"]);
    assert!(refused.contains("can only be called on FUNCTION LOAD command"), "{refused}");
    client.cmd(&["DEBUG", "SET-DISABLE-DENY-SCRIPTS", "1"]);
    let script = "redis.setresp(3) return redis.call('debug', 'protocol', 'attrib')";
    let reply = reply_text(&mut client, &["EVAL", script, "0"]);
    assert_eq!(reply, "Some real reply following the attribute");
    // Loading over existing keys requires MERGE.
    let refused = reply_text(&mut client, &["DEBUG", "RELOAD", "NOFLUSH"]);
    assert!(refused.contains("Error trying to load the RDB"), "{refused}");
    assert_eq!(reply_text(&mut client, &["DEBUG", "RELOAD", "NOFLUSH", "MERGE"]), "OK");
}

#[test]
fn loading_a_library_keeps_the_locals_of_the_others() {
    simulate!();
    let server = debug_server(&[]);
    let mut client = server.client();
    let counter =
        load("local n = 0 redis.register_function('next', function() n = n + 1 return n end)");
    let other = "#!lua name=other\nredis.register_function('f', function() end)";
    for (library, count) in [(&*counter, 1), (other, 2), (&*counter, 1)] {
        assert_eq!(client.cmd(&["FUNCTION", "LOAD", "REPLACE", library]).error(), None);
        assert_eq!(client.integer("FCALL next 0"), count);
    }
}

#[test]
fn an_operator_sees_which_runs_are_exclusive_and_why() {
    simulate!();
    let server = debug_server(&[]);
    let mut client = server.client();
    let code =
        "redis.register_function('f', function(k, a) return redis.call(a[1], k[1], 'b') end)";
    client.cmd(&["FUNCTION", "LOAD", &load(code)]);
    assert_eq!(client.shown("FCALL f 1 a SET"), "OK");
    assert_eq!(client.integer("FCALL f 1 a PUBLISH"), 0);
    assert_eq!(client.shown("SCRIPT EXPLAIN"), "[]");
    assert_eq!(client.integer("FCALL f 1 a DEL"), 1);
    assert_eq!(client.info("stats", "parallel_script_runs"), "2");
    assert_eq!(client.info("stats", "exclusive_script_runs"), "1");
    let reason = "line 2: a key of the command is not known to be a declared key";
    assert_eq!(
        client.shown("SCRIPT EXPLAIN"),
        format!(r#"[["function", "f", "exclusive_runs", (int) 1, "reason", "{reason}"]]"#)
    );
}

#[test]
fn two_functions_whose_names_differ_only_in_case_are_refused() {
    let server = Server::ochre(&[]);
    let code = load(
        "redis.register_function('f', function() end) redis.register_function('F', function() end)",
    );
    let reply = reply_text(&mut server.client(), &["FUNCTION", "LOAD", &code]);
    assert!(reply.contains("differ only in case"), "{reply}");
}
