//! `ochre-benchmark`, a load generator with the options and the output of redis-benchmark and
//! valkey-benchmark.
//!
//! `options` parses the command line, `suite` has the built-in tests, and `template` turns a test
//! into requests. `load` sends them and measures, and `report` prints the result.
//!
//! A request's latency with `--rps` counts from its planned start, unlike in the peers. A server that
//! stalls is then charged for all requests that had to wait.
#![forbid(unsafe_code)]
#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark measures time; no server code links it"
)]

mod load;
mod options;
mod report;
mod suite;
mod template;

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ochre_cli::connection::{Connection, broken, shards, string};
use ochre_cli::target::{Arguments, Target};
use ochre_cli::words::text;
use ochre_cli::{say, warn};

use options::{Options, ReadFrom};

/// A server to send requests to.
struct Node {
    target: Target,
    /// The slots that its requests may name; empty outside a cluster.
    slots: Vec<u16>,
}

fn main() -> std::process::ExitCode {
    ochre_cli::finish(run())
}

fn run() -> Result<()> {
    let options = Options::parse(Arguments::of_process())?;
    let mut connection = options.target.connect()?;
    let nodes = nodes(&options, &mut connection)?;
    let settings = [connection.setting("save")?, connection.setting("appendonly")?];
    warn_of_development_builds(&mut connection)?;
    drop(connection);

    if options.is_idle {
        return idle(&options, &nodes);
    }

    let tests = suite::chosen(&options)?;
    report::begin(&options);
    loop {
        for test in &tests {
            if let Some(command) = &test.setup {
                for node in &nodes {
                    node.target.connect()?.ask(command)?;
                }
            }
            let outcome = load::run(&options, &nodes, test)?;
            report::print(&options, &test.title, &outcome, nodes.len(), &settings);
        }
        if !options.loops {
            return Ok(());
        }
    }
}

/// Warns if the server or this program is a development build, because the figures then say little.
fn warn_of_development_builds(connection: &mut Connection) -> Result<()> {
    // An error is no reason to stop: the user may lack the right to INFO.
    let info = string(&connection.call(&["INFO", "server"])?);
    if let Some(warning) = info.lines().find_map(|line| line.strip_prefix("ochre_build_warning:")) {
        warn!("WARNING: {warning}");
    }

    if cfg!(debug_assertions) {
        warn!(
            "WARNING: This benchmark is a development build, and may be slower than the server. \
             For real figures use: cargo build --release -p ochre-benchmark"
        );
    }
    Ok(())
}

fn nodes(options: &Options, connection: &mut Connection) -> Result<Vec<Node>> {
    if !options.is_cluster {
        return Ok(vec![Node { target: options.target.clone(), slots: Vec::new() }]);
    }

    let mut nodes: Vec<Node> = Vec::new();
    for (slots, targets) in shards(connection, &options.target)? {
        let chosen = match options.read_from {
            ReadFrom::Primaries => &targets[..1],
            ReadFrom::Replicas => &targets[1..],
            ReadFrom::All => &targets[..],
        };
        for target in chosen {
            match nodes.iter_mut().find(|node| node.target.address() == target.address()) {
                Some(node) => node.slots.extend(slots.clone()),
                None => nodes.push(Node { target: target.clone(), slots: slots.clone().collect() }),
            }
        }
    }

    ensure!(!nodes.is_empty(), "The cluster has no node for these requests");
    ensure!(
        options.clients >= nodes.len(),
        "The cluster has {} nodes: -c must be at least that",
        nodes.len()
    );

    if !options.is_csv {
        say!("Cluster has {} nodes:\n", nodes.len());
        for (index, node) in nodes.iter().enumerate() {
            say!("Node {index}: {}", node.target.address());
        }
        say!("");
    }
    Ok(nodes)
}

/// `-I`: keeps connections open until the server closes one.
fn idle(options: &Options, nodes: &[Node]) -> Result<()> {
    say!("Creating {} idle connections and waiting forever (Ctrl+C when done)", options.clients);
    let connections = nodes.iter().cycle().take(options.clients).map(|node| node.target.connect());
    let mut connections = connections.collect::<Result<Vec<_>>>()?;
    loop {
        for connection in &mut connections {
            let reply = connection.client.reply(Duration::ZERO).map_err(broken)?;
            let Some(reply) = reply else { continue };
            if let Some(error) = reply.error() {
                bail!("Error from server: {}", text(error));
            }
            warn!("Warning: a reply came without a request");
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}
