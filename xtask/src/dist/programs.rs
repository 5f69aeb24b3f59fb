//! Builds the static programs of a release.
//!
//! The server is built with profile-guided optimization. An instrumented binary first serves
//! redis-benchmark: small commands with and without pipelining, collections, scripts and a save.
//!
//! The programs link glibc statically. musl would need a C++ compiler of its own for the Lua
//! interpreter, which Debian does not have. Since 2.34, static glibc resolves host names by itself.
//!
//! Source: the rustc book, profile-guided optimization.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, ensure};

use super::{FEATURES, Target};
use crate::succeed;

/// Maximum number of polls of a starting server, 100 ms apart.
const LOOKS: u32 = 100;

/// The training workloads, as options of redis-benchmark.
const LESSONS: &[&str] = &[
    "-P 16 -r 1000000 -d 32 -n 3000000 -t set,get,incr",
    "-r 1000000 -d 32 -n 200000 -t set,get,incr,ping",
    "-P 16 -r 1000000 -n 500000 -t hset,sadd,zadd,lpush,rpush,lpop,rpop,spop,zpopmin",
    "-P 16 -r 1000000 -n 200000 -t mset",
    "-P 16 -r 1000000 -n 300000 MGET key:__rand_int__ key:__rand_int__ key:__rand_int__ key:__rand_int__",
    "-P 16 -n 50000 -t lrange_100,lrange_600",
    "-P 16 -r 100000 -d 1024 -n 500000 -t set,get",
    "-P 16 -r 100000 -n 300000 EXPIRE key:__rand_int__ 1000",
    "-P 16 -r 100000 -n 100000 EVAL return(redis.call('get',KEYS[1])) 1 key:__rand_int__",
];

/// Builds all programs, and returns their directory. A quick build leaves out the profile and LTO.
/// A build for another processor leaves out the profile.
pub(super) fn build_all(target: Target, dir: &Path, is_quick: bool) -> Result<PathBuf> {
    let (profile, flags) = if is_quick {
        ("release", String::new())
    } else if target.is_cross() {
        ("dist", String::new())
    } else {
        ("dist", format!("-Cprofile-use={}", measure(dir)?.display()))
    };
    build(target, dir, profile, &flags, &["ochre-server", "ochre-cli", "ochre-benchmark"])
}

/// Builds and trains an instrumented server. Returns the file of its profile.
fn measure(dir: &Path) -> Result<PathBuf> {
    let counts = dir.join("counts");
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }
    fs::create_dir_all(&counts)?;
    // Installed by name, like the toolchain.
    succeed(Command::new("rustup").args(["component", "add", "llvm-tools"]))?;
    let flags = format!("-Cprofile-generate={}", counts.display());
    let binary = build(Target::HOST, dir, "dist", &flags, &["ochre-server"])?.join("ochre-server");
    for loops in ["1", "2"] {
        teach(&binary, &counts, loops)?;
    }
    let merged = dir.join("merged.profdata");
    // The directory now contains only profile data.
    let files = fs::read_dir(&counts)?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    ensure!(!files.is_empty(), "the server left no counts");
    let sysroot = Command::new("rustc").args(["--print", "sysroot"]).output()?.stdout;
    let sysroot = String::from_utf8(sysroot)?;
    let tool = Path::new(sysroot.trim())
        .join("lib/rustlib")
        .join(Target::HOST.triple())
        .join("bin/llvm-profdata");
    succeed(Command::new(tool).args(["merge", "--sparse", "-o"]).arg(&merged).args(files))?;
    Ok(merged)
}

fn build(
    target: Target,
    dir: &Path,
    profile: &str,
    flags: &str,
    packages: &[&str],
) -> Result<PathBuf> {
    let mut build = target.cargo_build();
    build
        .args(["--locked", "--profile", profile, "--features", FEATURES])
        .args(packages.iter().flat_map(|package| ["--package", package]))
        .arg("--target-dir")
        .arg(dir)
        .env("RUSTFLAGS", format!("-Ctarget-feature=+crt-static {flags}"));
    succeed(&mut build)?;
    Ok(dir.join(target.triple()).join(profile))
}

/// Runs the training workloads against the instrumented server, with `dir` for its files.
fn teach(binary: &Path, dir: &Path, loops: &str) -> Result<()> {
    // Use a free port, so that the workload cannot reach a server in use.
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port().to_string();
    let mut server = Command::new(binary)
        .args(["--port", &port, "--io-threads", loops, "--save", "", "--dir"])
        .arg(dir)
        .stdout(Stdio::null())
        .spawn()?;
    let taught = lessons(&port);
    // The server writes its profile on a clean shutdown.
    let ended = end(&mut server);
    taught.and(ended)?;
    // Let the next run start empty.
    fs::remove_file(dir.join("dump.rdb")).context("the server did not save")
}

fn lessons(port: &str) -> Result<()> {
    let ask = |words: &str| {
        let mut client = Command::new("redis-cli");
        client.args(["-p", port]).args(words.split(' ')).stdout(Stdio::null());
        client.stderr(Stdio::null()).status().context("redis-cli: install redis-tools")
    };
    let mut looks = 0;
    while !ask("PING")?.success() {
        looks += 1;
        ensure!(looks < LOOKS, "the server does not start");
        thread::sleep(Duration::from_millis(100));
    }
    for lesson in LESSONS {
        println!("redis-benchmark {lesson}");
        let mut client = Command::new("redis-benchmark");
        succeed(client.args(["-p", port, "-q"]).args(lesson.split(' ')).stdout(Stdio::null()))?;
    }
    ensure!(ask("SAVE")?.success(), "the server did not save");
    Ok(())
}

fn end(server: &mut Child) -> Result<()> {
    succeed(Command::new("kill").arg(server.id().to_string()))?;
    ensure!(server.wait()?.success(), "the server did not end in good order");
    Ok(())
}
