//! Runs the `console` blocks of the README and the task pages. `cargo xtask tidy` checks their links.
//!
//! Each command must succeed, and print the lines that the page shows. It is repeated until it does,
//! as a reader would. The hosts and ports of a page stand for those of the test's servers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Program, Server, TempDir, free_port};

use crate::group_peers::Node;
use crate::{CLI, cli, command, run};

/// The password in the examples.
const PASSWORD: &str = "a-long-secret";

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}

/// The text of each block in `language` on a page.
fn blocks(page: &Path, language: &str) -> Vec<String> {
    let text = std::fs::read_to_string(page).unwrap();
    let fence = format!("```{language}");
    assert!(text.contains(&fence), "{} has no such block", page.display());
    text.split(&fence).skip(1).map(|rest| rest.split("```").next().unwrap().to_owned()).collect()
}

/// Whether `output` has the line that a page shows. In a table, the widths and the counters may differ.
fn has_line(output: &str, shown: &str) -> bool {
    let is_number = |word: &str| word.parse::<u64>().is_ok();
    let is_same_row = |line: &str| {
        let [cells, expected] = [line, shown].map(|it| Vec::from_iter(it.split_whitespace()));
        cells.len() == expected.len()
            && cells.iter().zip(&expected).all(|(a, b)| a == b || is_number(a) && is_number(b))
    };
    shown == "..."
        || output.contains(shown)
        || shown.contains("   ") && output.lines().any(is_same_row)
}

/// Runs the commands of a block. `ochre-cli` gets `port` by default, and the answer "yes" to any question.
fn follow_block(page: &Path, block: &str, port: u16) {
    let mut exports = String::new();
    for step in block.split("\n$ ").skip(1) {
        let (line, shown) = step.split_once('\n').unwrap_or((step, ""));
        if line.starts_with("export ") {
            exports += &format!("{line}; ");
        }
        let line = line.replace("cargo run --quiet --bin ochre-cli --", "ochre-cli");
        let line = line.replace("ochre-cli", &format!("{CLI} --no-raw -p {port}"));

        let mut shell = command("bash", "-o pipefail -c");
        shell.arg(format!("{exports}{line}"));
        // A terminal echoes the answer, but a pipe does not.
        let answer = if shown.contains("): yes") { "yes\n" } else { "" };
        let shown = shown.replace("): yes", "):");
        let mut outputs = BTreeSet::new();
        wait_until(&format!("{}: {step}", page.display()), || {
            let ran = run(&mut shell, answer.as_bytes());
            // Only a test that fails shows this.
            if outputs.insert(format!("{ran:?}")) {
                println!("$ {line}\n{}{}", ran.output, ran.errors);
            }
            // The page allows keys that change all the time, for which a comparison ends with 2.
            let has_passed =
                ran.code == Some(0) || ran.code == Some(2) && line.contains("--compare");
            has_passed && shown.lines().all(|line| has_line(&ran.output, line))
        });
    }
}

/// Follows a page about one or two servers, whose ports it calls 6379 and 6380.
fn follow_page(page: &Path, ports: [u16; 2]) {
    for block in blocks(page, "console") {
        let block = block.replace("6379", "{0}").replace("6380", &ports[1].to_string());
        follow_block(page, &block.replace("{0}", &ports[0].to_string()), ports[0]);
    }
}

/// Three machines with a configuration file of a page. Each has its own ports on loopback.
struct Machines {
    page: PathBuf,
    hosts: Vec<Host>,
}

struct Host {
    node: Node,
    /// The lines of its configuration file.
    lines: String,
    /// Each port of the page, with the one that stands for it. The first is `port`.
    ports: Vec<(&'static str, u16)>,
}

impl Machines {
    /// Takes the page's first file that has `directive`.
    fn start(page: &str, directive: &str, names: &[&'static str]) -> Self {
        let page = docs().join(page);
        let file = blocks(&page, "text").into_iter().find(|it| it.contains(directive));
        let file = file.unwrap().replace(PASSWORD, "sesame");
        let ports = [(); 3].map(|()| Vec::from_iter(names.iter().map(|it| (*it, free_port()))));
        let peers = Vec::from_iter(ports.iter().map(|it| format!("127.0.0.1:{}", it[0].1)));

        let hosts = ports.map(|ports| {
            let translate = |line: &str| match line.split_once(' ') {
                Some(("bind", _)) | None => None,
                Some(("group-peers", _)) => Some(format!("group-peers {}", peers.join(" "))),
                Some((name, value)) => match ports.iter().find(|it| it.0 == value) {
                    Some((_, port)) => Some(format!("{name} {port}")),
                    None => Some(line.to_owned()),
                },
            };
            let lines = Vec::from_iter(file.lines().filter_map(translate)).join("\n");
            Host { node: Node::new(ports[0].1, &lines), lines, ports }
        });
        Self { page, hosts: hosts.into() }
    }

    /// Waits for a leader, and renames the hosts so that it has the place `at` among `a`, `b` and `c`.
    fn name_leader(&mut self, at: usize) {
        let leads = |host: &mut Host| {
            host.node.server.is_alive() && host.node.field("sync_state") == "leader"
        };
        let leader = wait_for("a node leads", || self.hosts.iter_mut().position(leads));
        self.hosts.swap(at, leader);
    }

    /// Runs one of the page's `console` blocks.
    fn follow(&self, index: usize) {
        let mut block = blocks(&self.page, "console").remove(index).replace(PASSWORD, "sesame");
        block = block.replace("REPLICA_HOST", "b");

        for (name, host) in ["a", "b", "c"].iter().zip(&self.hosts) {
            for (shown, port) in &host.ports {
                block = block
                    .replace(&format!("-h {name} -p {shown}"), &format!("-p {port}"))
                    .replace(&format!("{name}:{shown}"), &format!("127.0.0.1:{port}"))
                    .replace(
                        &format!("\"{name}\"\n2) \"{shown}\""),
                        &format!("\"127.0.0.1\"\n2) \"{port}\""),
                    );
            }
            let (_, default) = host.ports.iter().find(|it| it.0 == "6379").unwrap();
            block = block.replace(&format!("-h {name} "), &format!("-p {default} "));
        }
        follow_block(&self.page, &block, self.hosts[0].node.server.port());
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_group_starts_fails_over_and_is_founded_again_as_its_page_shows() {
    for page in ["group.md", "zh-CN/group.md"] {
        let mut machines = Machines::start(page, "group-peers", &["6380", "6379"]);
        machines.name_leader(0);
        machines.follow(0);

        machines.hosts[0].node.server.kill();
        machines.follow(1);

        // Two nodes lose their files. The third is a follower, from which they cannot copy.
        machines.name_leader(1);
        machines.hosts[1].node.server.kill();
        for host in &mut machines.hosts[..2] {
            host.node = Node::new(host.ports[0].1, &host.lines);
        }
        machines.hosts[2].node.awaits_advice("--group found");
        machines.follow(2);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn the_ports_for_one_address_and_for_sentinel_clients_work_as_their_pages_show() {
    for page in ["group.md", "zh-CN/group.md"] {
        let mut machines = Machines::start(page, "sentinel-port", &["6379", "26379"]);
        machines.name_leader(1);
        machines.follow(3);

        let machines = Machines::start(page, "sync-timeout", &["6380", "6379"]);
        let follow = format!("REPLICAOF 127.0.0.1 {}", machines.hosts[0].node.server.port());
        machines.hosts[1].node.server.client().ok(&follow);
        machines.follow(4);
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn a_live_server_is_replaced_and_put_back_without_a_lost_write() {
    let peers = [Program::Redis7, Program::Redis("redis88")];
    let pages = ["switch.md", "zh-CN/switch.md"];
    for (peer, page) in peers.iter().flat_map(|it| pages.map(|page| (it, page))) {
        let options = ["--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
        let servers = [Server::start(peer, &options), Server::ochre(&options)];
        let mut writers = servers.each_ref().map(|server| {
            let mut client = server.client();
            client.line("ACL SETUSER shop on >secret ~orders +incr");
            client.line("AUTH shop secret");
            client
        });
        // The application turns to the other server when its own refuses a write.
        let is_over = AtomicBool::new(false);
        let mut at = 0;
        let accepted = std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut accepted = 0;
                while !is_over.load(Ordering::SeqCst) {
                    match writers[at].line("INCR orders").integer() {
                        Some(_) => accepted += 1,
                        None => at = 1 - at,
                    }
                    std::thread::sleep(std::time::Duration::from_millis(2));
                }
                accepted
            });
            let ports = servers.each_ref().map(Server::port);
            let followed = std::panic::catch_unwind(|| follow_page(&docs().join(page), ports));
            is_over.store(true, Ordering::SeqCst);
            followed.unwrap();
            writer.join().unwrap()
        });
        assert_eq!(servers[0].client().shown("GET orders"), format!("\"{accepted}\""));
    }
}

#[test]
fn the_books_commands_for_incidents_and_types_run() {
    let files = ["at-3am", "types"].map(|dir| std::fs::read_dir(docs().join(dir)).unwrap());
    let pages = files.into_iter().flatten().map(|it| it.unwrap().path());
    let others = "start.md zh-CN/start.md if-you-know-redis.md zh-CN/if-you-know-redis.md \
        zh-CN/persistence.md zh-CN/expiry.md zh-CN/at-3am.md cache.md zh-CN/cache.md scripting.md \
        features.md ../README.md ../README.zh-CN.md";
    let functions = std::fs::read_to_string(docs().join("../crates/kit/ochre.lua")).unwrap();
    for page in pages.chain(others.split(' ').map(|name| docs().join(name))) {
        let server = Server::ochre(&["--appendonly", "yes"]);
        assert_eq!(server.client().cmd(&["FUNCTION", "LOAD", &functions]).error(), None);
        follow_page(&page, [server.port(); 2]);
    }
}

#[test]
fn the_books_restricted_user_reaches_only_its_own_keys() {
    let files = blocks(&docs().join("passwords.md"), "text");
    let rules = files[0].trim().strip_prefix("user ").unwrap();
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.ok(&format!("ACL SETUSER {rules}"));
    client.ok("AUTH shop shop-secret");

    client.ok("SET shop:cart 1");
    for line in ["SET other 1", "FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "KEYS *", "CLIENT PAUSE 1"] {
        assert!(client.shown(line).contains("NOPERM"), "{line}");
    }
}

#[test]
fn install_links_uses_redis_or_valkey_names_and_overwrites_nothing() {
    let dir = TempDir::new("links");
    let server = Server::ochre(&[]);
    let install =
        |family| cli(&server, &format!("install-links --as {family} {}", dir.path().display()));
    install("redis").ends(0, &["redis-server -> "]);
    install("redis").ends(0, &[]);
    let mut ping = command(dir.join("redis-cli"), &format!("-p {} PING", server.port()));
    run(&mut ping, b"").ends(0, &["PONG"]);
    std::fs::write(dir.join("valkey-cli"), "mine").unwrap();
    install("valkey").ends(1, &["valkey-cli exists"]);
    assert!(!dir.join("valkey-server").exists());
}
