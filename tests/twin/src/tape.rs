//! The requests of a job, as bytes that are ready to be sent.
//!
//! They are built once, so both servers get the same bytes, and the clients cost little. All numbers
//! have eight digits. A request is therefore a copy of its template, with the fields overwritten.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use ochre_base::rng::Rng;
use ochre_testkit::push_command;

use super::MB;
use super::job::{Event, Job, VALUE_BYTES_MAX, Wrapper};

const DIGITS: usize = 8;
/// The hash in which each transaction counts its first write and its last one. It can only be evicted whole.
pub(super) const BALANCE: &str = "balance";

/// A value begins at a random place in this many bytes of the corpus.
const VARIETY_BYTES: usize = MB as usize;

/// The bytes that values are cut from.
pub(super) struct Corpus {
    /// Real text for the compression: this project's documentation.
    text: Vec<u8>,
    noise: Vec<u8>,
}

impl Corpus {
    pub(super) fn new() -> Result<Self> {
        let mut text = Vec::new();
        read_pages(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs"), &mut text)?;
        ensure!(!text.is_empty(), "docs/ has no pages");

        let mut rng = Rng::new(0);
        let noise = (0..VARIETY_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let extended = |bytes: Vec<u8>| {
            bytes.repeat((VALUE_BYTES_MAX as usize + VARIETY_BYTES).div_ceil(bytes.len()))
        };
        Ok(Self { text: extended(text), noise: extended(noise) })
    }
}

fn read_pages(dir: &Path, text: &mut Vec<u8>) -> Result<()> {
    let entries = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<Result<Vec<_>>>()?;
    paths.sort();

    for path in paths {
        if path.is_dir() {
            read_pages(&path, text)?;
        } else if path.extension().is_some_and(|it| it == "md") {
            text.extend(fs::read(path)?);
        }
    }
    Ok(())
}

/// All requests of a job.
pub(super) struct Tapes {
    /// The requests that build the shapes.
    pub(super) setup: Tape,
    /// The strings that fill the cache, and that an import sends.
    pub(super) strings: Tape,
    /// The number of those strings that fill the cache.
    pub(super) fill_count: u64,
    /// The requests of the clients.
    pub(super) work: Tape,
}

impl Tapes {
    pub(super) fn new(job: &Job, corpus: &Corpus) -> Self {
        let values = if job.has_text { &corpus.text } else { &corpus.noise };
        let mut writer = Writer { values, rng: Rng::new(job.seed) };
        let expiry = if job.policy.starts_with("volatile") { " EX 3600" } else { "" };

        let count_of = |percent| job.maxmemory * percent / 100 / (job.fill_value_bytes + 40);
        let percent = if job.event == Some(Event::Import) { 110 } else { job.fill_percent };
        let text = format!("SET fill:{{i}} {{v}}{expiry}");
        let template = Template::new(&text, Wrapper::Plain, job.fill_value_bytes, 1);
        let mut strings = Tape::default();
        writer.add_elements(&mut strings, &template, count_of(percent));

        let setup = writer.setup(job, &corpus.text);
        let work = writer.work(job, expiry);
        Self { setup, strings, fill_count: count_of(job.fill_percent), work }
    }
}

/// A sequence of requests, which starts again after its end.
#[derive(Default)]
pub(super) struct Tape {
    bytes: Vec<u8>,
    /// For each request, the number of bytes and of commands up to its end.
    ends: Vec<(usize, u64)>,
    /// The commands after which a client gets pushes.
    listen: Vec<u8>,
    listen_replies: u64,
}

/// Successive requests of a tape.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Batch<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) requests: u64,
    pub(super) replies: u64,
}

impl Tape {
    /// The number of requests.
    pub(super) fn len(&self) -> u64 {
        self.ends.len() as u64
    }

    /// The mean size of a request.
    pub(super) fn request_bytes(&self) -> u64 {
        (self.bytes.len() as u64 / self.len().max(1)).max(1)
    }

    /// `count` requests from the one with the number `first`, or fewer at the end of the tape.
    pub(super) fn batch(&self, first: u64, count: u64) -> Batch<'_> {
        let first = first % self.len();
        let requests = count.min(self.len() - first);
        let before = if first == 0 { (0, 0) } else { self.ends[first as usize - 1] };
        let end = self.ends[(first + requests) as usize - 1];
        Batch { bytes: &self.bytes[before.0..end.0], requests, replies: end.1 - before.1 }
    }

    /// The first commands of a client that listens to pushes.
    pub(super) fn listen(&self) -> Batch<'_> {
        Batch { bytes: &self.listen, requests: 0, replies: self.listen_replies }
    }
}

/// A request with blank fields.
struct Template {
    bytes: Vec<u8>,
    commands: u64,
    /// The offset, the letter and the repetition of each field. The module `shapes` lists the letters.
    fields: Vec<(usize, u8, u64)>,
    value_bytes: usize,
    repeats: u64,
}

impl Template {
    fn new(text: &str, wrapper: Wrapper, value_bytes: u64, repeats: u64) -> Self {
        let value_bytes = value_bytes as usize;
        let mut template =
            Self { bytes: Vec::new(), commands: 0, fields: Vec::new(), value_bytes, repeats };
        let before = if wrapper == Wrapper::Script {
            &["EVAL", "return redis.call(unpack(ARGV))", "0"][..]
        } else {
            &[]
        };

        if wrapper == Wrapper::Transaction {
            template.add_commands(&[], &format!("MULTI;HINCRBY {BALANCE} debit 1"), 0);
        }
        for repetition in 0..if text.contains('[') { 1 } else { repeats } {
            template.add_commands(before, text, repetition);
        }
        if wrapper == Wrapper::Transaction {
            template.add_commands(&[], &format!("HINCRBY {BALANCE} credit 1;EXEC"), 0);
        }
        template
    }

    /// Adds commands, each after the words `before`.
    fn add_commands(&mut self, before: &[&str], text: &str, repetition: u64) {
        for command in text.split_terminator(';') {
            let (once, repeated) = command.split_once(" [").unwrap_or((command, ""));
            let once = before.iter().copied().chain(once.split(' ')).map(|word| (word, repetition));
            let repeated = repeated.trim_end_matches(']').split_terminator(' ');
            let repeats = if command.contains('[') { self.repeats } else { 0 };
            let repeated = (0..repeats).flat_map(|at| repeated.clone().map(move |word| (word, at)));

            let words = Vec::from_iter(once.chain(repeated));
            self.bytes.extend(format!("*{}\r\n", words.len()).as_bytes());
            for (word, repetition) in words {
                self.add_word(word, repetition);
            }
            self.commands += 1;
        }
    }

    fn add_word(&mut self, mut word: &str, repetition: u64) {
        let mut bytes = Vec::new();
        let mut fields = Vec::new();
        while let Some((before, rest)) = word.split_once('{') {
            bytes.extend_from_slice(before.as_bytes());
            let letter = rest.as_bytes()[0];
            fields.push((bytes.len(), letter));
            let width = if matches!(letter, b'v' | b'c') { self.value_bytes } else { DIGITS };
            bytes.extend_from_slice(&vec![0; width]);
            word = &rest[2..];
        }
        bytes.extend_from_slice(word.as_bytes());

        self.bytes.extend(format!("${}\r\n", bytes.len()).as_bytes());
        self.fields
            .extend(fields.iter().map(|(at, letter)| (self.bytes.len() + at, *letter, repetition)));
        self.bytes.extend_from_slice(&bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }
}

/// Fills in templates.
struct Writer<'a> {
    values: &'a [u8],
    rng: Rng,
}

impl Writer<'_> {
    fn setup(&mut self, job: &Job, text: &[u8]) -> Tape {
        let mut tape = Tape::default();
        for part in &job.parts {
            for (text, count) in [(part.shape.create, 1), (part.shape.add, part.elements)] {
                let template = Template::new(text, Wrapper::Plain, part.value_bytes, 1);
                self.add_elements(&mut tape, &template, if text.is_empty() { 0 } else { count });
            }
        }

        if job.event == Some(Event::IndexBuild) {
            let template =
                Template::new("HSET doc:{i} body {v} number {i}", Wrapper::Plain, 400, 1);
            let mut writer = Writer { values: text, rng: self.rng.clone() };
            writer.add_elements(&mut tape, &template, (job.maxmemory / 8000).min(20_000));
        }
        tape
    }

    fn work(&mut self, job: &Job, expiry: &str) -> Tape {
        let mut tape = Tape::default();
        let templates = Vec::from_iter(job.parts.iter().map(|part| {
            let text = part.operation.1.replace("{e}", &part.elements.to_string());
            Template::new(
                &text.replace("{x}", expiry),
                part.wrapper,
                part.value_bytes,
                part.repeats,
            )
        }));

        // The cache has evicted the first keys when a tape of this size starts again.
        let bytes_max = job.maxmemory as usize * 5 / 4;
        for (part, template) in job.parts.iter().zip(&templates).cycle() {
            let element = self.rng.below(part.elements);
            self.add(&mut tape, template, element, part.elements);
            if tape.len() >= job.requests || tape.bytes.len() >= bytes_max {
                break;
            }
        }

        for listen in job.parts.iter().map(|part| part.shape.listen).filter(|it| !it.is_empty()) {
            push_command(&mut tape.listen, &["HELLO", "3"]);
            push_command(&mut tape.listen, &Vec::from_iter(listen.split(' ')));
            // The answer to SUBSCRIBE is a push.
            tape.listen_replies += if listen.starts_with("SUBSCRIBE") { 1 } else { 2 };
        }
        tape
    }

    fn add_elements(&mut self, tape: &mut Tape, template: &Template, count: u64) {
        tape.bytes.reserve(template.bytes.len() * count as usize);
        for element in 0..count {
            self.add(tape, template, element, count);
        }
    }

    fn add(&mut self, tape: &mut Tape, template: &Template, element: u64, elements: u64) {
        let start = tape.bytes.len();
        let request = tape.len();
        tape.bytes.extend_from_slice(&template.bytes);

        for &(at, letter, repetition) in &template.fields {
            let field = &mut tape.bytes[start + at..];
            let size = template.value_bytes;
            match letter {
                b'i' => write_number(field, (element + repetition) % elements),
                b'n' => write_number(field, request * template.repeats + repetition),
                b'c' => field[..size].copy_from_slice(&self.values[..size]),
                _ => {
                    let from = self.rng.below(VARIETY_BYTES as u64) as usize;
                    field[..size].copy_from_slice(&self.values[from..from + size]);
                }
            }
        }

        let commands = tape.ends.last().map_or(0, |end| end.1) + template.commands;
        tape.ends.push((tape.bytes.len(), commands));
    }
}

/// Writes a number below ten million after a 1, because an integer must not begin with 0.
fn write_number(field: &mut [u8], mut number: u64) {
    field[0] = b'1';
    let mut at = DIGITS - 1;
    while at > 0 {
        field[at] = b'0' + (number % 10) as u8;
        number /= 10;
        at -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_the_filled_templates_and_ends_with_the_tape() {
        let mut writer = Writer { values: b"abc", rng: Rng::new(0) };
        let mut tape = Tape::default();
        writer.add_elements(
            &mut tape,
            &Template::new("SADD s {i}{c};PING", Wrapper::Plain, 3, 1),
            3,
        );

        let mut expected = Vec::new();
        push_command(&mut expected, &["SADD", "s", "10000002abc"]);
        push_command(&mut expected, &["PING"]);
        let batch = tape.batch(5, 10);
        assert_eq!((batch.bytes, batch.requests, batch.replies), (&expected[..], 1, 2));
    }

    #[test]
    fn words_in_brackets_are_repeated_and_so_are_the_commands_of_a_transaction() {
        let text = |template: &str, wrapper| {
            let mut tape = Tape::default();
            let mut writer = Writer { values: b"", rng: Rng::new(0) };
            writer.add(&mut tape, &Template::new(template, wrapper, 0, 2), 4, 5);
            let text = String::from_utf8(tape.bytes).unwrap();
            Vec::from_iter(text.lines().filter(|it| !it.starts_with(['*', '$']))).join(" ")
        };
        assert_eq!(
            text("HSET h [{i} {n}];PING", Wrapper::Plain),
            "HSET h 10000004 10000000 10000000 10000001 PING"
        );
        assert_eq!(
            text("GET {n}", Wrapper::Transaction),
            "MULTI HINCRBY balance debit 1 GET 10000000 GET 10000001 HINCRBY balance credit 1 EXEC"
        );
    }
}
