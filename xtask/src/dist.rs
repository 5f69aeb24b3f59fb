//! `cargo xtask dist`: builds the release binary, in `target/dist`.
//!
//! The build uses profile-guided optimization. An instrumented binary first serves redis-benchmark:
//! small commands with and without pipelining, collections, scripts and a save. The final binary
//! has `object-stores`, and uses less CPU time than that of `cargo build --release`.
//!
//! The task stops at the first failed step.
//!
//! Source: the rustc book, profile-guided optimization.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, ensure};

use crate::{root, succeed};

const HOST: &str = "x86_64-unknown-linux-gnu";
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

/// Builds, profiles, and builds again.
pub(crate) fn run() -> Result<()> {
    let folder = root().join("target/dist");
    let counts = folder.join("counts");
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }
    fs::create_dir_all(&counts)?;
    // Installed by name, like the toolchain.
    succeed(Command::new("rustup").args(["component", "add", "llvm-tools"]))?;
    let binary = build(&folder, &format!("-Cprofile-generate={}", counts.display()))?;
    for loops in ["1", "2"] {
        teach(&binary, &counts, loops)?;
    }
    let merged = folder.join("merged.profdata");
    // The directory now contains only profile data.
    let files = fs::read_dir(&counts)?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    ensure!(!files.is_empty(), "the server left no counts");
    let sysroot = Command::new("rustc").args(["--print", "sysroot"]).output()?.stdout;
    let sysroot = String::from_utf8(sysroot)?;
    let tool = Path::new(sysroot.trim()).join("lib/rustlib").join(HOST).join("bin/llvm-profdata");
    succeed(Command::new(tool).args(["merge", "--sparse", "-o"]).arg(&merged).args(files))?;
    let binary = build(&folder, &format!("-Cprofile-use={}", merged.display()))?;
    let result = folder.join("ochre-server");
    fs::copy(binary, &result)?;
    println!("{}", result.display());
    Ok(())
}

/// Builds the server with these flags. An explicit target keeps them from applying to build scripts
/// and macros.
fn build(folder: &Path, flags: &str) -> Result<PathBuf> {
    let mut build = Command::new("cargo");
    build
        .args([
            "build",
            "--profile",
            "dist",
            "--package",
            "ochre-server",
            "--features",
            "object-stores",
        ])
        .args(["--target", HOST, "--target-dir"])
        .arg(folder)
        .current_dir(root())
        .env("RUSTFLAGS", flags);
    succeed(&mut build)?;
    Ok(folder.join(HOST).join("dist/ochre-server"))
}

/// Runs the training workloads against the instrumented server, with `folder` for its files.
fn teach(binary: &Path, folder: &Path, loops: &str) -> Result<()> {
    // Use a free port, so that the workload cannot reach a server in use.
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port().to_string();
    let mut server = Command::new(binary)
        .args(["--port", &port, "--io-threads", loops, "--save", "", "--dir"])
        .arg(folder)
        .stdout(Stdio::null())
        .spawn()?;
    let taught = lessons(&port);
    // The server writes its profile on a clean shutdown.
    let ended = end(&mut server);
    taught.and(ended)?;
    // Let the next run start empty.
    fs::remove_file(folder.join("dump.rdb")).context("the server did not save")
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
