//! Tests of the operations allowed while a function library loads.

use super::*;

#[test]
fn libraries_register_functions() {
    let mut vm = vm();
    let functions = load(
        &vm,
        "local n = 0
         redis.register_function('f', function(keys, args) n = n + 1 return {n, keys[1], args[1]} end)
         redis.register_function{function_name='g', callback=function() return KEYS end,
            description='d', flags={'no-writes','allow-oom'}}
         redis.register_function('h', function() return redis.call('nosuch') end)
         redis.register_function('s', function() return loadstring('return _G')() == _G end)",
    )
    .unwrap();
    let facts: Vec<_> = functions.iter().map(|f| (f.name.as_str(), f.flags.0)).collect();
    assert_eq!(facts, [("f", 0), ("g", 3), ("h", 0), ("s", 0)]);
    assert_eq!(functions[1].description.as_deref(), Some("d"));
    let mut call = |at: usize| {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Protocol::Resp2);
        let entry = Callee { entry: Entry::Function, name: functions[at].name.as_bytes() };
        let callback = &functions[at].callback;
        let (_, done) = vm.run(Fake::default(), callback, entry, &[b"k"], &[b"a"], &mut reply);
        match done {
            Done::Replied => String::from_utf8_lossy(&out).replace("\r\n", " "),
            Done::Failed { text, .. } => String::from_utf8_lossy(&text).into_owned(),
        }
    };
    assert_eq!(call(0), "*3 :1 $1 k $1 a ");
    assert_eq!(call(0), "*3 :2 $1 k $1 a ");
    assert_eq!(
        call(1),
        "ERR user_function:4: Script attempted to access nonexistent global variable 'KEYS' script: g, on @user_function:4."
    );
    assert_eq!(
        call(2),
        "ERR Unknown Redis command called from script script: h, on @user_function:6."
    );
    assert_eq!(call(3), ":1 ");
}

#[test]
fn invalid_libraries_are_refused() {
    let vm = vm();
    let registering = |rest: &str| format!("ERR Error registering functions: ERR {rest}");
    for (code, error) in [
        ("", "ERR No functions registered".to_owned()),
        (
            "syntax err",
            "ERR Error compiling function: user_function:2: '=' expected near 'err'".to_owned(),
        ),
        (
            "redis.call('get','a')",
            registering(
                "user_function:2: Script attempted to access nonexistent global variable 'call'",
            ),
        ),
        (
            "local a = x",
            registering(
                "user_function:2: Script attempted to access nonexistent global variable 'x'",
            ),
        ),
        (
            "getmetatable(_G)",
            registering(
                "user_function:2: Script attempted to access nonexistent global variable 'getmetatable'",
            ),
        ),
        ("x=1", registering("user_function:2: Attempt to modify a readonly table")),
        (
            "redis.register_function('f')",
            registering(
                "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            ),
        ),
        (
            "redis.register_function('f',1)",
            registering("second argument to redis.register_function must be a function"),
        ),
        (
            "redis.register_function({},function() end)",
            registering("first argument to redis.register_function must be a string"),
        ),
        (
            "redis.register_function(1,2,3)",
            registering("wrong number of arguments to redis.register_function"),
        ),
        ("redis.register_function('a b',function() end)", registering(crate::shebang::BAD_NAME)),
        (
            "redis.register_function('f',function() end) redis.register_function('f',function() end)",
            registering("Function already exists in the library"),
        ),
        (
            "redis.register_function{function_name='f', callback=function() end, flags={'xx'}}",
            registering("unknown flag given"),
        ),
        (
            "redis.register_function{function_name='f', callback=function() end, flags='xx'}",
            registering(
                "flags argument to redis.register_function must be a table representing function flags",
            ),
        ),
        (
            "redis.register_function{function_name='f', callback=function() end, foo=1}",
            registering("unknown argument given to redis.register_function"),
        ),
        (
            "redis.register_function{callback=function() end}",
            registering("redis.register_function must get a function name argument"),
        ),
        (
            "redis.register_function{function_name='f'}",
            registering("redis.register_function must get a callback argument"),
        ),
        ("while true do end", registering("FUNCTION LOAD timeout")),
    ] {
        assert_eq!(load(&vm, code).err(), Some(error), "{code}");
    }
    assert_eq!(load(&vm, "redis.register_function(1,function() end)").unwrap()[0].name, "1");
}
