//! Tests of the `ochre-cli` program against real servers: R9.1.
#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod book;
mod cluster;
mod comparing;
mod failures;
mod group;
mod group_peers;
mod incident;
mod input;
mod modes;
mod same_output;
mod switching;
mod terminal;

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use ochre_testkit::{Server, line};

const CLI: &str = env!("CARGO_BIN_EXE_ochre-cli");

/// The result of a run.
#[derive(Debug, PartialEq)]
struct Ran {
    code: Option<i32>,
    output: String,
    errors: String,
}

impl Ran {
    #[track_caller]
    fn ends(&self, code: i32, texts: &[&str]) -> &Ran {
        let all = format!("{}{}", self.output, self.errors);
        assert!(
            self.code == Some(code) && texts.iter().all(|text| all.contains(text)),
            "exit code {:?} after:\n{all}",
            self.code
        );
        self
    }
}

/// A client's command, with the test servers' password. `line` has the usual quoting.
fn command(program: impl AsRef<Path>, line: &str) -> Command {
    let mut command = Command::new(program.as_ref());
    command.args(
        line::words(line)
            .into_iter()
            .map(<std::ffi::OsString as std::os::unix::ffi::OsStringExt>::from_vec),
    );
    command.env("REDISCLI_AUTH", "sesame").env_remove("TERM").env_remove("FAKETTY");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run(command: &mut Command, input: &[u8]) -> Ran {
    let mut child = command.spawn().unwrap();
    let mut pipe = child.stdin.take().unwrap();
    let ended = std::thread::scope(|scope| {
        // The program may end without reading.
        scope.spawn(move || drop(pipe.write_all(input)));
        child.wait_with_output().unwrap()
    });
    let text = |bytes: &[u8]| {
        bytes
            .utf8_chunks()
            .map(|it| format!("{}{}", it.valid(), it.invalid().escape_ascii()))
            .collect()
    };
    Ran { code: ended.status.code(), output: text(&ended.stdout), errors: text(&ended.stderr) }
}

fn cli(server: &Server, line: &str) -> Ran {
    run(&mut command(CLI, &format!("-p {} {line}", server.port())), b"")
}

fn address(server: &Server) -> String {
    format!("127.0.0.1:{}", server.port())
}
