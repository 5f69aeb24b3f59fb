//! No command allocates much without asking the ledger: R9.3.
//!
//! A build with assertions ends if a command has more than the reserve beyond its grant. That is 4.5 MB in the
//! container of these tests, so their values and calls are larger than that.

use ochre_testkit::generator::{self, table};
use ochre_testkit::{Client, Server, tier};

use super::pressure::{MB, container};

const VALUES: &str = include_str!("overdrafts/values.txt");
const ARGUMENTS: &str = include_str!("overdrafts/arguments.txt");

/// Repeats a command. Its arguments are the first and the last number, the padding, and the command's words.
const REPEAT: &str = "
    for n = tonumber(ARGV[1]), tonumber(ARGV[2]) do
        local words = {}
        for at = 4, #ARGV do words[at - 3] = ARGV[at]:gsub('#', n):gsub('%$', ARGV[3]) end
        redis.call(unpack(words))
    end";

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// A server whose log is on, because many commands copy their result into it.
struct Bench {
    client: Client,
    /// The number of elements, or of repetitions.
    count: usize,
    padding: String,
    _server: Server,
}

impl Bench {
    fn start(count: usize, padding: usize) -> Option<Self> {
        if !tier::has_from_linux("the size of anonymous memory") {
            return None;
        }
        let options = ["--repl-diskless-sync-delay", "0", "--busy-reply-threshold", "0"];
        let server = container(72 * MB, &options);
        assert!(server.client().shown("PSYNC ? -1").starts_with("FULLRESYNC"));
        Some(Self { client: server.client(), count, padding: "m".repeat(padding), _server: server })
    }

    fn repeat(&mut self, command: &str) {
        for first in (1..=self.count).step_by(500) {
            let range = [first, first + 499].map(|number| number.to_string());
            let start = ["EVAL", REPEAT, "0", &range[0], &range[1], &self.padding];
            let words = Vec::from_iter(start.into_iter().chain(command.split(' ')));
            assert_eq!(self.client.cmd(&words).error(), None, "{command}");
        }
    }

    fn words(&self, command: &str) -> Vec<String> {
        let word = |word: &str| match word {
            "N" => self.count.to_string(),
            "H" => (self.count / 2).to_string(),
            "BIG" => "b".repeat(10 << 20),
            "OBJECT" => {
                let members = (0..2 * self.count).map(|number| format!(r#""{number}":[{{}},1]"#));
                format!("{{{}}}", Vec::from_iter(members).join(","))
            }
            word => word.to_owned(),
        };
        let (before, rest) = command.split_once(" [").unwrap_or((command, ""));
        let Some((repeated, after)) = rest.split_once(']').filter(|it| !it.0.is_empty()) else {
            return command.split_whitespace().map(word).collect();
        };

        let mut words = self.words(before);
        for number in (1..=self.count).map(|number| number.to_string()) {
            words.extend(repeated.split(' ').map(|word| word.replace('#', &number)));
        }
        words.extend(self.words(after));
        words
    }

    fn run(&mut self, line: &str) {
        for command in line.split("; ") {
            if let Some(command) = command.strip_prefix('!') {
                self.repeat(command);
                continue;
            }
            let reply = self.client.try_cmd(&self.words(command));
            let reply = reply.unwrap_or_else(|error| panic!("{command}: {error}"));
            // A command that is refused has asked.
            let error = reply.error().map(String::from_utf8_lossy);
            assert_eq!(error.filter(|it| !it.contains("not enough memory")), None, "{command}");
        }
    }

    /// Runs all lines of `values.txt` whose value `is_wanted`.
    fn run_on_values(&mut self, is_wanted: fn(&str) -> bool) {
        let mut payload = None;
        for line in lines(VALUES) {
            if let Some(fill) = line.strip_prefix("= ") {
                payload = is_wanted(fill).then(|| {
                    let (first, add) = fill.rsplit_once("; ").unwrap_or(("PING", fill));
                    self.run(&format!("FLUSHALL SYNC; {first}; !{add}"));
                    self.client.line("DUMP k")
                });
            } else if let Some(payload) = payload.as_ref().map(|it| it.bytes().unwrap()) {
                self.run("FLUSHALL SYNC");
                assert_eq!(self.client.cmd(&[b"RESTORE", &b"k"[..], b"0", payload]).error(), None);
                self.run(line);
            }
        }
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_command_on_long_elements_asks_for_its_memory() {
    let Some(mut bench) = Bench::start(1000, 7000) else { return };
    bench.run_on_values(|_| true);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_command_on_many_elements_asks_for_its_memory() {
    let Some(mut bench) = Bench::start(100_000, 50) else { return };
    // These would take minutes to build.
    bench.run_on_values(|fill| !fill.starts_with("JSON") && !fill.starts_with("VADD"));
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_command_with_many_arguments_asks_for_its_memory() {
    for line in lines(ARGUMENTS) {
        let Some(mut bench) = Bench::start(100_000, 0) else { return };
        bench.run(line);
    }
}

#[test]
fn each_write_that_can_be_large_has_a_line() {
    let is_unbounded = |it: &&table::Argument| it.is_multiple || it.name == "count";
    let all = format!("{VALUES}{ARGUMENTS}").to_lowercase();
    let has_line = |name: &str| {
        let name = format!("{} ", name.replace('|', " "));
        all.split(['\n', ';', '!', '=']).any(|command| command.trim_start().starts_with(&name))
    };

    let server = Server::ochre(&[]);
    let mut missing = generator::rows(&mut server.client());
    missing.retain(|row| {
        let arguments = row.all_arguments();
        let is_large = arguments.iter().any(is_unbounded)
            || arguments.iter().filter(|it| it.kind == "key").count() > 1;
        row.has_flag("write") && is_large && !has_line(&row.name)
    });
    let names = Vec::from_iter(missing.iter().map(|row| &row.name));
    assert!(names.is_empty(), "the files in overdrafts/ lack {names:?}");
}
