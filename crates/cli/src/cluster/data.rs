//! `call`, `set-timeout`, `import` and `backup`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use ochre_base::slot::slot_of;

use super::moves::migrate;
use super::nodes::{Cluster, Node, ranges};
use super::{check, fail, log, log_problem, node};
use crate::modes::keyspace::is_cluster;
use crate::modes::sync::download;
use crate::options::Options;
use crate::print::{Format, Style, quote};
use crate::words::{Word, text};
use crate::{FLAVOR, Flavor, Reported, out, say};

/// Fails if any node has failed, except when the program runs as redis-cli or valkey-cli.
fn unless_failed(failures: usize) -> Result<()> {
    if failures == 0 || *FLAVOR != Flavor::Ochre { Ok(()) } else { Err(Reported.into()) }
}

pub(super) fn call(options: &Options, mut cluster: Cluster, command: &[Word]) -> Result<()> {
    log(&format!(">>> Calling {}", text(&command.join(&b' '))));
    let given = &options.cluster;
    let is_chosen =
        |is_primary: bool| if is_primary { !given.only_replicas } else { !given.only_primaries };
    let mut failures =
        cluster.unreachable.iter().filter(|(entry, _)| is_chosen(entry.is_primary())).count();
    for node in cluster.nodes.iter_mut().filter(|node| is_chosen(node.own.is_primary())) {
        let mut line = format!("{node}: ").into_bytes();
        node.connection.read_timeout = None;
        let reply = node.connection.call(command);
        let has_succeeded = reply.as_ref().is_ok_and(|reply| reply.error().is_none());
        if !has_succeeded {
            failures += 1;
        }
        match reply {
            Ok(reply) => Style::new(Format::Raw).raw(&reply, &mut line),
            Err(_) => line.extend(b"Failed!"),
        }
        out::write(&[&line, &b"\n"[..]].concat());
    }
    unless_failed(failures)
}

pub(super) fn set_timeout(mut cluster: Cluster, milliseconds: &str) -> Result<()> {
    ensure!(
        milliseconds.parse().is_ok_and(|ms: u32| ms >= 100),
        "Setting a node timeout of less than 100 milliseconds is a bad idea."
    );

    log(">>> Reconfiguring node timeout in every cluster node...");
    let mut failures = 0;
    for node in &mut cluster.nodes {
        let mut replies = node
            .connection
            .pipeline([
                &["CONFIG", "SET", "cluster-node-timeout", milliseconds][..],
                &["CONFIG", "REWRITE"],
            ])?
            .into_iter();
        match replies.find_map(|reply| reply.error().map(text)) {
            None => log(&format!("*** New timeout set for {node}")),
            Some(error) => {
                log_problem(&format!("ERR setting node-timeout for {node}: {error}"));
                failures += 1;
            }
        }
    }

    log(&format!(
        ">>> New node timeout set. {} OK, {failures} ERR.",
        cluster.nodes.len() - failures
    ));
    unless_failed(failures + cluster.unreachable.len())
}

pub(super) fn import(options: &Options, mut cluster: Cluster) -> Result<()> {
    let given = &options.cluster;
    let mut source = node(
        options,
        given
            .from
            .as_deref()
            .context("[ERR] Option '--cluster-from' is required for subcommand 'import'.")?,
    )?;
    source.user = given.from_user.clone();
    source.password = given.from_password.clone();

    log(&format!(">>> Importing data from {} to cluster {}", source.address(), cluster.nodes[0]));
    check::require(options, &mut cluster, true, "")?;
    let mut connection = source.connect()?;
    if is_cluster(&mut connection)? {
        return Err(fail("[ERR] The source node should not be a cluster node."));
    }

    let mut databases = connection.databases()?;
    let total = databases.remove(&0).unwrap_or(0);
    log(&format!("*** Importing {total} keys from DB 0"));

    let bar = out::progress(total, "keys");
    let mut cursor = None;
    while cursor != Some(0) {
        let (next, keys) = connection.scan(cursor.unwrap_or(0), None, 1000)?;
        bar.inc(keys.len() as u64);

        // A node takes each key by itself, so the keys of one MIGRATE may have different slots.
        let mut by_node: BTreeMap<usize, Vec<Word>> = BTreeMap::new();
        for key in keys {
            let owner =
                cluster.nodes.iter().position(|node| node.own.slots.contains(&slot_of(&key)));
            by_node.entry(owner.unwrap_or(0)).or_default().push(key);
        }

        for (index, keys) in by_node {
            migrate(options, &mut connection, &cluster.nodes[index].target, 0, &keys, given.copy)?;
            if options.is_verbose {
                for key in &keys {
                    bar.suspend(|| say!("Migrating {} to {}: OK", text(key), cluster.nodes[index]));
                }
            }
        }
        cursor = Some(next);
    }
    drop(bar);

    for (db, keys) in &databases {
        log(&format!("[WARNING] The {keys} keys of DB {db} were not imported."));
    }
    log("[OK] The keys of DB 0 are imported.");
    Ok(())
}

pub(super) fn backup(options: &Options, mut cluster: Cluster, directory: &Path) -> Result<()> {
    ensure!(
        directory.is_dir(),
        "[ERR] The specified backup directory '{}' does not exist.",
        directory.display()
    );
    let is_sound = check::require(options, &mut cluster, true, "").is_ok();

    let mut described = Vec::new();
    for node in &cluster.nodes {
        let own = &node.own;
        let target = &node.target;
        if own.is_primary() {
            log(&format!(">>> Node {node} -> Saving RDB..."));
            let name = format!(
                "redis-node-{}-{}-{}.rdb",
                target.host.replace('/', "_"),
                target.port,
                own.id
            );
            download(target, &directory.join(name), false)?;
        }

        described.push(node_json(node));
    }

    let path = directory.join("nodes.json");
    log(&format!("Saving cluster configuration to: {}", path.display()));
    std::fs::write(&path, format!("[\n{}\n]", described.join(",\n")))
        .with_context(|| format!("Cannot write {}", path.display()))?;

    if !is_sound {
        return Err(fail(
            "*** The cluster has the problems above, so the backup may be incomplete.",
        ));
    }
    log(&format!("[OK] Backup created into: {}", directory.display()));
    Ok(())
}

/// A node's entry in the `nodes.json` of a backup.
fn node_json(Node { own, target, .. }: &Node) -> String {
    let string = |text: &str| quote(text.as_bytes(), false);
    let slots = Vec::from_iter(
        ranges(own.slots.iter().copied()).iter().map(|(first, last)| format!("[{first},{last}]")),
    );
    let fields = [
        ("name", string(&own.id)),
        ("host", string(&target.host)),
        ("port", target.port.to_string()),
        ("replicate", own.primary.as_deref().map_or("null".into(), string)),
        ("slots", format!("[{}]", slots.join(","))),
        ("slots_count", own.slots.len().to_string()),
        ("flags", string(if own.is_primary() { "master" } else { "slave" })),
        ("current_epoch", own.epoch.to_string()),
    ];

    format!(
        "  {{\n{}\n  }}",
        fields.map(|(name, value)| format!("    \"{name}\": {value}")).join(",\n")
    )
}
