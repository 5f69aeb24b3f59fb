//! Runs the `console` blocks of the book's first chapters. `cargo xtask tidy` checks its links.
//!
//! Each command must succeed, and print the lines that the page shows. It is repeated until it does,
//! as a reader would. The ports 6379 and 6380 stand for those of the test's servers.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Program, Server, TempDir};

use crate::{CLI, cli, command, run};

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}

fn follow_page(path: &Path, ports: [u16; 2]) {
    let page = std::fs::read_to_string(path).unwrap();
    let blocks = page.split("```console").skip(1).map(|rest| rest.split("```").next().unwrap());
    let steps = Vec::from_iter(blocks.flat_map(|block| block.split("\n$ ").skip(1)));
    assert!(!steps.is_empty(), "{} has no command", path.display());
    for step in steps {
        let step = step.replace("6379", "{0}").replace("6380", &ports[1].to_string());
        let step = step.replace("{0}", &ports[0].to_string());
        let (line, shown) = step.split_once('\n').unwrap_or((&step, ""));
        let line = line.replace("cargo run --quiet --bin ochre-cli --", "ochre-cli");
        let line = line.replace("ochre-cli", &format!("{CLI} --no-raw -p {}", ports[0]));
        let mut shell = command("bash", "-o pipefail -c");
        shell.arg(&line);
        wait_until(&format!("{}: {step}", path.display()), || {
            let ran = run(&mut shell, b"");
            let is_printed = |line: &str| line == "..." || ran.output.contains(line);
            ran.code == Some(0) && shown.lines().all(is_printed)
        });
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
        newer-peers.md ../README.md ../README.zh-CN.md";
    let functions = std::fs::read_to_string(docs().join("../crates/kit/ochre.lua")).unwrap();
    for page in pages.chain(others.split(' ').map(|name| docs().join(name))) {
        let server = Server::ochre(&["--appendonly", "yes"]);
        assert_eq!(server.client().cmd(&["FUNCTION", "LOAD", &functions]).error(), None);
        follow_page(&page, [server.port(); 2]);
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
