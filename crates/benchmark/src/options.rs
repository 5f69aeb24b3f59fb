//! The command line: that of redis-benchmark 8.8 and valkey-benchmark 9.1, without the fuzzer.

use std::io::Read;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ochre_cli::target::{self, Arguments, Target};
use ochre_cli::words::Word;
use ochre_cli::{FLAVOR, out, say};

/// The nodes of a cluster that get requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ReadFrom {
    #[default]
    Primaries,
    Replicas,
    All,
}

#[derive(Default)]
pub(crate) struct Options {
    pub(crate) target: Target,
    pub(crate) is_cluster: bool,
    pub(crate) read_from: ReadFrom,
    pub(crate) tracks: bool,
    pub(crate) clients: usize,
    /// The value of `--threads`; 0 if it is not given.
    pub(crate) threads: usize,
    pub(crate) requests: u64,
    pub(crate) duration: Option<Duration>,
    pub(crate) warmup: Duration,
    pub(crate) pipeline: usize,
    /// Requests a second; 0 for no limit.
    pub(crate) rate: u64,
    pub(crate) keeps_alive: bool,
    pub(crate) loops: bool,
    pub(crate) is_idle: bool,
    pub(crate) tests: Option<String>,
    pub(crate) data_bytes: usize,
    /// The range of random numbers; 0 leaves the placeholders as they are.
    pub(crate) keyspace: u64,
    pub(crate) is_sequential: bool,
    pub(crate) seed: u64,
    pub(crate) functions: usize,
    pub(crate) fcall_keys: usize,
    pub(crate) is_quiet: bool,
    pub(crate) is_csv: bool,
    pub(crate) precision: u8,
    pub(crate) command: Vec<Word>,
}

impl Options {
    pub(crate) fn parse(mut args: Arguments) -> Result<Options> {
        let mut options = Options {
            target: Target::local(),
            clients: 50,
            pipeline: 1,
            keeps_alive: true,
            data_bytes: 3,
            seed: std::time::UNIX_EPOCH.elapsed()?.as_nanos() as u64,
            functions: 10,
            fcall_keys: 1,
            precision: 3,
            ..Options::default()
        };

        let mut requests = None;
        let mut appends_input = false;
        while let Some(option) = args.next_option().filter(|option| option != "--") {
            match &*option {
                "--help" => {
                    out::write(
                        include_str!("help.txt").replace("{connection}\n", target::HELP).as_bytes(),
                    );
                    std::process::exit(0);
                }
                "-v" | "--version" => {
                    say!("{}", FLAVOR.version_line("benchmark"));
                    std::process::exit(0);
                }
                "-n" => requests = Some(args.parsed()?),
                "-x" => appends_input = true,
                _ if options.target.take_option(&option, &mut args)? => {}
                _ => options.take_option(&option, &mut args)?,
            }
        }

        ensure!(
            requests.is_none() || options.duration.is_none(),
            "Options -n and --duration are mutually exclusive."
        );
        ensure!(
            options.read_from == ReadFrom::Primaries || options.is_cluster,
            "Option --rfr needs --cluster."
        );

        options.requests = requests.unwrap_or(100_000);
        options.command = args.words.into();
        if appends_input {
            std::io::stdin().read_to_end(options.command.push_mut(Word::new()))?;
        }
        Ok(options)
    }

    fn take_option(&mut self, option: &str, args: &mut Arguments) -> Result<()> {
        match option {
            "--dbnum" => self.target.db = args.parsed()?,
            "--cluster" => self.is_cluster = true,
            "--rfr" => {
                self.read_from = match &*args.parsed::<String>()? {
                    "no" => ReadFrom::Primaries,
                    "yes" => ReadFrom::Replicas,
                    "all" => ReadFrom::All,
                    _ => bail!("Option --rfr takes no, yes or all."),
                }
            }
            "--enable-tracking" => self.tracks = true,
            "-c" => self.clients = args.parsed::<usize>()?.max(1),
            "--threads" => self.threads = args.parsed::<usize>()?.min(500),
            "--duration" => self.duration = Some(args.seconds()?),
            "--warmup" => self.warmup = args.seconds()?,
            "-P" => self.pipeline = args.parsed::<usize>()?.clamp(1, 1 << 20),
            "--rps" => self.rate = args.parsed()?,
            "-k" => self.keeps_alive = args.parsed::<u8>()? != 0,
            "-l" => self.loops = true,
            "-I" => self.is_idle = true,
            "-t" => self.tests = Some(args.parsed::<String>()?.to_lowercase()),
            "-d" => self.data_bytes = args.parsed::<usize>()?.clamp(1, 1 << 30),
            "-r" => self.keyspace = args.parsed::<u64>()?.min(1_000_000_000_000),
            "--sequential" => self.is_sequential = true,
            "--seed" => self.seed = args.parsed()?,
            "--num-functions" => self.functions = args.parsed::<u16>()?.max(1).into(),
            "--num-keys-in-fcall" => self.fcall_keys = args.parsed::<u16>()?.into(),
            "-q" => self.is_quiet = true,
            "--csv" => self.is_csv = true,
            "--precision" => self.precision = args.parsed::<u8>()?.clamp(1, 5),
            // Errors always end the run. The peers accept this option for old scripts, too.
            "-e" => {}
            _ if option.starts_with("--fuzz") => {
                bail!("{option} is not available: this program has no fuzzer")
            }
            _ => return Err(args.unrecognized()),
        }
        Ok(())
    }
}
