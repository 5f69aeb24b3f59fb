//! Walks the keys of one database: on one server, or on all primaries of a cluster.

use anyhow::{Result, ensure};
use indicatif::ProgressBar;

use crate::connection::{Connection, shards};
use crate::options::Options;
use crate::print::{Format, quote};
use crate::target::Target;
use crate::words::Word;
use crate::{interrupt, out, warn};

/// Keys per SCAN call. redis-cli and valkey-cli use 10, which costs many round trips.
const COUNT: u32 = 1000;

/// `target` alone, or the primaries of its cluster.
pub(crate) fn primaries(target: &Target) -> Result<Vec<Target>> {
    let mut connection = target.connect()?;
    if !is_cluster(&mut connection)? {
        return Ok(vec![target.clone()]);
    }
    let mut primaries = Vec::from_iter(
        shards(&mut connection, target)?.into_iter().map(|(_, mut nodes)| nodes.remove(0)),
    );
    primaries.sort_by_key(Target::address);
    primaries.dedup_by_key(|primary| primary.address());
    Ok(primaries)
}

pub(crate) fn is_cluster(connection: &mut Connection) -> Result<bool> {
    Ok(connection
        .fields("INFO cluster")?
        .get("cluster_enabled")
        .is_some_and(|enabled| enabled == "1"))
}

/// A scan by the options of the command line.
pub(super) struct Walk<'a> {
    options: &'a Options,
    connections: Vec<Connection>,
    /// Number of keys in the database when the scan began; 0 if they were not counted.
    pub(super) total: u64,
}

impl<'a> Walk<'a> {
    fn open(options: &'a Options) -> Result<Walk<'a>> {
        let targets = if options.follows_redirects {
            primaries(&options.target)?
        } else {
            vec![options.target.clone()]
        };
        ensure!(
            options.cursor == 0 || targets.len() == 1,
            "--cursor belongs to one node: leave out -c"
        );
        let connections = targets.iter().map(Target::connect).collect::<Result<_>>()?;
        Ok(Walk { options, connections, total: 0 })
    }

    /// Prepares a scan that shows its progress, and that Ctrl-C ends early.
    pub(super) fn counted(options: &'a Options) -> Result<Walk<'a>> {
        let mut walk = Walk::open(options)?;
        for connection in &mut walk.connections {
            walk.total += connection.ask_line("DBSIZE")?.integer().unwrap_or(0).unsigned_abs();
            // A cluster's replica needs the first. The second keeps the keys' idle times. A server may lack both.
            connection.pipeline([&["READONLY"][..], &["CLIENT", "NO-TOUCH", "ON"]])?;
        }
        interrupt::catch();
        Ok(walk)
    }

    /// Visits the keys in steps. `visit` may print through the progress bar's `suspend`.
    pub(super) fn run(
        &mut self,
        mut visit: impl FnMut(&mut Connection, Vec<Word>, &ProgressBar) -> Result<()>,
    ) -> Result<()> {
        let Options { pattern, count, interval, .. } = self.options;
        let bar =
            if self.total > 0 { out::progress(self.total, "keys") } else { ProgressBar::hidden() };
        // -i counts steps, so it needs the peers' small ones to slow a scan down as much.
        let count = count.unwrap_or(if interval.is_zero() { COUNT } else { 10 });

        for connection in &mut self.connections {
            let mut cursor = self.options.cursor;
            for step in 1.. {
                let (next, keys) = connection.scan(cursor, pattern.as_deref(), count)?;
                cursor = next;
                bar.inc(keys.len() as u64);
                visit(connection, keys, &bar)?;

                if cursor == 0 {
                    break;
                } else if interrupt::is_pending() {
                    bar.suspend(|| warn!("Scan interrupted. Continue it with --cursor {cursor}"));
                    return Ok(());
                } else if step % 100 == 0 || self.total == 0 {
                    std::thread::sleep(*interval);
                }
            }
        }
        Ok(())
    }
}

/// `--scan`.
pub(super) fn list(options: &Options) -> Result<()> {
    let style = &options.style;
    Walk::open(options)?.run(|_, keys, _| {
        let mut lines = Vec::new();
        for key in keys {
            if style.format == Format::Standard {
                lines.extend(quote(&key, style.shows_text).bytes());
            } else {
                lines.extend(key);
            }
            lines.push(b'\n');
        }
        out::write(&lines);
        Ok(())
    })
}
