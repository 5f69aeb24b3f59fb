//! EVAL, EVALSHA, SCRIPT, and what scripts see, side by side with redis-server 7.0.15.

use std::time::Duration;

use ochre_testkit::oracle::{Norm, Pair, Resp};
use ochre_testkit::{NO_PASSWORD, Server, Value};

use super::redis_pair;
use crate::at_once;

/// Data that the scripts below read.
fn prepare(pair: &mut Pair) {
    pair.script(
        r#"
        SCRIPT FLUSH
        SET s x
        HSET h a 1 b 2
        RPUSH l a b
        ZADD z 1.5 m
        SADD set x
        "#,
    );
}

/// Scripts whose runtime errors are worded differently: see docs/scripting.md.
const OTHER_WORDS: &[&str] = &["return redis.register_function('a',1)", "local a = nil; a.b = 1"];

/// Runs each script on both servers in both protocols.
pub(super) fn check_scripts(scripts: &[&str]) {
    let mut pair = redis_pair(&["--enable-debug-command", "yes"]);
    for resp in [Resp::Two, Resp::Three] {
        pair.restart(resp, "");
        prepare(&mut pair);
        for script in scripts {
            let norms: &[Norm] = if OTHER_WORDS.contains(script) { &[Norm::Code] } else { &[] };
            pair.run(&["EVAL", script, "2", "k1", "k2", "a1", "a2"], norms);
        }
    }
    pair.finish();
}

#[test]
fn conversions_between_lua_and_resp_match_redis() {
    check_scripts(&[
        "return {1.9,-1.9,2^53,2^63,-2^63,2^70,0/0,'a',true,false,nil,3}",
        "return {double=3.5}",
        "return {double=3}",
        "return {double='x'}",
        "return {map={a=1}}",
        "return {set={a=true}}",
        "return {big_number='123\\n4'}",
        "return {verbatim_string={string='abc',format='txt'}}",
        "return {verbatim_string={string='abc'}}",
        "return {ok='fine'}",
        "return {ok=1}",
        "return {err=1}",
        "return {ok='a\\nb'}",
        "return {err='a\\nb'}",
        "return {err=''}",
        "return {err='My error'}",
        "return {err='-X y'}",
        "return {err='-X y\\r\\n'}",
        "return {ok='-x'}",
        "return function() end",
        "return coroutine.create(function() end)",
        "return {1,2,nil,4}",
        "return {[0]=1}",
        "return {nil,1}",
        "local t={} t[1]=1 t[3]=3 return t",
        "local a={} a[1.5]=1 return a",
        "local t={} t.x=t return t",
        "return {1,2,setmetatable({},{__index={ok='x'}})}",
        "return (nil)",
        "return",
        "",
        "return 'a\\nb'",
        "return KEYS",
        "return {KEYS,ARGV}",
        "return #KEYS",
        "return KEYS[3]",
        "KEYS[1]='x' return KEYS[1]",
        "return 1e15",
        "return 1e100",
        "return -0",
        "return 10/3",
        "return 'x',1",
        "return {true,false}",
        "redis.setresp(3) return {true,false}",
        "redis.setresp(3) return redis.call('hgetall','h').map.a",
        "redis.setresp(3) return redis.call('smembers','set')",
        "redis.setresp(3) return redis.call('zscore','z','m')",
        "redis.setresp(3) return redis.call('zrange','z',0,-1,'withscores')",
        "redis.setresp(3) return redis.call('get','nokey')",
        "redis.setresp(3) return {redis.call('get','nokey'), 1}",
        "redis.setresp(3) return redis.call('sismember','set','x')",
        "redis.setresp('3') return 1",
        "return redis.call('hgetall','h')",
        "return redis.call('zscore','z','m')",
        "return redis.call('get','nokey')",
        "return redis.call('lrange','l',0,-1)",
        "return redis.call('mget','s','nokey','l')",
        "return redis.call('echo',1.5)",
        "return redis.call('echo',3)",
        "return redis.call('echo',1e20)",
        "return redis.call('echo',1e17)",
        "return redis.call('echo',2^53)",
        "return redis.call('echo',0.1)",
        "return redis.call('echo',-0)",
        "return redis.call('set','bin',string.char(0,255))",
        "return redis.call('get','bin')",
        "return redis.status_reply('a b')",
        "return redis.error_reply('My error')",
        "return redis.error_reply('-My error')",
        "return redis.error_reply('My')",
        "return redis.error_reply('')",
        "return redis.error_reply('ERR')",
        "return redis.error_reply('-ERR x\\ny')",
        "return redis.error_reply('WRONG  x ')",
        "return redis.error_reply(1)",
        "return redis.error_reply()",
        "return redis.error_reply('a','b')",
        "return redis.status_reply()",
    ]);
}

#[test]
fn commands_from_scripts_match_redis() {
    check_scripts(&[
        "return redis.call('set','a')",
        "return redis.call('foo','a')",
        "return redis.call()",
        "return redis.call({})",
        "return redis.call('get',true)",
        "return redis.call('get',nil)",
        "return redis.pcall()",
        "return redis.pcall('get',{})",
        "return redis.call('incr','s')",
        "return redis.pcall('incr','s')",
        "return redis.pcall('nosuch').err",
        "return {redis.call('incr','ctr'),redis.pcall('incr','s')}",
        "local f=function() return redis.call('incr','s') end\nreturn f()",
        "local e= redis.pcall('incr','s') local r={} for k,v in pairs(e) do r[#r+1]=k..'='..tostring(v) end table.sort(r) return r",
        "local ok,e=pcall(redis.call,'incr','s') local r={} for k,v in pairs(e) do r[#r+1]=k..'='..tostring(v) end table.sort(r) return r",
        "local ok,e=pcall(function() redis.call('incr','s') end) return e",
        "return {xpcall(function() redis.call('incr','s') end, function(e) return e.err end)}",
        "local co=coroutine.create(function() redis.call('incr','s') end) local ok,e=coroutine.resume(co) return e",
        "return coroutine.wrap(function() return redis.call('ping') end)()",
        "redis.pcall('set','k','v','ex',0) return 5",
        "return redis.call('set','k','v','ex',0)",
        "return redis.call('rename','nosuchkey','k4')",
        "return type(redis.pcall('rename','nosuchkey','k4'))",
        "return redis.call('SET','k3','v','NX')",
        "return redis.call('SET','k3','v','NX')",
        "return redis.call('GeT','k3')",
        "return redis.call('object','encoding','s')",
        "return redis.call('object|encoding','s')",
        "return redis.call('','s')",
        "return redis.call('config','nosub')",
        "return redis.call('config')",
        "return redis.call('config','get','port')",
        "return redis.call('debug','object','s')",
        "return redis.call('multi')",
        "return redis.call('exec')",
        "return redis.call('watch','a')",
        "return redis.call('unwatch')",
        "return redis.call('eval','return 1',0)",
        "return redis.call('eval_ro','return 1',0)",
        "return redis.call('evalsha','x',0)",
        "return redis.call('fcall','f',0)",
        "return redis.call('script','load','x')",
        "return redis.call('function','list')",
        "return redis.call('client','id')",
        "return redis.call('auth','x')",
        "return redis.call('quit')",
        "return redis.call('reset')",
        "return redis.call('hello')",
        "return redis.call('subscribe','x')",
        "return redis.call('monitor')",
        "return redis.call('shutdown')",
        "return redis.call('role')",
        "return redis.call('slowlog','reset')",
        "return redis.call('ping')",
        "return redis.call('publish','a','b')",
        "return redis.call('spublish','a','b')",
        "return redis.call('dbsize')",
        "return redis.call('keys','s')",
        "return redis.call('sort','l','alpha')",
        "return redis.call('copy','s','s2')",
        "return redis.call('move','s2',3)",
        "return redis.call('swapdb',0,1) and redis.call('swapdb',0,1)",
        "redis.call('select',5) redis.call('set','in5','x') return redis.call('get','in5')",
        "return redis.call('get','in5')",
        "redis.call('set','x1','1') error('after write')",
        "return redis.call('get','x1')",
        "return redis.call('expire','s',100) + redis.call('persist','s')",
        "for i=1,10 do redis.call('rpush','big',i) end return redis.call('lrange','big',0,-1)",
        "local t = {} for i=1,8000 do t[i]='k'..i end return redis.call('exists', unpack(t, 1, 7000))",
        "return redis.call('hset','h2','f',1.5,'g',1e300)",
        "return redis.call('lpush','s','x')",
        "return redis.call('flushall') and redis.call('set','s','x')",
        "return redis.sha1hex('')",
        "return redis.sha1hex(1)",
        "return redis.sha1hex({})",
        "return redis.sha1hex()",
        "return redis.setresp(4)",
        "return redis.setresp()",
        "return redis.log()",
        "return redis.log('a','b')",
        "return redis.log(9,'b')",
        "return redis.set_repl(9)",
        "return redis.set_repl(redis.REPL_NONE)",
        "return redis.acl_check_cmd('foo')",
        "return redis.acl_check_cmd('get','a')",
        "return redis.acl_check_cmd()",
        "return redis.register_function('a',1)",
        "return tostring(redis.breakpoint())",
        "return tostring(redis.replicate_commands())",
    ]);
}

#[test]
fn eval_evalsha_and_script_match_redis() {
    let mut pair = redis_pair(&[]);
    for resp in [Resp::Two, Resp::Three] {
        pair.restart(resp, "");
        prepare(&mut pair);
        for words in [
            &["EVAL", "return 1", "a"][..],
            &["EVAL", "return 1", "-1"],
            &["EVAL", "return 1", "2", "a"],
            &["EVAL", "return 1"],
            &["EVALSHA", "ffff", "0"],
            &["EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0"],
            &["SCRIPT", "LOAD", "return 1"],
            &["EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0"],
            &["EVALSHA", "E0E1F9FABFC9D4800C877A703B823AC0578FF8DB", "0"],
            &["EVALSHA_RO", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0"],
            &["SCRIPT", "EXISTS", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "x"],
            &["EVAL_RO", "return redis.call('set','a','b')", "1", "a"],
            &["EVAL_RO", "return redis.pcall('set','a','b')", "1", "a"],
            &["EVAL_RO", "return redis.call('get','s')", "0"],
            &["SCRIPT", "LOAD", "#!lua flags=xx\nreturn 1"],
            &["EVAL", "#!lua flags=no-writes\nreturn redis.call('set','a','b')", "1", "a"],
            &["EVAL", "#!lua flags=no-writes,allow-oom\nreturn redis.call('get','a')", "1", "a"],
            &["EVAL", "#!lua name=x\nreturn 1", "0"],
            &["EVAL", "#!luax\nreturn 1", "0"],
            &["EVAL", "#!lua", "0"],
            &["EVAL", "#!lua\nreturn redis.call('get','x'),error('a')", "0"],
            &["EVAL_RO", "#!lua\nreturn 1", "0"],
            &["EVAL_RO", "#!lua flags=no-writes\nreturn redis.call('get','a')", "0"],
            &["EVAL", "#!lua flags=allow-stale,no-cluster,allow-cross-slot-keys\nreturn 1", "0"],
            &["SCRIPT", "EXISTS"],
            &["SCRIPT", "FLUSH", "x"],
            &["SCRIPT", "FLUSH", "ASYNC"],
            &["SCRIPT", "FLUSH", "SYNC", "x"],
            &["SCRIPT", "EXISTS", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"],
            &["SCRIPT", "KILL"],
            &["SCRIPT", "DEBUG", "x"],
            &["SCRIPT", "DEBUG", "no"],
            &["SCRIPT", "NOSUB"],
            &["SCRIPT", "LOAD"],
            &["SCRIPT"],
            &["MULTI"],
            &["EVAL", "redis.call('set','m1','x') return redis.call('dbsize') > 0", "0"],
            &["EVAL", "return redis.call('nosuch')", "0"],
            &["GET", "m1"],
            &["SCRIPT", "LOAD", "return 7"],
            &["EXEC"],
            &["SELECT", "3"],
            &["EVAL", "redis.call('select',4) return redis.call('get','s')", "0"],
            &["SET", "where", "db3"],
            &["GET", "where"],
            &["SELECT", "0"],
        ] {
            pair.run(words, &[]);
        }
        pair.run(&["CONFIG", "RESETSTAT"], &[]);
        pair.script(
            r#"
            EVAL "redis.call('get','x') redis.pcall('incr','s') return redis.call('set','n','1')" 0
            EVAL "return redis.call('lpush','s',1)" 0
            EVAL "error('a')" 0
            "#,
        );
        pair.run(&["INFO", "errorstats"], &[]);
    }
    pair.finish();
}

/// Scripts that change blocked clients' lists serve them when they end, as EXEC does.
#[test]
fn blocked_clients_are_served_after_the_script() {
    let mut pair = redis_pair(&[]);
    pair.restart(Resp::Two, "");
    pair.script(
        r#"
        b> BLPOP q 0
        @blocked 1
        EVAL "redis.call('rpush',KEYS[1],'a','b') return redis.call('llen',KEYS[1])" 1 q
        b<
        LRANGE q 0 -1
        b> BLMOVE q2 other LEFT RIGHT 0
        @blocked 1
        EVAL "redis.call('rpush','q2','x') return 1" 0
        b<
        LRANGE other 0 -1
        "#,
    );
    pair.finish();
}

/// Redisson's lock: the scripts that most clients of locks run.
#[test]
fn the_lock_scripts_of_redisson_run_unchanged() {
    const LOCK: &str = "if ((redis.call('exists', KEYS[1]) == 0) or \
        (redis.call('hexists', KEYS[1], ARGV[2]) == 1)) then \
        redis.call('hincrby', KEYS[1], ARGV[2], 1); redis.call('pexpire', KEYS[1], ARGV[1]); \
        return nil; end; return redis.call('pttl', KEYS[1]);";
    const UNLOCK: &str = "if (redis.call('hexists', KEYS[1], ARGV[3]) == 0) then return nil; end; \
        local counter = redis.call('hincrby', KEYS[1], ARGV[3], -1); \
        if (counter > 0) then redis.call('pexpire', KEYS[1], ARGV[2]); return 0; \
        else redis.call('del', KEYS[1]); redis.call('publish', KEYS[2], ARGV[1]); return 1; end; \
        return nil;";
    let mut pair = redis_pair(&[]);
    for resp in [Resp::Two, Resp::Three] {
        pair.restart(resp, "");
        let near = &[Norm::Near(2000)];
        pair.run(&["EVAL", LOCK, "1", "lock", "30000", "me"], &[]);
        pair.run(&["EVAL", LOCK, "1", "lock", "30000", "me"], &[]);
        pair.run(&["EVAL", LOCK, "1", "lock", "30000", "other"], near);
        pair.run(&["HGETALL", "lock"], &[]);
        pair.run(&["EVAL", UNLOCK, "2", "lock", "channel", "0", "30000", "other"], &[]);
        pair.run(&["EVAL", UNLOCK, "2", "lock", "channel", "0", "30000", "me"], &[]);
        pair.run(&["EVAL", UNLOCK, "2", "lock", "channel", "0", "30000", "me"], &[]);
        pair.run(&["EXISTS", "lock"], &[]);
    }
    pair.finish();
}

/// Scripts with undeclared keys run on four event loops alongside other commands, atomically and
/// without deadlock.
#[test]
fn scripts_with_undeclared_keys_are_atomic_on_several_loops() {
    const ACCOUNTS: usize = 16;
    let server = Server::ochre(&["--io-threads", "4"]);
    let mut client = server.client();
    for account in 0..ACCOUNTS {
        client.cmd(&["SET", &format!("account:{account}"), "1000"]);
    }
    let declared = "redis.call('decrby', KEYS[1], ARGV[1]) redis.call('incrby', KEYS[2], ARGV[1]) \
                    return redis.call('get', KEYS[1])";
    let sum = "local sum = 0 for i = 0, 15 do sum = sum + redis.call('get', 'account:' .. i) end \
               return sum";
    at_once(
        8,
        || server.client(),
        |index, mut client| {
            for step in 0..150usize {
                let from = format!("account:{}", (index * 7 + step) % ACCOUNTS);
                let to = format!("account:{}", (index * 3 + step * 5 + 1) % ACCOUNTS);
                // Use a new script each time, so that the server never learns to lock all shards up
                // front.
                let undeclared = format!(
                    "redis.call('decrby', ARGV[1], 5) redis.call('incrby', ARGV[2], 5) \
                     return {index} + {step}"
                );
                let got = match step % 4 {
                    0 => client.cmd(&["EVAL", declared, "2", &from, &to, "3"]),
                    1 => client.cmd(&["EVAL", &undeclared, "0", &from, &to]),
                    2 => client.cmd(&["EVAL", &undeclared, "1", &to, &from, &to]),
                    _ => {
                        let sum = client.cmd(&["EVAL", sum, "0"]);
                        assert_eq!(sum, Value::Integer(16_000));
                        client.cmd(&["MGET", &from, &to])
                    }
                };
                assert!(!matches!(got, Value::Error(_)), "{got:?}");
            }
        },
    );
    assert_eq!(client.cmd(&["EVAL", sum, "0"]), Value::Integer(16_000));
}

/// MONITOR shows the script's command, then what the script runs.
#[test]
fn monitors_see_scripts() {
    let server = Server::ochre(&NO_PASSWORD);
    let mut monitor = server.client();
    let mut client = server.client();
    monitor.cmd(&["MONITOR"]);
    client.cmd(&["EVAL", "return redis.call('get', KEYS[1])", "1", "k"]);
    // Client libraries' tests expect MONITOR to show a failed EVALSHA too.
    client.cmd(&["EVALSHA", "0000000000000000000000000000000000000000", "0"]);
    let mut line = || match monitor.reply() {
        Value::Status(line) => String::from_utf8_lossy(&line).into_owned(),
        other => panic!("{other:?}"),
    };
    assert!(line().ends_with(r#""EVAL" "return redis.call('get', KEYS[1])" "1" "k""#));
    assert!(line().ends_with(r#"[0 lua] "get" "k""#));
    assert!(line().contains(r#""EVALSHA" "0"#));
}

/// CLIENT PAUSE WRITE holds scripts back that may write, and lets the others run.
#[test]
fn a_pause_of_writes_delays_scripts() {
    let server = Server::ochre(&[]);
    let mut control = server.client();
    let mut client = server.client();
    control.cmd(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    let reads = "#!lua flags=no-writes\nreturn 1";
    assert_eq!(client.cmd(&["EVAL", reads, "0"]), Value::Integer(1));
    assert_eq!(client.cmd(&["EVAL_RO", "return 1", "0"]), Value::Integer(1));
    client.send(&["EVAL", "return 1", "0"]);
    assert!(client.reply_within(Duration::from_millis(200)).unwrap().is_none());
    control.cmd(&["CLIENT", "UNPAUSE"]);
    assert_eq!(client.reply(), Value::Integer(1));
}

/// The expected texts are those of Redis 8.8.
#[test]
fn numbers_reach_commands_in_their_shortest_exact_form() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for (number, text) in [("19.99", "19.99"), ("-ARGV[1]", "0"), ("2^60", "1152921504606846976")] {
        let script = format!("return redis.call('ECHO', {number})");
        let reply = client.cmd(&["EVAL", &script, "0", "0"]);
        assert_eq!(reply.bytes().unwrap(), text.as_bytes(), "{number}");
    }
}

/// A script that returns a reply unchanged can hide a wrong conversion, so these look at the value.
#[test]
fn each_kind_of_reply_reaches_lua_as_in_redis() {
    let mut pair = redis_pair(&[]);
    pair.script("SET string 1\nRPUSH list a\nHSET hash f v\nSADD set m\nZADD zset 1.5 m");

    for version in [2, 3] {
        let script = format!(
            "redis.setresp({version}) local reply = redis.pcall(unpack(ARGV)) \
             return type(reply) .. ' ' .. cjson.encode({{reply}})"
        );
        for command in [
            "PING",
            "STRLEN string",
            "GET string",
            "GET missing",
            "LPOP missing 2",
            "XREAD STREAMS missing 0",
            "LRANGE missing 0 -1",
            "LRANGE list 0 -1",
            "MGET string missing string",
            "HGETALL hash",
            "HGETALL missing",
            "SMEMBERS set",
            "ZSCORE zset m",
            "LLEN string",
        ] {
            pair.run(
                &Vec::from_iter(["EVAL", &script, "0"].into_iter().chain(command.split(' '))),
                &[],
            );
        }
    }
    pair.finish();
}
