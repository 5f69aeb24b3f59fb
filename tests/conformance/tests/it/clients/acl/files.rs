//! Users in the ACL file and in the configuration file.

use std::path::PathBuf;

use ochre_testkit::line::words;
use ochre_testkit::transcript::recorded;
use ochre_testkit::{Program, Server, TempDir};

use crate::peers::personality::{FAMILIES, Side};
use crate::support::write_script;

/// Ochre and each family start with the same ACL file and change it in the same way.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_acl_file_is_loaded_and_saved_as_in_redis_and_valkey() {
    for (compat, program) in FAMILIES {
        let files = ["ours.acl", "theirs.acl"].map(|name| {
            std::env::temp_dir().join(format!("ochre-{}-{compat}-{name}", std::process::id()))
        });
        let put = |text: &str| files.iter().for_each(|file| std::fs::write(file, text).unwrap());
        put("user x on nopass +get ~*\nuser w on nopass +@all ~* &foo\n");
        let names = files.each_ref().map(|file| file.to_str().unwrap());
        let mut sides = [
            Side::new(&Program::Ochre, &["--aclfile", names[0], "--compat", compat]),
            Side::new(&program, &["--aclfile", names[1]]),
        ];
        let mut both = |line: &str| {
            let (name, command) = line.split_once(": ").unwrap_or(("", line));
            let args = words(command);
            let mut at = 0;
            let [ours, theirs] = sides.each_mut().map(|side| {
                at += 1;
                side.run(name, &args).replace(names[at - 1], "FILE")
            });
            assert_eq!(ours, theirs, "{compat}> {line}");
        };
        both("ACL LIST");
        both("x: AUTH x p");
        both("w: AUTH w p");
        both("w: SUBSCRIBE foo");
        both("ACL LOAD");
        both("x: GET k");
        both("w: PING");
        both("ACL SETUSER x (~q +@read) >p");
        both("ACL SAVE");
        let saved = files.each_ref().map(|file| std::fs::read_to_string(file).unwrap());
        if compat != "redis-7.0" {
            assert_eq!(saved[0], saved[1]);
        }
        both("ACL LOAD");
        both("ACL USERS");
        for text in [
            "user x on ~k nosuch",
            "user x on ~k\nuser x off",
            "foo x",
            if compat == "redis-8" { "# c" } else { "" },
            "user",
            "user x on )",
            "user x on +get|",
            "user a b c",
            "user default off\nuser x on\r\nuser z on +@nosuch",
            "user x on ~k\n user",
            "user \"x y\" on",
            "  user x  on   ~k  ",
            "\n\n",
            "user default on +@all ~* nopass\nuser d2 on (+get)",
            "user default on +@all ~* nopass\nuser w on nopass +set",
        ] {
            put(text);
            both("ACL LOAD");
            both("ACL LIST");
        }
        for file in &files {
            std::fs::remove_file(file).unwrap();
        }
        both("ACL LOAD");
    }
}

/// Starts a server with `text` as its configuration file in `dir`. Returns the server and the file's path.
fn with_file(
    dir: &TempDir,
    program: &Program,
    compat: Option<&str>,
    text: &str,
) -> (Server, PathBuf) {
    let file = dir.join("redis.conf");
    std::fs::write(&file, text).unwrap();
    let launcher = dir.join("launch.sh");
    let binary = program.find().unwrap();
    let file_name = file.display();
    let compat = compat.map(|name| format!(" --compat {name}")).unwrap_or_default();
    write_script(&launcher, &format!("exec {} {file_name} \"$@\"{compat}", binary.display()));
    (Server::start(&Program::At(launcher), &[]), file)
}

#[test]
fn users_of_the_configuration_file_are_loaded_and_rewritten() {
    const TEXT: &str = "# first\nuser default on nopass ~* &* +@all -flushdb\nmaxclients 50\n\
                        user b on >pw (~a +get)\n";
    for (compat, program) in FAMILIES {
        let observe = |program, compat| {
            let dir = TempDir::new("users");
            let (server, file) = with_file(&dir, &program, compat, TEXT);
            let mut client = server.client();
            let mut seen = vec![client.shown("FLUSHDB"), client.shown("ACL LIST")];
            client.line("ACL SETUSER two on >p +get");
            client.line("ACL DELUSER b");
            client.line("ACL SETUSER three");
            seen.push(client.shown("CONFIG REWRITE"));
            drop(client);
            let text = std::fs::read_to_string(&file).unwrap();
            seen.extend(text.lines().filter(|line| line.starts_with("user ")).map(str::to_owned));
            assert!(text.starts_with("# first\nuser default"), "{text}");
            let (again, _) = with_file(&dir, &program, compat, &text.replace("daemonize yes", ""));
            seen.push(again.client().shown("ACL LIST"));
            seen
        };
        let theirs = recorded(TEXT, || observe(program, None));
        assert_eq!(observe(Program::Ochre, Some(compat)), theirs, "{compat}");
    }
}

/// CONFIG REWRITE adds no users that were not configured, and keeps a single password line.
#[test]
fn a_configuration_without_users_gets_none() {
    let dir = TempDir::new("users");
    let (server, file) = with_file(&dir, &Program::Ochre, None, "requirepass one\n");
    let mut client = server.client();
    client.line("AUTH one");
    client.line("CONFIG SET requirepass two");
    assert_eq!(client.shown("CONFIG REWRITE"), "OK");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains("requirepass \"two\"") && !text.contains("user "), "{text}");
    client.line("ACL SETUSER more on nopass");
    assert_eq!(client.shown("CONFIG REWRITE"), "OK");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains("\nuser default on") && text.contains("\nuser more on nopass"), "{text}");
}

#[test]
fn users_with_quotes_survive_config_rewrite() {
    let dir = TempDir::new("users");
    let (server, file) = with_file(&dir, &Program::Ochre, None, "");
    let mut client = server.client();
    for (name, rule) in [("o'hara", "&it's"), ("", "on"), ("\"a", "(~b\"\\* +get)")] {
        assert_eq!(client.cmd(&["ACL", "SETUSER", name, rule]).error(), None);
    }
    assert_eq!(client.shown("CONFIG REWRITE"), "OK");
    let (again, _) =
        with_file(&dir, &Program::Ochre, None, &std::fs::read_to_string(&file).unwrap());
    assert_eq!(again.client().shown("ACL LIST"), client.shown("ACL LIST"));
}
