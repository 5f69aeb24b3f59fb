//! The three servers with their settings, and a running one in its control group.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ochre_testkit::child::Child;
use ochre_testkit::raw::TIMEOUT;
use ochre_testkit::server::peer_binary;
use ochre_testkit::{ControlGroup, TempDir, free_port};

use super::protocol::Protocol;
use crate::options::Options;

/// The limit of each group. The kernel also charges the cache of a server's files to it.
const GROUP_BYTES: u64 = 192 << 20;

/// The documentation asks for a container of 1.2 times `maxmemory`, and 20 MB.
const OCHRE: &str = "--bind 127.0.0.1 --port {port} --dir . --save {empty} \
    --maxmemory 143mb --maxdisk 1600mb";

/// The write-ahead log is off, because the other two have no persistence either.
const KVROCKS: &str = "--bind 127.0.0.1 --port {port} --dir . --log-dir stdout \
    --rocksdb.block_cache_size 64 --rocksdb.block_size 4096 --rocksdb.write_buffer_size 16 \
    --rocksdb.compression no --rocksdb.write_options.disable_wal yes";

/// With its default thresholds, memcached evicts half of the keys while its disk has room, and it
/// moves no value under 512 bytes there.
const MEMCACHED: &str = "-l 127.0.0.1 -p {port} -u root -t 1 -m 160 \
    -o ext_path=extstore:1600M,ext_threads=4,ext_max_sleep=10000,ext_item_age=0,\
    ext_item_size=128,ext_recache_rate=2,slab_automove_freeratio=0.05";

/// A server program and its settings.
pub(super) struct Contestant {
    pub(super) name: &'static str,
    pub(super) protocol: Protocol,
    /// The time between two writes of a fill, by the bytes of a value.
    pub(super) fill_interval: fn(usize) -> Duration,
    binary: PathBuf,
    arguments: &'static str,
}

impl Contestant {
    /// Ochre, and then its peers.
    pub(super) fn all(options: &Options) -> Result<[Self; 3]> {
        let peer = |name| {
            peer_binary(name).with_context(|| format!("no {name}: run `cargo xtask install`"))
        };
        let resp = |name, binary, arguments| Self {
            name,
            protocol: Protocol::Resp,
            fill_interval: |_| Duration::ZERO,
            binary,
            arguments,
        };
        let memcached = Self {
            name: "memcached",
            protocol: Protocol::Memcached,
            // memcached evicts keys if a writer outruns its disk, so it gets at most 25,000 keys and 25 MB a second.
            fill_interval: |bytes| Duration::from_nanos(40 * bytes.max(1000) as u64),
            binary: peer("memcached")?,
            arguments: MEMCACHED,
        };
        Ok([
            resp("Ochre", options.ochre_path.clone(), OCHRE),
            resp("Kvrocks", peer("kvrocks")?, KVROCKS),
            memcached,
        ])
    }

    /// Starts the server in a new control group, and in a new directory under `parent`.
    pub(super) fn start(&self, parent: &Path) -> Result<Instance> {
        let group = ControlGroup::try_new(GROUP_BYTES)
            .context("cannot make a control group (needs root)")?;
        fs::create_dir_all(parent)?;
        let dir = TempDir::under(parent, "cold");
        let port = free_port();

        let [shell, joining @ ..] = group.prefix();
        let expand = |word: &str| word.replace("{port}", &port.to_string()).replace("{empty}", "");
        let mut command = Command::new(shell);
        command.args(joining).arg(std::path::absolute(&self.binary)?);
        command.args(self.arguments.split(' ').map(expand)).current_dir(dir.path());
        let child = Child::spawn(&mut command, File::create(dir.join("log"))?)?;

        let mut server = Instance { name: self.name, port, child, group, dir };
        server.await_port().with_context(|| server.failure())?;
        Ok(server)
    }
}

/// A running server. Dropping it removes the process, its group and its files.
pub(super) struct Instance {
    name: &'static str,
    pub(super) port: u16,
    child: Child,
    group: ControlGroup,
    dir: TempDir,
}

impl Instance {
    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Whether the kernel has killed the server for lack of memory.
    pub(super) fn is_killed(&self) -> bool {
        self.group.oom_kills() > 0
    }

    /// The context for an error, with the server's log.
    pub(super) fn failure(&self) -> String {
        let log = fs::read_to_string(self.dir.join("log"));
        let log = log.unwrap_or_else(|error| format!("cannot read it: {error}"));
        format!("{} has failed. Its log:\n{log}", self.name)
    }

    fn await_port(&mut self) -> Result<()> {
        let began = Instant::now();
        while TcpStream::connect(("127.0.0.1", self.port)).is_err() {
            ensure!(self.child.try_wait()?.is_none(), "it has exited");
            ensure!(began.elapsed() < TIMEOUT, "it does not listen on port {}", self.port);
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.child.kill();
    }
}
