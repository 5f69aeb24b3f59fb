//! Every file that Ochre writes, it can load: the configuration, the ACL file, the sentinel's file
//! and nodes.conf.
//!
//! Each property test sends random commands with awkward arguments, and ignores their refusals. It
//! then has the file written, restarts the process, and compares the state.

use std::collections::BTreeMap;
use std::fs;

use ochre_base::rng::Rng;
use ochre_testkit::{Client, Program, Server, TempDir, free_port, line};

use crate::cluster::nodes::Node;
use crate::sentinel::watch::{Kind, Watcher};
use crate::support::{reply_text, strings_of};
use crate::{PrintSeed, seed};

/// Restarts in each property test.
const ROUNDS: usize = 6;

/// Numbers at the limits of the integer types.
const NUMBERS: &str = "-1 0 1 2 100 65535 65536 2147483647 4294967295 4294967296 \
    9223372036854775807 9223372036854775808 18446744073709551615";

/// Texts that have a meaning in one of the formats, or in none.
const TEXTS: &str = r##""" a B * yes no " " "\t" "\n" "\r" "\x0b" "\x00" "\"" "'" "\\" # , = : @ ( ) [ | %
    "\xe4\xb8\xad" "\xc2\xa0" "\xff" 0.5 1gb ::1"##;

/// A source of awkward commands.
struct Generator {
    rng: Rng,
    _print: PrintSeed,
}

impl Generator {
    fn new() -> Self {
        let seed = seed();
        Self { rng: Rng::new(seed), _print: PrintSeed(seed) }
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize].clone()
    }

    /// Splits a template into arguments. Replaces each `$` by a number, and each `?` by a text.
    fn fill(&mut self, template: &str) -> Vec<Vec<u8>> {
        let mut expand = |byte| match byte {
            b'$' => self.pick(&line::words(NUMBERS)),
            b'?' => self.pick(&line::words(TEXTS)),
            _ => vec![byte],
        };
        template.split(' ').map(|word| word.bytes().flat_map(&mut expand).collect()).collect()
    }

    /// Sends `prefix` with one of the templates.
    fn send(&mut self, client: &mut Client, prefix: &str, templates: &[&str]) {
        let template = self.pick(templates);
        client.cmd(&self.fill(&format!("{prefix} {template}")));
    }
}

/// Starts a server on the file `ochre.conf` of a directory.
fn start(dir: &TempDir, options: &[&str]) -> Server {
    dir.server(&[&[dir.join("ochre.conf").to_str().unwrap()], options].concat())
}

fn dir_with(configuration: &str) -> TempDir {
    let dir = TempDir::new("written");
    fs::write(dir.join("ochre.conf"), format!("bind 127.0.0.1\n{configuration}\n")).unwrap();
    dir
}

/// The directives and their values, without those that open ports or could lock the test out.
fn directives(client: &mut Client) -> BTreeMap<String, String> {
    const LEFT_OUT: &str = "port tls-port metrics-port console-port requirepass maxclients \
        maxmemory-clients timeout oom-score-adj";

    let all = strings_of(&client.line("CONFIG GET *"));
    let pairs = all.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone()));
    pairs.filter(|(name, _)| !LEFT_OUT.split(' ').any(|it| it == name)).collect()
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_rewritten_configuration_loads_with_the_same_values() {
    let mut generator = Generator::new();

    for _ in 0..ROUNDS {
        let dir = dir_with("");
        let server = start(&dir, &[]);
        let mut client = server.client();
        for name in directives(&mut client).keys().filter(|name| *name != "bind") {
            for _ in 0..4 {
                let template = generator.pick(&["$", "$", "?", "???", "$ $", "$ $ $", "yes", "no"]);
                let value = generator.fill(template).join(&b' ');
                client.cmd(&[&b"CONFIG"[..], b"SET", name.as_bytes(), &value]);
            }
        }

        assert_eq!(client.shown("CONFIG REWRITE"), "OK");
        let before = directives(&mut client);
        drop(server);

        for (name, value) in directives(&mut start(&dir, &[]).client()) {
            assert_eq!(value, before[&name], "{name}");
        }
    }
}

/// Changes random users, stores them with the command `save`, and restarts.
fn users_survive(dir: &TempDir, save: &str) {
    const RULES: &str = "on;off;nopass;>??;reset;resetkeys;allkeys;~?;~??;%R~?;%W~?;%R~*;%W~*;%RW~*;\
        &??;allchannels;resetchannels;+@all;-@write;+get;-config|set;+select|??;+json.??;-ft.?;\
        +debug|?;db=$;db=$,$;resetdbs;(~?? +get);(%RW~* ~? );(&? +select|?? );();clearselectors;???";

    let rules = Vec::from_iter(RULES.split(';'));
    let mut generator = Generator::new();
    let mut server = start(dir, &[]);

    for _ in 0..ROUNDS {
        let mut client = server.client();
        for _ in 0..400 {
            generator.send(&mut client, "ACL SETUSER ?", &rules);
        }

        assert_eq!(client.shown(save), "OK");
        let before = strings_of(&client.line("ACL LIST"));
        drop(server);

        server = start(dir, &[]);
        assert_eq!(strings_of(&server.client().line("ACL LIST")), before);
    }
}

#[test]
fn a_saved_acl_file_loads_with_the_same_users() {
    let dir = dir_with("aclfile users.acl");
    fs::write(dir.join("users.acl"), "").unwrap();
    users_survive(&dir, "ACL SAVE");
}

#[test]
fn a_rewritten_configuration_loads_with_the_same_users() {
    users_survive(&dir_with(""), "CONFIG REWRITE");
}

#[test]
fn the_last_deleted_user_leaves_the_configuration() {
    let dir = dir_with("user eve on nopass");
    let server = start(&dir, &[]);
    assert_eq!(server.client().integer("ACL DELUSER eve"), 1);
    assert_eq!(server.client().shown("CONFIG REWRITE"), "OK");
    drop(server);

    assert_eq!(start(&dir, &[]).client().shown("ACL USERS"), r#"["default"]"#);
}

#[test]
fn users_of_an_included_file_and_of_an_option_survive_a_rewrite() {
    let included = dir_with("user ann on nopass");
    let dir = dir_with(&format!("include {}", included.join("ochre.conf").display()));

    for password in ["old", "new"] {
        let server = start(&dir, &["--user", "bob", "on", &format!(">{password}")]);
        assert_eq!(server.client().shown("AUTH ann any"), "OK");
        assert_eq!(server.client().shown(&format!("AUTH bob {password}")), "OK");
        assert_eq!(server.client().shown("CONFIG REWRITE"), "OK");
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_file_that_is_too_large_to_load_is_not_written() {
    let dir = dir_with("");
    let server = start(&dir, &[]);
    let mut client = server.client();

    // Each line break takes two bytes in the file.
    client.cmd(&["CONFIG", "SET", "masterauth", &"\n".repeat(32 << 20)]);
    assert!(client.shown("CONFIG REWRITE").contains("larger than 64 MB"));
}

/// Has a sentinel write its file, and returns the sorted lines.
fn flushed(watcher: &Watcher) -> Vec<String> {
    assert_eq!(watcher.client().shown("SENTINEL FLUSHCONFIG"), "OK");
    let mut lines = Vec::from_iter(watcher.file().lines().map(str::to_owned));

    // A start raises the current epoch to the highest of the others.
    lines.retain(|line| !line.starts_with("sentinel current-epoch"));
    lines.sort();
    lines
}

#[test]
fn the_file_of_a_sentinel_loads_with_the_same_state() {
    const COMMANDS: &str = "MONITOR ? 127.0.0.1 1 4294967295;REMOVE ?;RESET ??;SET ? auth-pass ??;\
        SET m auth-pass ??;SET m auth-user ??;SET m rename-command ? ??;SET m parallel-syncs $;\
        SET m down-after-milliseconds $;SET m failover-timeout $;\
        SET m master-reboot-down-after-period $;CONFIG SET announce-ip ??;CONFIG SET announce-port $;\
        CONFIG SET sentinel-user ??;CONFIG SET sentinel-pass ??;CONFIG SET announce-hostnames ?;\
        CONFIG SET loglevel nothing;IS-MASTER-DOWN-BY-ADDR 127.0.0.1 1 $ ??";
    const HELLOS: [&str; 2] = ["127.0.0.1,$,??,$,m,127.0.0.1,$,$", "?,$,??,$,?,::1,1,$"];

    let commands = Vec::from_iter(COMMANDS.split(';'));
    let mut generator = Generator::new();

    for _ in 0..ROUNDS {
        // The quorum is never reached, so only commands change the state.
        let mut watcher = Watcher::new(Kind::Ochre, 1, 1000, &[]);
        let mut client = watcher.client();
        for _ in 0..50 {
            generator.send(&mut client, "SENTINEL", &commands);
            generator.send(&mut client, "PUBLISH __sentinel__:hello", &HELLOS);
            generator.send(&mut client, "ACL SETUSER ?", &["&??", "+sentinel|set", ">?"]);
        }

        let before = flushed(&watcher);
        watcher.stop();
        watcher.start();
        assert_eq!(flushed(&watcher), before);
    }
}

#[test]
fn a_sentinel_restarts_with_an_included_primary_and_an_unresolved_name() {
    let included = dir_with("sentinel monitor n 127.0.0.1 1 9\nsentinel rename-command n A b");
    let include = format!("include {}", included.join("ochre.conf").display());
    let lines = [&include, "sentinel resolve-hostnames yes", "sentinel known-replica m a..b 1"];
    let mut watcher = Watcher::new(Kind::Ochre, 1, 9, &lines);

    let mut client = watcher.client();
    client.line("PUBLISH __sentinel__:hello 127.0.0.1,3,abcd,1,n,127.0.0.1,2,1");
    assert_eq!(client.shown("SENTINEL CONFIG SET resolve-hostnames no"), "OK");

    let before = flushed(&watcher);
    watcher.stop();
    watcher.start();
    assert_eq!(flushed(&watcher), before);
}

#[test]
fn the_file_of_a_cluster_node_loads_with_the_same_identity_and_epochs() {
    const COMMANDS: &str = "ADDSLOTS $;ADDSLOTSRANGE $ $;DELSLOTS $;SET-CONFIG-EPOCH $;BUMPEPOCH;\
        SETSLOT $ IMPORTING PEER;SETSLOT $ MIGRATING PEER;SETSLOT $ NODE PEER;SETSLOT $ STABLE";

    let mut generator = Generator::new();
    let state = |node: &Node| [node.id(), node.info("cluster_current_epoch")];

    for _ in 0..ROUNDS {
        let mut node = Node::start(&Program::Ochre);
        let mut client = node.client();
        generator.send(&mut client, "CLUSTER", &["SET-CONFIG-EPOCH $"]);

        let names = strings_of(&client.line("CONFIG GET cluster-announce-* availability-zone"));
        for name in names.iter().step_by(2).cycle().take(60) {
            generator.send(&mut client, &format!("CONFIG SET {name}"), &["$", "?", "??"]);
        }

        // No node answers, so the peer stays in its handshake.
        node.ok("CONFIG SET cluster-node-timeout 600000");
        node.ok(&format!("CLUSTER MEET 127.0.0.1 1 {}", free_port()));
        let nodes = reply_text(&mut client, &["CLUSTER", "NODES"]);
        let peer = nodes.lines().find(|line| line.contains("handshake")).unwrap();
        let commands = COMMANDS.replace("PEER", &peer[..40]);
        for _ in 0..40 {
            generator.send(&mut client, "CLUSTER", &Vec::from_iter(commands.split(';')));
        }

        node.ok("CLUSTER SAVECONFIG");
        node.ok("CONFIG REWRITE");
        let before = state(&node);
        node.restart();
        assert_eq!(state(&node), before);
    }
}
