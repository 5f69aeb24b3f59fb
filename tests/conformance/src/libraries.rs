//! Runs scripts with real client libraries, in Python, Node.js, Java and Go.
//!
//! The libraries are pinned in `clients/`, where relative paths of scripts lead, too. They are
//! installed once under `target/clients` by pip and npm (and so is the S3 server that backups are
//! tested against). Maven and Go keep their own caches. A missing registry or language fails the test.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory of the client programs.
pub fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients")
}

/// The directory that the libraries are installed into.
fn installed(name: &str) -> PathBuf {
    let exe = std::env::current_exe().unwrap();
    let target = exe.ancestors().find(|dir| dir.file_name().is_some_and(|n| n == "target"));
    let dir = target.unwrap_or(Path::new("target")).join("clients").join(name);
    fs::create_dir_all(&dir).unwrap();
    dir
}

/// Runs `install` under a lock, unless `dir` already matches the versions in `pinned`.
fn install_once(dir: &Path, pinned: &Path, install: impl FnOnce()) {
    let lock = File::create(dir.join("lock")).unwrap();
    lock.lock().unwrap();
    let wanted = fs::read(pinned).unwrap();
    let stamp = dir.join("installed");
    if fs::read(&stamp).ok().as_ref() != Some(&wanted) {
        install();
        fs::write(stamp, wanted).unwrap();
    }
}

/// Runs a program and returns its standard output. Panics if the program fails.
pub fn run(command: &mut Command) -> String {
    let what = format!("{command:?}");
    match command.output() {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).into(),
        Ok(output) => panic!(
            "{what}: {}\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        ),
        Err(error) => panic!("{what}: {error}"),
    }
}

/// Returns the `bin` directory of a Python environment, installing `requirements` if needed.
pub fn python_programs(name: &str, requirements: &str) -> PathBuf {
    let dir = installed(name);
    let pinned = scripts().join(requirements);
    install_once(&dir, &pinned, || {
        run(Command::new("python3").args(["-m", "venv"]).arg(dir.join("venv")));
        let pip = dir.join("venv/bin/pip");
        // langchain-redis says that it needs a Python below 3.14, but its tests here pass with that one.
        run(Command::new(pip)
            .args(["install", "--quiet", "--disable-pip-version-check"])
            .args(["--ignore-requires-python", "-r"])
            .arg(&pinned));
    });
    dir.join("venv/bin")
}

/// Runs a Python script against the given ports.
pub fn python_with(script: &str, ports: &[u16]) {
    python_in(&python_programs("python", "requirements.txt"), script, ports);
}

/// Like [`python_with`], in the environment of [`python_programs`]. Returns the standard output.
pub fn python_in(programs: &Path, script: &str, ports: &[u16]) -> String {
    run(Command::new(programs.join("python"))
        .arg(scripts().join(script))
        .args(ports.iter().map(u16::to_string))
        // Keep bytecode files out of the source tree.
        .env("PYTHONDONTWRITEBYTECODE", "1"))
}

/// Runs a Node.js script against the given ports.
pub fn node_with(script: &str, ports: &[u16]) {
    node(script, &Vec::from_iter(ports.iter().map(u16::to_string)));
}

/// Checks the JavaScript of the directory `project` against its types in JSDoc.
pub fn check_types(project: &Path) {
    run(Command::new(node_packages().join("node_modules/.bin/tsc")).arg("--project").arg(project));
}

/// Returns the directory with `node_modules`, installing the packages if needed.
fn node_packages() -> PathBuf {
    let dir = installed("node");
    let pinned = scripts().join("package-lock.json");
    install_once(&dir, &pinned, || {
        for file in ["package.json", "package-lock.json"] {
            fs::copy(scripts().join(file), dir.join(file)).unwrap();
        }
        // The lock file pins the versions. TypeScript's compiler is an optional package for each platform.
        let options = ["--silent", "--no-audit", "--no-fund", "--ignore-scripts"];
        run(Command::new("npm").arg("install").args(options).current_dir(&dir));
    });
    dir
}

/// Runs a Node.js script with any arguments.
pub fn node(script: &str, args: &[String]) {
    run(node_command(&scripts().join(script)).args(args));
}

/// The command that runs a Node.js script with the pinned libraries. Installs them if needed.
pub fn node_command(script: &Path) -> Command {
    // Modules are looked up beside the script.
    let copy = node_packages().join(script.file_name().unwrap());
    // Another test may be reading the same script.
    let unfinished = copy.with_extension(format!("{:?}", std::thread::current().id()));
    fs::copy(script, &unfinished).and_then(|_| fs::rename(&unfinished, &copy)).unwrap();
    let mut node = Command::new("node");
    node.arg(copy);
    node
}

/// The command that runs a Python script that needs no library.
pub fn python_script(script: &str) -> Command {
    let mut python = Command::new("python3");
    python.arg(scripts().join(script));
    python
}

/// The command that runs `java` with the pinned libraries and the classes of `clients/java`.
pub fn java(arguments: &[&str]) -> Command {
    let dir = installed("java");
    let sources = scripts().join("java");
    let pinned = sources.join("pom.xml");
    let list = dir.join("libraries");
    install_once(&dir, &pinned, || {
        let mut maven = Command::new("mvn");
        maven
            .args(["--batch-mode", "--quiet", "dependency:build-classpath", "--file"])
            .arg(&pinned);
        run(maven.arg(format!("-Dmdep.outputFile={}", list.display())));
    });
    let class_path = format!("{}:{}", dir.display(), fs::read_to_string(list).unwrap());
    static COMPILED: std::sync::Once = std::sync::Once::new();
    COMPILED.call_once(|| {
        let mut javac = Command::new("javac");
        javac.args(["-proc:none", "-encoding", "UTF-8", "-cp", &class_path, "-sourcepath"]);
        javac.arg(&sources).args(["-Xprefer:source", "-d"]).arg(&dir);
        run(javac.arg(sources.join("Main.java")));
    });
    let mut java = Command::new("java");
    // The optimizing compiler would take the CPUs from the servers.
    java.args(["-XX:TieredStopAtLevel=1", "-cp", &class_path]).args(arguments);
    java
}

/// Runs a Java source file against the given ports.
pub fn java_with(file: &str, ports: &[u16]) {
    run(java(&[file]).args(ports.iter().map(u16::to_string)));
}

/// The command that runs `go` in the module `clients/go`.
fn go() -> Command {
    let mut go = Command::new("go");
    go.current_dir(scripts().join("go")).env("CGO_ENABLED", "0");
    go
}

/// Builds a Go file, or with "." the module's own program. Returns the command that runs it.
pub fn go_program(source: &str) -> Command {
    let program = installed("go").join(Path::new(source).file_stem().unwrap_or("main".as_ref()));
    run(go().args(["build", "-buildvcs=false", "-o"]).arg(&program).arg(source));
    Command::new(program)
}

/// Runs a Go source file against the given ports.
pub fn go_with(file: &str, ports: &[u16]) {
    run(go_program(file).args(ports.iter().map(u16::to_string)));
}

/// Builds the tests of a pinned Go module. Returns the paths of that program and of the module.
pub fn go_module(name: &str) -> [PathBuf; 2] {
    let tests = installed("go").join("tests");
    run(go().args(["test", "-c", "-vet=off", "-o"]).arg(&tests).arg(name));
    [tests, run(go().args(["list", "-m", "-f", "{{.Dir}}", name])).trim().into()]
}
