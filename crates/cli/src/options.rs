//! The command line: that of redis-cli 8.8 and valkey-cli 9.1, and some modes of our own.
//!
//! The grammar is the peers'. Digits are options, `-h` is help only as the last word, and the first
//! word without a dash begins the command. A test checks that the help names every option.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::print::{Format, Style};
use crate::target::{self, Arguments, Target};
use crate::words::{Word, text, unquote};
use crate::{out, say, variable, warn};

const HELP: &str = include_str!("help.txt");

/// The client's mode of operation, chosen on the command line.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum Mode {
    /// Runs the command of the command line, or those of standard input.
    #[default]
    Commands,
    Cluster,
    Group,
    Scan,
    /// `--delete`, with the pattern.
    Delete(Word),
    BigKeys,
    MemKeys,
    KeyStats,
    HotKeys,
    Stat,
    Latency,
    LatencyHistory,
    LatencyDistribution,
    IntrinsicLatency(Duration),
    LruTest(u64),
    /// `--vset-recall`, with the key of the vector set.
    Recall(Word),
    Pipe,
    Replica,
    Rdb {
        path: PathBuf,
        functions_only: bool,
    },
    Eval(PathBuf),
    Compare(String),
    SwitchCheck(String),
    /// `--hand-over`, with the address of a sentinel. A group with `group-peers` needs none.
    HandOver(Option<String>),
    /// `--restart-group`, with the addresses of the survivors.
    RestartGroup(String),
    Doctor,
    Prefixes,
    Sizing,
    Slow,
    /// `--recover`, with the mass deletion to undo; `None` lists the deletions.
    Recover(Option<String>),
    TestHint(String),
    TestHintFile(PathBuf),
}

#[derive(Default)]
pub(crate) struct Options {
    pub(crate) target: Target,
    /// `-n` has named the database.
    pub(crate) names_db: bool,
    pub(crate) mode: Mode,
    /// The command, or the arguments of `--eval`, `--cluster` or `--group`.
    pub(crate) command: Vec<Word>,
    pub(crate) style: Style,
    /// `-r`: the number of runs of the command; negative for no end.
    pub(crate) repeat: i64,
    pub(crate) interval: Duration,
    /// `-x`: standard input is the last argument.
    pub(crate) appends_input: bool,
    /// `-X`: standard input replaces this argument.
    pub(crate) input_tag: Option<Word>,
    pub(crate) follows_redirects: bool,
    /// `-e`: an error reply ends the program.
    pub(crate) fails_on_error: bool,
    pub(crate) has_quoted_input: bool,
    pub(crate) shows_pushes: bool,
    /// `-2`: the client does not switch to RESP3 by itself.
    pub(crate) keeps_resp2: bool,
    pub(crate) is_verbose: bool,
    /// `--yes`: a deletion does not ask.
    pub(crate) is_confirmed: bool,
    /// `--dry-run`: a recovery or a deletion only counts its keys.
    pub(crate) is_dry_run: bool,
    /// `--inexact`: a recovery may use a snapshot or an interrupted AOF.
    pub(crate) accepts_inexact: bool,
    pub(crate) pattern: Option<Word>,
    pub(crate) count: Option<u32>,
    pub(crate) cursor: u64,
    /// Elements that MEMORY USAGE samples; `None` for the server's default.
    pub(crate) samples: Option<u64>,
    /// Length of the lists of `--keystats`, `--hotkeys`, `--prefixes` and `--slow`.
    pub(crate) top: Option<usize>,
    pub(crate) pipe_timeout: Duration,
    /// The argument of SCRIPT DEBUG.
    pub(crate) debugger: Option<&'static str>,
    pub(crate) recall: Recall,
    pub(crate) cluster: ClusterOptions,
    /// `--sentinels`: the addresses of the sentinels that `--group create` retires.
    pub(crate) sentinels: Vec<String>,
    /// `--keep-sentinels`: `--group create` leaves the sentinels alone.
    pub(crate) keeps_sentinels: bool,
}

/// The options that begin with `--vset-recall-`.
#[derive(Clone, Copy)]
pub(crate) struct Recall {
    /// Number of elements that a query vector mixes.
    pub(crate) elements: u32,
    /// Number of results of a query.
    pub(crate) count: u32,
    pub(crate) ef: u32,
}

impl Default for Recall {
    fn default() -> Self {
        Self { elements: 1, count: 100, ef: 500 }
    }
}

/// The options that begin with `--cluster-`.
#[derive(Default)]
pub(crate) struct ClusterOptions {
    pub(crate) yes: bool,
    pub(crate) replicas: usize,
    pub(crate) from: Option<String>,
    /// The file that lists the nodes before a `shrink`.
    pub(crate) nodes_file: Option<String>,
    pub(crate) to: Option<String>,
    pub(crate) slots: Option<usize>,
    pub(crate) weights: Vec<String>,
    pub(crate) threshold: f64,
    pub(crate) timeout_ms: u64,
    pub(crate) pipeline: u32,
    pub(crate) replace: bool,
    pub(crate) copy: bool,
    pub(crate) simulate: bool,
    pub(crate) uses_empty_primaries: bool,
    pub(crate) searches_multiple_owners: bool,
    pub(crate) fixes_without_primaries: bool,
    pub(crate) only_primaries: bool,
    pub(crate) only_replicas: bool,
    pub(crate) as_replica: bool,
    pub(crate) primary_id: Option<String>,
    pub(crate) from_user: Option<Word>,
    pub(crate) from_password: Option<Word>,
    /// Whether slots must, or must not, move atomically.
    pub(crate) atomic: Option<bool>,
}

/// The password of `--pass-file`, or else that of the environment, if there is one.
fn stored_password(file: Option<std::path::PathBuf>) -> Result<Option<Word>> {
    if let Some(password) = variable("AUTH").filter(|_| file.is_none()) {
        return Ok(Some(password.into_encoded_bytes()));
    }
    let Some(path) = file.or_else(|| variable("AUTH_FILE").map(Into::into)) else {
        return Ok(None);
    };

    let passwords = std::fs::read(&path).and_then(|file| Ok(ochre_base::typed::passwords(&file)?));
    let passwords =
        passwords.with_context(|| format!("Cannot read the password file {}", path.display()))?;
    Ok(passwords.into_iter().next())
}

impl Options {
    pub(crate) fn parse(mut args: Arguments) -> Result<Options> {
        let is_interactive = out::is_interactive();
        let mut options = Options {
            target: Target::local(),
            style: Style::new(if is_interactive { Format::Standard } else { Format::Raw }),
            repeat: 1,
            shows_pushes: is_interactive,
            pipe_timeout: Duration::from_secs(30),
            ..Options::default()
        };
        options.cluster.yes = variable("CLUSTER_YES").is_some_and(|value| value == "1");
        options.cluster.threshold = 2.0;
        options.cluster.timeout_ms = 60_000;
        options.cluster.pipeline = 100;

        let mut asks_password = false;
        let mut password_file = None;
        let mut warns = true;
        while let Some(option) = args.next_option() {
            match &*option {
                "--help" | "-h" if option == "--help" || args.words.is_empty() => {
                    out::write(HELP.replace("{connection}\n", target::HELP).as_bytes());
                    std::process::exit(0);
                }
                "-v" | "--version" => {
                    say!("{}", crate::FLAVOR.version_line("cli"));
                    std::process::exit(0);
                }
                "--askpass" => asks_password = true,
                "--pass-file" => password_file = Some(args.path()?),
                "--no-auth-warning" => warns = false,
                _ if options.target.take_option(&option, &mut args)? => {}
                _ if option.starts_with("--cluster") => {
                    options.take_cluster_option(&option, &mut args)?;
                }
                _ => options.take_option(&option, &mut args)?,
            }
        }

        options.command.extend(args.words);
        options.check()?;

        if options.target.password.is_some() && warns {
            warn!(
                "Warning: Using a password with '-a' or '-u' option on the command line interface may not be safe."
            );
        }
        if asks_password {
            options.target.password = Some(out::ask_password("Please input password: ")?);
        } else if options.target.password.is_none() {
            options.target.password = stored_password(password_file)?;
        }

        let deletes = matches!(options.mode, Mode::Delete(_));
        let counts = deletes || matches!(options.mode, Mode::Recover(_));
        ensure!(counts || !options.is_dry_run, "--dry-run works only with --recover and --delete.");
        // A shell may have expanded the pattern to file names, and a second pattern would not narrow the first.
        ensure!(
            !deletes || options.command.is_empty() && options.pattern.is_none(),
            "--delete takes one pattern, and no --pattern. Put it in quotes."
        );
        Ok(options)
    }

    fn check(&mut self) -> Result<()> {
        ensure!(
            !(self.keeps_resp2 && self.target.resp3),
            "Options -2 and -3 are mutually exclusive."
        );
        ensure!(
            !(self.appends_input && self.input_tag.is_some()),
            "Options -x and -X are mutually exclusive."
        );
        ensure!(
            !self.keeps_sentinels || self.sentinels.is_empty(),
            "Options --sentinels and --keep-sentinels are mutually exclusive."
        );
        let has_socket = self.target.socket.is_some();
        ensure!(
            !(has_socket && self.follows_redirects),
            "Options -c and -s are mutually exclusive."
        );
        let is_eval = matches!(self.mode, Mode::Eval(_));
        ensure!(
            self.debugger.is_none() || is_eval,
            "Options --ldb and --ldb-sync-mode require --eval."
        );
        self.target.resp3 |=
            matches!(self.style.format, Format::Json | Format::QuotedJson) && !self.keeps_resp2;
        Ok(())
    }

    fn take_option(&mut self, option: &str, args: &mut Arguments) -> Result<()> {
        match option {
            "-t" => {
                let limit = args.seconds().ok().context("Invalid connection timeout for -t.")?;
                self.target.timeout = Some(limit).filter(|limit| !limit.is_zero());
            }
            "-n" => {
                self.target.db = args.parsed()?;
                self.names_db = true;
            }
            "--name" => self.target.name = Some(args.value()?),
            "-2" => self.keeps_resp2 = true,
            "-c" => self.follows_redirects = true,
            "-r" => self.repeat = args.parsed()?,
            "-i" => self.interval = args.seconds()?,
            "-x" => self.appends_input = true,
            "-X" => self.input_tag = Some(args.value()?),
            "-d" => self.style.between_elements = args.value()?,
            "-D" => self.style.after_reply = args.value()?,
            "-e" => self.fails_on_error = true,
            "--raw" => self.style.format = Format::Raw,
            "--no-raw" => self.style.format = Format::Standard,
            "--csv" => self.style.format = Format::Csv,
            "--json" => self.style.format = Format::Json,
            "--quoted-json" => self.style.format = Format::QuotedJson,
            "--quoted-input" => self.has_quoted_input = true,
            "--show-pushes" => {
                self.shows_pushes = matches!(args.value()?.first(), Some(b'y' | b'Y'));
            }
            "--mono" => out::disable_colors(),
            "--dry-run" => self.is_dry_run = true,
            "--yes" => self.is_confirmed = true,
            "--inexact" => self.accepts_inexact = true,
            "--only-deleted" => {}
            "--verbose" => self.is_verbose = true,
            "--pattern" => self.pattern = Some(args.value()?),
            "--quoted-pattern" => {
                let pattern = unquote(&args.value()?);
                self.pattern =
                    Some(pattern.context("Invalid quoted string specified for --quoted-pattern.")?);
            }
            "--count" => self.count = Some(args.parsed()?),
            "--cursor" => self.cursor = args.parsed()?,
            "--top" | "--hotkeys-count" => self.top = Some(args.parsed()?),
            "--pipe-timeout" => self.pipe_timeout = args.seconds()?,
            "--ldb" => self.debugger = Some("yes"),
            "--ldb-sync-mode" => self.debugger = Some("sync"),
            "--vset-recall-ele" => self.recall.elements = args.parsed::<u32>()?.max(1),
            "--vset-recall-count" => self.recall.count = args.parsed::<u32>()?.max(1),
            "--vset-recall-ef" => self.recall.ef = args.parsed::<u32>()?.max(1),
            "--group" => self.take_group_words(args)?,
            "--keep-sentinels" => self.keeps_sentinels = true,
            "--sentinels" => {
                self.sentinels = args.parsed::<String>()?.split(',').map(str::to_owned).collect();
            }
            _ => self.mode = self.mode_of(option, args)?,
        }
        Ok(())
    }

    /// Takes the words after `--group`. Options may follow them, but not the command of `call`, whose
    /// arguments can begin with a dash.
    fn take_group_words(&mut self, args: &mut Arguments) -> Result<()> {
        let name = args.value()?;
        let is_call = name == b"call";
        self.mode = Mode::Group;
        self.command.push(name);

        while let Some(word) = args.words.pop_front_if(|word| !is_call && !word.starts_with(b"-")) {
            self.command.push(word);
        }
        Ok(())
    }

    fn mode_of(&mut self, option: &str, args: &mut Arguments) -> Result<Mode> {
        if option.ends_with("-samples") {
            self.samples = Some(args.parsed()?);
        }

        Ok(match option {
            "--scan" => Mode::Scan,
            "--delete" => Mode::Delete(args.value()?),
            "--bigkeys" => Mode::BigKeys,
            "--memkeys" | "--memkeys-samples" => Mode::MemKeys,
            "--keystats" | "--keystats-samples" => Mode::KeyStats,
            "--hotkeys" => Mode::HotKeys,
            "--stat" => Mode::Stat,
            "--latency" if self.mode == Mode::LatencyHistory => Mode::LatencyHistory,
            "--latency" => Mode::Latency,
            "--latency-history" => Mode::LatencyHistory,
            "--latency-dist" => Mode::LatencyDistribution,
            "--intrinsic-latency" => Mode::IntrinsicLatency(args.seconds()?),
            "--lru-test" => Mode::LruTest(args.parsed()?),
            "--vset-recall" => Mode::Recall(args.value()?),
            "--pipe" => Mode::Pipe,
            "--replica" | "--slave" => Mode::Replica,
            "--rdb" | "--functions-rdb" => {
                Mode::Rdb { path: args.path()?, functions_only: option != "--rdb" }
            }
            "--eval" => Mode::Eval(args.path()?),
            "--compare" => Mode::Compare(args.parsed()?),
            "--switch-check" => Mode::SwitchCheck(args.parsed()?),
            "--hand-over" => {
                let sentinel = args.words.pop_front_if(|word| !word.starts_with(b"-"));
                Mode::HandOver(sentinel.map(|word| text(&word)))
            }
            "--restart-group" => Mode::RestartGroup(args.parsed()?),
            "--doctor" => Mode::Doctor,
            "--prefixes" => Mode::Prefixes,
            "--sizing" => Mode::Sizing,
            "--slow" => Mode::Slow,
            "--recover" => {
                let which = args.words.pop_front_if(|word| !word.starts_with(b"-"));
                Mode::Recover(which.map(|word| text(&word)))
            }
            "--test_hint" => Mode::TestHint(args.parsed()?),
            "--test_hint_file" => Mode::TestHintFile(args.path()?),
            _ => return Err(args.unrecognized()),
        })
    }

    fn take_cluster_option(&mut self, option: &str, args: &mut Arguments) -> Result<()> {
        let cluster = &mut self.cluster;
        match option {
            "--cluster" => {
                ensure!(self.mode != Mode::Cluster, "Option --cluster must be given only once.");
                self.mode = Mode::Cluster;
                self.command.push(args.value()?);
            }
            "--cluster-yes" => cluster.yes = true,
            "--cluster-replicas" => cluster.replicas = args.parsed()?,
            "--cluster-from" => cluster.from = Some(args.parsed()?),
            "--cluster-nodes-file" => cluster.nodes_file = Some(args.parsed()?),
            "--cluster-to" => cluster.to = Some(args.parsed()?),
            "--cluster-slots" => cluster.slots = Some(args.parsed()?),
            "--cluster-weight" => {
                cluster.weights.push(args.parsed()?);
                let is_weight = |word: &mut Word| !word.starts_with(b"-") && word.contains(&b'=');
                while let Some(weight) = args.words.pop_front_if(is_weight) {
                    cluster.weights.push(text(&weight));
                }
            }
            "--cluster-threshold" => cluster.threshold = args.parsed()?,
            "--cluster-timeout" => cluster.timeout_ms = args.parsed::<u32>()?.into(),
            "--cluster-pipeline" => cluster.pipeline = args.parsed::<u32>()?.max(1),
            "--cluster-replace" => cluster.replace = true,
            "--cluster-copy" => cluster.copy = true,
            "--cluster-simulate" => cluster.simulate = true,
            "--cluster-use-empty-masters" | "--cluster-use-empty-primaries" => {
                cluster.uses_empty_primaries = true;
            }
            "--cluster-search-multiple-owners" => cluster.searches_multiple_owners = true,
            "--cluster-fix-with-unreachable-masters"
            | "--cluster-fix-with-unreachable-primaries" => {
                cluster.fixes_without_primaries = true;
            }
            "--cluster-only-masters" | "--cluster-only-primaries" => cluster.only_primaries = true,
            "--cluster-only-replicas" => cluster.only_replicas = true,
            "--cluster-slave" | "--cluster-replica" => cluster.as_replica = true,
            "--cluster-master-id" | "--cluster-primary-id" => {
                cluster.primary_id = Some(args.parsed()?);
            }
            "--cluster-from-user" => cluster.from_user = Some(args.value()?),
            "--cluster-from-pass" => cluster.from_password = Some(args.value()?),
            "--cluster-from-askpass" => {
                cluster.from_password =
                    Some(out::ask_password("Please input import source node password: ")?);
            }
            "--cluster-use-atomic-slot-migration" => cluster.atomic = Some(true),
            "--cluster-key-by-key" => cluster.atomic = Some(false),
            _ => return Err(args.unrecognized()),
        }

        // The words of a cluster command may stand between its options.
        while let Some(word) =
            args.words.pop_front_if(|word| self.mode == Mode::Cluster && !word.starts_with(b"-"))
        {
            self.command.push(word);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(Arguments::new(line.split(' ').map(Word::from)))
    }

    #[test]
    fn options_end_at_the_command() {
        let options = parse("-p 7 -3 set -h -c").unwrap();
        assert!(options.target.port == 7 && options.target.resp3 && !options.follows_redirects);
        assert_eq!(options.command, [&b"set"[..], b"-h", b"-c"]);
        let options =
            parse("--cluster rebalance --cluster-weight a=1 b=2 h:1 --cluster-yes").unwrap();
        assert_eq!((options.cluster.weights.len(), options.command.len()), (2, 2));
        assert!(
            parse("-X").is_err() && parse("-r x ping").is_err() && parse("-i -1 ping").is_err()
        );
    }

    #[test]
    fn the_help_names_every_option() {
        let help = [HELP, target::HELP, include_str!("cluster/help.txt")].concat();
        let named = Vec::from_iter(help.split([' ', ',', '\n', '.']));
        let sources = [include_str!("options.rs"), include_str!("target.rs")];
        let code = sources.map(|source| source.split("#[cfg(test)]").next().unwrap()).concat();
        for option in code.split('"').filter(|word| word.starts_with('-') && !word.contains(' ')) {
            let is_hidden =
                ["--test_", "--rdma", "-samples"].iter().any(|it| option.starts_with(it));
            assert!(
                is_hidden || option == "-" || named.contains(&option),
                "{option} is not in the help"
            );
        }
    }
}
