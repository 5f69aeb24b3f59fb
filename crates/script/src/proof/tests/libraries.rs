//! Tests of the verdicts on the functions of a library.

use super::*;

/// The confined functions of a library, in lower case and separated by spaces.
/// `REG` abbreviates the registration.
fn confined(code: &str) -> String {
    let code = expanded(&code.replace("REG", "redis.register_function"));
    let proofs = of_library(code.as_bytes(), &lookup).0.unwrap_or_default();
    let proven = proofs.iter().filter(|(_, proof)| proof.0 == Ok(Vec::new()));
    Vec::from_iter(proven.map(|(name, _)| String::from_utf8_lossy(name))).join(" ")
}

#[test]
fn typical_functions_are_proven_to_use_only_declared_keys() {
    for code in [
        "REG('f', function() return 1 end)",
        "REG('f', function(keys, args) return GET(keys[1]) end)",
        "REG('f', function(KEYS, ARGV) return redis.call('del', unpack(KEYS)) end)",
        "local function f(k) for _, key in ipairs(k) do GET(key) end end REG('f', f)",
        "local f = function(keys, ...) local key = keys[#keys] GET(key) end REG('f', f)",
        "local function f(keys) GET(keys[1]) end
         REG{function_name='f', callback=f, flags={'no-writes'}}",
        "server.register_function({callback=function(k) GET(k[1]) end; function_name='f',})",
        "local calls = 0
         local function now() return redis.call('time')[1] end
         local function limit(keys, args)
           if #keys ~= 1 then return redis.error_reply('one key') end
           local key = keys[1]
           calls = calls + 1
           redis.call('zadd', key, now(), calls)
           return redis.call('zcard', key) <= tonumber(args[1])
         end
         REG('f', limit)",
    ] {
        assert_eq!(confined(code), "f", "{code}");
    }
}

#[test]
fn a_function_that_may_use_undeclared_keys_is_not_proven() {
    for code in [
        "REG('f', function(keys, args) GET(args[1]) end)",
        "local key REG('f', function(keys) GET(key) key = keys[1] end)",
        "REG('f', function(args, keys) GET(keys[1]) end)",
        "REG('f', function(keys, keys) GET(keys[1]) end)",
        "REG('f', function(keys) GET(keys) end)",
        "REG('f', function() GET(KEYS[1]) end)",
        "REG('f', function(keys, args) keys = args GET(keys[1]) end)",
        "REG('f', function(keys, args) local keys = args GET(keys[1]) end)",
        "REG('f', function(keys) keys[1] = 'x' GET(keys[1]) end)",
        "REG('f', function(keys) table.insert(keys, 1, 'x') GET(keys[1]) end)",
        "REG('f', function(keys) pcall(function() keys[1] = 'x' end) GET(keys[1]) end)",
        "local old REG('f', function(keys) old = old or keys[1] GET(old) end)",
        "local old REG('f', function(keys) old = old or keys GET(old[1]) end)",
        "local g REG('f', function(keys) g = g or function() GET(keys[1]) end g() end)",
        "local g REG('f', function(k) local a = k[1] g = g or function() GET(a) end g() end)",
        "local function g(keys) GET(keys[1]) end REG('f', function(k, args) g(args) end)",
        "local function f(keys, args) GET(keys[1]) f(args) end REG('f', f)",
        "local function f(k) GET(k[1]) end REG('f', f) REG('g', function(k, a) f(a) end)",
        "local function f(k) GET(k[1]) end REG('f', f) REG('g', function() coroutine.wrap(f) end)",
        "local function f(k) GET(k[1]) end local t = {f} REG('f', f)",
        "local function f(k) GET(k[1]) end local g = f REG('f', f) REG('g', g)",
        "local function f(k) end f = function(k, a) GET(a[1]) end REG('f', f)",
        "local function f(k) end function f(k, a) GET(a[1]) end REG('f', f)",
        "local function f(k) GET(k[1]) end REG('f', wrap(f))",
        "REG('f', wrap(function(k) GET(k[1]) end))",
        "local t = {} function t:f(keys) GET(keys[1]) end REG('f', t.f)",
        "local t = {function_name='f', callback=function(k) GET(k[1]) end} REG(t)",
        "local function g() GET('x') end REG{function_name='f', callback=h, callback=g}",
        "local function g() GET('x') end REG{function_name='f', callback=h, ['callback']=g}",
        "REG{function_name='f', callback=function() GET('x') end, function_name='g'}",
        "if a then REG('f', function() end) else REG('f', function() GET('x') end) end",
        "REG('f', function() end) REG('F', function() GET('x') end)",
        "if a then REG('f', function() end) end REG('f' .. '', function() GET('x') end)",
        "if a then REG('f', function() end) end REG('\\102', function() GET('x') end)",
        "local add = REG add('f', function(k) GET(k[1]) end)",
        "local call REG('f', function() call('get', 'x') end) REG('g', function() call = redis.call end)",
        "local h REG('f', function() h() end) REG('g', function(k) h = function() GET(k[1]) end end)",
        "local unpack = g REG('f', function(k) redis.call('del', unpack(k)) end)",
        "REG('f', function() return loadstring('x')() end)",
    ] {
        assert_eq!(confined(code), "", "{code}");
    }
}

#[test]
fn functions_are_judged_separately() {
    let code = "local function good(keys) GET(keys[1]) end
        local function bad(keys, args) GET(args[1]) end
        REG('A', good) REG('b', bad) REG('c', good) REG('d', bad)
        REG('e', function(keys) keys[1] = 'x' GET(keys[1]) end)
        REG('f', function(keys) return keys end)
        REG('g', function() return redis.call('keys', '*') end)";
    assert_eq!(confined(code), "a c f");
}
