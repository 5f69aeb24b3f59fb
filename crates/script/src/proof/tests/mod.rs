//! Tests of scripts that stay within KEYS, and of escapes that the analysis must detect.

mod libraries;

use super::*;
use ochre_command::spec::Group;

fn nothing(_: &mut ochre_command::Ctx<'_>) -> ochre_command::Result {
    Ok(())
}

const fn row(name: &'static str, keys: &'static [KeySpec], flags: Flags) -> CommandSpec {
    CommandSpec::new(name, -1, flags, Group::String, nothing).keys(keys)
}

const ONE: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW)];
const ROWS: &[CommandSpec] = &[
    row("get", ONE, Flags::READONLY),
    row("set", ONE, Flags::WRITE),
    row("incr", ONE, Flags::WRITE),
    row("pexpire", ONE, Flags::WRITE),
    row("hmget", ONE, Flags::WRITE),
    row("zadd", ONE, Flags::WRITE),
    row("zcard", ONE, Flags::WRITE),
    row("zremrangebyscore", ONE, Flags::WRITE),
    row("hset", ONE, Flags::WRITE),
    row("del", &[KeySpec::range(1, -1, 1, KeyFlags::RM)], Flags::WRITE),
    row("mset", &[KeySpec::range(1, -1, 2, KeyFlags::OW)], Flags::WRITE),
    row("rename", &[KeySpec::one(1, KeyFlags::RW), KeySpec::one(2, KeyFlags::OW)], Flags::WRITE),
    row("zunion", &[KeySpec::counted(1, KeyFlags::RO)], Flags::READONLY),
    row("keys", &[], Flags::ALL_KEYS),
    row("time", &[], Flags::SESSION),
    row("encoding", &[KeySpec::one(2, KeyFlags::RO)], Flags::READONLY),
    row("object", &[], Flags::empty()).subcommands(&[]),
];

fn lookup(name: &[u8], first: Option<&[u8]>) -> Option<&'static CommandSpec> {
    let name = if name.eq_ignore_ascii_case(b"object") { first? } else { name };
    ROWS.iter().find(|row| name.eq_ignore_ascii_case(row.name.as_bytes()))
}

fn proven(code: &str) -> bool {
    of_script(code.as_bytes(), &lookup) == Proof(Ok(Vec::new()))
}

/// Asserts that a text compiles, so that a typing error cannot be the reason for a refusal.
fn assert_compiles(code: &str) {
    let lua = crate::luau::Interpreter::new(|_| None).unwrap();
    let compiled = lua.protect(|stack| crate::source::compile(stack, code.as_bytes(), b"test"));
    assert_eq!(compiled, Ok(Ok(())), "{code}");
}

/// Replaces `GET(x)` with a command whose key is `x`.
fn expanded(code: &str) -> String {
    let code = code.replace("GET(", "redis.call('get', ");
    assert_compiles(&code);
    code
}

#[test]
fn typical_scripts_are_proven_to_use_only_declared_keys() {
    for code in [
        "return 1",
        "return redis.call('GET', KEYS[1])",
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end",
        "local a, b = KEYS[1], KEYS[2] return redis.call('rename', KEYS[1], KEYS[2])",
        "for i = 1, #KEYS do redis.call('hset', KEYS[i], 'a', KEYS[i] .. 'x') end",
        "redis.call('hset', KEYS[1], unpack(ARGV)) return redis.status_reply('x')",
        "return redis.call('del', unpack(KEYS))",
        "return redis.call('mset', KEYS[1], ARGV[1], KEYS[2], 5)",
        "return {redis.call('time'), redis.REDIS_VERSION, redis.sha1hex('a')}",
        "-- redis.call('get', 'x')\n--[[ redis.call('get', 'x') ]] return [[redis.call('get','x')]]",
        "return redis.call('object', 'encoding', KEYS[1])",
        "local t = {KEYS[1], redis.call('get', KEYS[tonumber(ARGV[1])])} table.insert(t, 1) return t",
        "return redis.call('get', KEYS[1], KEYS[2])",
        "local x = {} x.redis = 1 return x.KEYS",
    ] {
        assert!(proven(code), "{code}");
    }
}

#[test]
fn a_script_that_may_use_undeclared_keys_is_not_proven() {
    for code in [
        "return redis.call('get', ARGV[1])",
        "return redis.call('get', 'x')",
        "return redis.call('get', KEYS[1] .. 'x')",
        "return redis.call('get', (KEYS[1]))",
        "return redis.call(ARGV[1], KEYS[1])",
        "return redis.call('nosuch', KEYS[1])",
        "local c = redis.call return c('get', 'x')",
        "local r = redis return r.call('get', 'x')",
        "return redis['call']('get', KEYS[1])",
        "return redis.call{'get', 'x'}",
        "local k = KEYS k[1] = 'x' return redis.call('get', KEYS[1])",
        "KEYS[1] = 'x' return redis.call('get', KEYS[1])",
        "local x = 1 KEYS[1], x = 'x', 2 return redis.call('get', KEYS[1])",
        "local x x, KEYS[1] = 'x', 2 return redis.call('get', KEYS[1])",
        "local x, y = 1 y, KEYS[1] = 'x', 2 return redis.call('get', KEYS[1])",
        "local function f(KEYS) return redis.call('get', KEYS[1]) end return f({'x'})",
        "return _G.redis.call('get', 'x')",
        "return getfenv().redis",
        "return loadstring('x')",
        "setmetatable(KEYS, {})",
        "local unpack = f return redis.call('del', unpack(KEYS))",
        "return redis.call('mset', KEYS[1], 1, unpack(ARGV))",
        "return redis.call('del', KEYS[1], unpack(ARGV))",
        "return redis.call('rename', KEYS[1], f())",
        "return redis.call('rename', KEYS[1], ...)",
        "return redis.call('zunion', 1, KEYS[1])",
        "return redis.call('keys', '*')",
        "return redis.call('g\\101t', KEYS[1])",
        "return redis.call('get', function() return 1, 2 end)",
        "return redis.call('get', KEYS[1]",
        "return 'unfinished",
        "function unpack() return 'x' end",
        "-- \r return redis.call('get', 'x')",
        "return 0xe+redis.call('get', 'x')",
        "return `{redis.call('get', 'x')}`",
        "return `'{redis.call('get', 'x')}'`",
        "local x = {} x.y, KEYS[1] += 'x'",
        "local x = redis :: any",
        "return '\\\r\n' .. redis.call('get', 'x')",
    ] {
        assert!(!proven(code), "{code}");
    }
}

#[test]
fn scripts_with_aliases_are_proven_to_use_only_declared_keys() {
    for code in [
        "local key = KEYS[1] return GET(key)",
        "local a, n, b = KEYS[1], tonumber(ARGV[1]), KEYS[2]; redis.call('rename', a, b)",
        "local a, b = unpack(KEYS) redis.call('rename', a, b)",
        "for i, key in ipairs(KEYS) do GET(key) end",
        "for _, key in pairs(KEYS) do GET(key) end",
        "for i = 1, #KEYS - 1 do local key = KEYS[i + 1] GET(key) end",
        "local key = KEYS[#KEYS] local function f() return GET(key) end return f()",
        "local key = KEYS[1] local t = {key = 1, [key] = key} t.key = key:upper() GET(key)",
        "local key = KEYS[1] do local key = 'x' key = 'y' end GET(key)",
        "local key = KEYS[1] for key in pairs({}) do end GET(key)",
        "local key = KEYS[1] local key = GET(key)",
        "repeat local key = KEYS[1] until GET(key)",
        "local server, next = ARGV[1], 1 return GET(KEYS[next])",
        "redis.call('rename', unpack(KEYS)) redis.call('mset', unpack(KEYS))",
        "return {KEYS, ARGV}",
        "local key = KEYS[2] if ARGV[1] then key = KEYS[3] end GET(key)",
        "local a, b if ARGV[1] then a, b = KEYS[1], KEYS[2] end redis.call('rename', a, b)",
    ] {
        assert!(proven(&expanded(code)), "{code}");
    }
}

#[test]
fn lock_and_limiter_scripts_are_proven_to_use_only_declared_keys() {
    for code in [
        "local lock, fence = KEYS[1], KEYS[2]
         if redis.call('set', lock, ARGV[1], 'NX', 'PX', ARGV[2]) then
           return redis.call('incr', fence)
         elseif redis.call('get', lock) == ARGV[1] then
           redis.call('pexpire', lock, ARGV[2]); return 0;
         else return nil end",
        "local key = KEYS[1] -- fixed window
         local count = redis.call('INCR', key)
         if count == 1 then redis.call('PEXPIRE', key, tonumber(ARGV[1])) end
         return count <= tonumber(ARGV[2]) and 1 or 0",
        "local key, now, window = KEYS[1], tonumber(ARGV[1]), tonumber(ARGV[2])
         redis.call('zremrangebyscore', key, '-inf', now - window)
         if redis.call('zcard', key) >= tonumber(ARGV[3]) then return {0} end
         redis.call('zadd', key, now, now .. ':' .. math.random()) return {1}",
        "redis.replicate_commands()
         local bucket = KEYS[1]
         local function clamp(n, max) return math.max(0, math.min(n, max)) end
         local now = redis.call('time')[1] * 1e3
         local tokens, at = unpack(redis.call('hmget', bucket, 'tokens', 'at'))
         tokens = clamp((tokens or 10) + (now - (at or now)) * .5, 10)
         while not (tokens < 1) do tokens = tokens - 1 break end
         redis.call('hset', bucket, 'tokens', tokens, 'at', string.format('%d', now))",
    ] {
        assert!(proven(&expanded(code)), "{code}");
    }
}

#[test]
fn false_aliases_are_not_proven() {
    for code in [
        "GET(key)",
        "local key = KEYS[1] key = ARGV[1] GET(key)",
        "local key = ARGV[1] GET(key) key = KEYS[1]",
        "local key key = 'x' GET(key) key = KEYS[1]",
        "local key, n = KEYS[1] n, key = f() GET(key)",
        "local n, key = f() GET(key) key = KEYS[1]",
        "local function f(key) GET(key) key = KEYS[1] end",
        "GET(_VERSION) local _VERSION = KEYS[1]",
        "do local _VERSION = KEYS[1] end GET(_VERSION)",
        "local key = KEYS[1] .. 'x' GET(key)",
        "local key = KEYS[1] or 'x' GET(key)",
        "local key = KEYS[1]\n:upper() GET(key)",
        "local key = KEYS[1]['len'] GET(key)",
        "local key = -KEYS[1] GET(key)",
        "local key = #KEYS[1] GET(key)",
        "local key = ARGV[1] GET(key)",
        "local key = KEYS[1] GET(key .. 'x')",
        "local key = KEYS[1] GET(key:upper())",
        "local key = KEYS[1] key = 'x' GET(key)",
        "local key = KEYS[1] for i = 1, 2 do GET(key) key = 'x' end",
        "local key, n = KEYS[1] n, key = 1, 'x' GET(key)",
        "local key = KEYS[1] local function f() key = 'x' end f() GET(key)",
        "local key = KEYS[1] function key() end GET(key)",
        "local key = KEYS[1] local key = 'x' GET(key)",
        "local key = KEYS[1] local function f(key) GET(key) end f('x')",
        "local key = KEYS[1] for key = 1, 2 do GET(key) end",
        "local key = KEYS[1] for _, key in ipairs(ARGV) do GET(key) end",
        "local key = KEYS[1] repeat local key = 'x' until GET(key)",
        "local key = 'x' repeat local key = KEYS[1] until true GET(key)",
        "local key = 'x' if a then local key = KEYS[1] else GET(key) end",
        "local key = 'x' if a then local key = KEYS[1] elseif GET(key) then end",
        "local key = 'x' local key, y = KEYS[1], GET(key)",
        "local key = 'x' for _, key in ipairs(KEYS) do end GET(key)",
        "local self = KEYS[1] local t = {} function t:f() GET(self) end t.f('x')",
        "local a, key = KEYS[1], 'x' GET(key)",
        "local key, a = 'x', KEYS[1] GET(key)",
        "local a, key = unpack(KEYS), 'x' GET(key)",
        "local a, b, key = unpack(KEYS), f() GET(key)",
        "for key in ipairs(KEYS) do GET(key) end",
        "for i, key in ipairs(KEYS) do GET(i) end",
        "for i, key in ipairs(KEYS) do key = 'x' GET(key) end",
        "for i, key in ipairs(KEYS), ARGV, 0 do GET(key) end",
        "for i, key in ipairs(KEYS and ARGV) do GET(key) end",
        "local ipairs = f for i, key in ipairs(KEYS) do GET(key) end",
        "local function f(pairs) for i, key in pairs(KEYS) do GET(key) end end",
        "ipairs = f for i, key in ipairs(KEYS) do GET(key) end",
        "redis.call('mset', KEYS[1], f'x')",
        "redis.call('mset', KEYS[1], f[[x]])",
        "redis.call('mset', KEYS[1], f{})",
        "redis.call('mset', ARGV[1], unpack(KEYS))",
        "redis.call('del', unpack(KEYS)())",
    ] {
        assert!(!proven(&expanded(code)), "{code}");
    }
}

#[test]
fn a_script_that_changes_or_shares_its_key_list_is_not_proven() {
    for code in [
        "f(KEYS)",
        "f{KEYS}",
        "local t = KEYS",
        "local t = {} t[KEYS] = 1",
        "local _, t = ipairs(KEYS)",
        "local y = f() y, KEYS[1] = 'x', 2",
        "(KEYS)[1] = 'x'",
        "KEYS.x = 'x'",
        "KEYS = ARGV",
        "KEYS:f()",
        "function KEYS.f() end",
        "table.insert(KEYS, 'x')",
        "local KEYS = ARGV",
        "local n = #KEYS ^ x",
        "local n = #KEYS:f()",
        "for k, v in f, KEYS do end",
        "local function unpack(t) t[1] = 'x' end unpack(KEYS)",
    ] {
        for rest in ["GET(KEYS[1])", "local key = KEYS[1] GET(key)"] {
            assert!(!proven(&expanded(&format!("{code} {rest}"))), "{code}");
        }
    }
}

#[test]
fn another_name_of_redis_call_and_next_are_followed() {
    for code in [
        "local rcall = redis.call return rcall('get', KEYS[1])",
        "local a, b = redis.call, server.pcall; local function f() a('time') b('get', KEYS[1]) end",
        "local c = redis.call do local c = type c('get', 'x') end",
        "if next(KEYS) and next(GET(KEYS[1])) then end",
        "for _, key in next, KEYS do GET(key) end",
    ] {
        assert!(proven(&expanded(code)), "{code}");
    }

    for code in [
        "local c = redis.call pcall(c, 'get', 'x')",
        "local c = redis.call local d = c d('get', 'x')",
        "local c = redis.call local t = {c} t[1]('get', 'x')",
        "local c = redis.call; (c)('get', 'x')",
        "local c = redis.call if a then c = f end c('get', 'x')",
        "local c = redis.call if a then function c() end end c('get', 'x')",
        "local c = redis.call for _ in c, 'get', 'x' do end",
        "local c = redis.call or f c('get', 'x')",
        "local c c = redis.call c('get', 'x')",
        "GET(next(KEYS))",
        "for key in next, KEYS do GET(key) end",
        "local next = f for _, key in next, KEYS do GET(key) end",
        "local arg = KEYS[1] local function f(...) GET(arg) end",
    ] {
        assert!(!proven(&expanded(code)), "{code}");
    }
}

fn verdict(code: &str, name: &str) -> Result<(), ProofError> {
    of_script(expanded(code).as_bytes(), &lookup).check(&[b"time", name.as_bytes()], &lookup)
}

#[test]
fn a_name_from_the_arguments_is_checked_at_each_run() {
    for code in
        ["\nredis.call(ARGV[2], KEYS[1], 1)", "local n = ARGV[2]\nredis.call(n, KEYS[1], 1)"]
    {
        assert_eq!(verdict(code, "SET"), Ok(()));
        for (name, reason) in [("rename", UNDECLARED), ("keys", LOOSE), ("object", UNKNOWN_NAME)] {
            assert_eq!(verdict(code, name), Err(ProofError { line: 2, reason }));
        }
    }
}

#[test]
fn a_name_that_may_differ_from_its_argument_is_not_proven() {
    for code in [
        "ARGV[2] = 'keys' redis.call(ARGV[2])",
        "table.remove(ARGV, 1) redis.call(ARGV[1])",
        "local ARGV = {'keys'} redis.call(ARGV[1])",
        "local name = ARGV[1] name = ARGV[2] redis.call(name)",
        "redis.call(ARGV[1 + 1])",
        "redis.call(ARGV[1.5])",
        "redis.call(ARGV[1] .. 'x')",
        "redis.call(KEYS[1])",
        "redis.call(unpack(ARGV))",
    ] {
        assert_eq!(
            verdict(code, "time"),
            Err(ProofError { line: 1, reason: UNKNOWN_NAME }),
            "{code}"
        );
    }
}

#[test]
fn deep_nesting_is_refused_without_overflowing_the_stack() {
    for open in ["(", "{", "f{", "f(", "KEYS[", "function() return ", "redis.register_function{a="]
    {
        assert!(!proven(&format!("return {}", open.repeat(20_000))), "{open}");
    }
    for open in ["do ", "repeat ", "local function f() ", "if a then ", "for a in b do "] {
        assert!(!proven(&open.repeat(20_000)), "{open}");
    }
}

proptest::proptest! {
    #[test]
    fn random_input_never_panics(code in "[a-zKEYS\\[\\]()=,.'\"{} \\n-]{0,80}") {
        let _ = proven(&code);
        let _ = of_library(format!("redis.register_function{code}").as_bytes(), &lookup);
        let _ = proven(&format!("redis.call('get', {code}"));
        let _ = proven(&format!("redis.call({code}) KEYS[{code}]"));
    }
}
