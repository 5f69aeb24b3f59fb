//! Parses the configuration from a file, standard input and command-line options.
//!
//! ```text
//! # comment
//! name value value ...          one directive; words quoted as in an inline command
//! include /etc/ochre/*.conf     another file, or all that match, in order of name
//! ```
//!
//! The sources are concatenated: the file, a blank line, standard input, and one line for each
//! option of the command line. Later lines override earlier ones, except that `save` lines add up
//! (the first one drops the defaults) and `client-output-buffer-limit` lines each set the classes
//! they name.
//!
//! The caller provides file access through [`Files`]. The first invalid line produces a
//! [`LoadError`]; earlier values stay set, and the server is expected to exit.
//! [`INCLUDE_DEPTH_MAX`] limits nesting and stops cycles. [`INCLUDES_MAX`] limits the total number
//! of includes, which could otherwise grow exponentially.
//!
//! Source: behaviour of redis-server 7.0.15 (`redis.conf`).

use crate::directive::Kind;
use crate::store::{Config, Notice};
use crate::table::{Id, RETIRED, find, modules};
use crate::value::Value;
use ochre_base::glob::{Case, matches};
use ochre_resp::Args;
use ochre_resp::inline::split_in_place;
use std::borrow::Cow;
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};
use std::{fmt, io};

/// Deepest nesting of included files. Redis and Valkey have no limit and exhaust their stack on a
/// cycle; real configurations nest once or twice.
pub const INCLUDE_DEPTH_MAX: usize = 16;

/// Maximum number of included files, counting repeats.
pub const INCLUDES_MAX: usize = 1000;

/// File access for `include`.
pub trait Files {
    /// Reads the text of a whole file, by the rules of [`ochre_base::typed`].
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The names in a directory, in any order.
    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>>;
}

/// The parts of a configuration other than directive values.
#[derive(Debug, Default)]
pub struct Loaded {
    /// Notices about ineffective values.
    pub notices: Vec<Notice>,
    /// The `user` and `role` lines, each split into words. The first is that keyword, in lower case.
    pub users: Vec<Vec<Vec<u8>>>,
    /// The `rename-command` lines as old and new names. An empty new name disables the command.
    pub renames: Vec<(Vec<u8>, Vec<u8>)>,
    /// The line number and arguments of each `sentinel` directive.
    pub sentinel: Vec<(usize, Vec<Vec<u8>>)>,
}

/// An error in a configuration line.
#[derive(Debug)]
pub struct LoadError {
    /// The included file that holds the line; `None` for the main text.
    pub file: Option<PathBuf>,
    /// The one-based line number.
    pub line: usize,
    /// The invalid line, trimmed of whitespace.
    pub text: Vec<u8>,
    /// The error message.
    pub message: Cow<'static, str>,
}

impl LoadError {
    /// The whole report as Redis and Valkey print it. `server` is name and version, `Redis 7.2.4`.
    pub fn report(&self, server: &str) -> String {
        format!("\n*** FATAL CONFIG FILE ERROR ({server}) ***\n{self}\n")
    }
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reading the configuration file, at line {}", self.line)?;
        if let Some(file) = &self.file {
            write!(f, " of '{}'", file.display())?;
        }
        let text = without_secrets(&self.text);
        write!(f, "\n>>> '{text}'\n{}", self.message)?;
        ochre_base::typed::hidden_cause(&self.text).map_or(Ok(()), |cause| write!(f, "\n{cause}"))
    }
}

impl std::error::Error for LoadError {}

/// A line as an error may show it. Errors end up in logs, so a line that may have a password loses its
/// values. That includes an unknown directive, which may be a misspelt `requirepass`.
pub fn without_secrets(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let end = line.find(|it: char| !it.is_ascii_alphanumeric() && !"-_.".contains(it));
    let (name, values) = line.split_at(end.unwrap_or(line.len()));
    let subject = values.split_whitespace().next().unwrap_or_default();

    let shown = match &*name.to_ascii_lowercase() {
        "include" | "loadmodule" => line.to_string(),
        "sentinel" if subject.eq_ignore_ascii_case("monitor") => line.to_string(),
        "user" | "role" | "sentinel" | "rename-command" => format!("{name} {subject}"),
        name if find(name.as_bytes()).is_some_and(|(_, id)| !id.directive().sensitive) => {
            line.to_string()
        }
        _ => name.to_owned(),
    };
    if shown.split_whitespace().eq(line.split_whitespace()) {
        line.into_owned()
    } else {
        format!("{shown} (redacted)")
    }
}

/// Concatenates the file, stdin and the options.
pub fn joined(file: &[u8], stdin: &[u8], options: &[u8]) -> Vec<u8> {
    let mut text = file.to_vec();
    for part in [stdin, options] {
        if !part.is_empty() {
            text.push(b'\n');
            text.extend_from_slice(part);
        }
    }
    text
}

/// Turns the command line's options into lines of configuration: `--name` begins a directive, the
/// words up to the next option are its values. The first value may begin with `--`, too. A lone
/// `--save` means no save points.
pub fn options_text<W: AsRef<[u8]>>(words: &[W]) -> Vec<u8> {
    let mut text = Vec::new();
    let mut words = words.iter().map(AsRef::as_ref).peekable();
    let mut is_value = false;
    while let Some(word) = words.next() {
        let name = word.strip_prefix(b"--").filter(|_| !is_value);
        match name {
            Some(name) => text.extend_from_slice(name),
            None => text.extend_from_slice(&crate::value::quoted(word)),
        }
        let is = |other: &[u8]| name.is_some_and(|name| name.eq_ignore_ascii_case(other));
        // A name may come with its value in one word.
        is_value =
            name.is_some_and(|name| !name.contains(&b' ')) && !is(b"save") && !is(b"sentinel");
        let ends = words.peek().is_none_or(|next| !is_value && next.starts_with(b"--"));
        if ends && is(b"save") {
            text.extend_from_slice(b" \"\"");
        }
        text.push(if ends { b'\n' } else { b' ' });
    }
    text
}

/// Parses a configuration text and applies it on top of the current values.
pub fn load(config: &mut Config, text: &[u8], files: &dyn Files) -> Result<Loaded, LoadError> {
    load_as(config, text, files, false)
}

/// Reads the configuration of a sentinel, which may hold `sentinel` lines.
pub fn load_sentinel(
    config: &mut Config,
    text: &[u8],
    files: &dyn Files,
) -> Result<Loaded, LoadError> {
    load_as(config, text, files, true)
}

fn load_as(
    config: &mut Config,
    text: &[u8],
    files: &dyn Files,
    is_sentinel: bool,
) -> Result<Loaded, LoadError> {
    let mut loader = Loader {
        config,
        files,
        loaded: Loaded::default(),
        saves_seen: false,
        seen: Vec::new(),
        depth: 0,
        includes: 0,
        is_sentinel,
        at: 0,
    };
    loader.text(text, None)?;

    for (id, value) in &crate::store::DEFAULTS_WITH_PEERS {
        if loader.config.has_peers() && !loader.seen.contains(id) {
            loader.config.replace(*id, value.clone());
        }
    }
    loader.config.stated.extend(loader.seen);
    Ok(loader.loaded)
}

struct Loader<'a> {
    config: &'a mut Config,
    files: &'a dyn Files,
    loaded: Loaded,
    /// Whether a `save` line has replaced the default save points.
    saves_seen: bool,
    /// The directives that a line has set.
    seen: Vec<Id>,
    depth: usize,
    /// Files included so far.
    includes: usize,
    is_sentinel: bool,
    /// Number of the line that is being read.
    at: usize,
}

/// The reason a line is wrong; an included file's own error passes through.
enum Wrong {
    Here(Cow<'static, str>),
    Within(LoadError),
}

impl<T: Into<Cow<'static, str>>> From<T> for Wrong {
    fn from(message: T) -> Wrong {
        Wrong::Here(message.into())
    }
}

const BAD_DIRECTIVE: &str = "Bad directive or wrong number of arguments";
const UNBALANCED: &str = "Unbalanced quotes in configuration line";

impl Loader<'_> {
    fn text(&mut self, text: &[u8], file: Option<&Path>) -> Result<(), LoadError> {
        for (at, line) in text.split(|b| *b == b'\n').enumerate() {
            let line = line.trim_ascii();
            self.at = at + 1;
            self.line(line).map_err(|wrong| match wrong {
                Wrong::Within(error) => error,
                Wrong::Here(message) => LoadError {
                    file: file.map(Path::to_owned),
                    line: at + 1,
                    text: line.to_vec(),
                    message,
                },
            })?;
        }
        Ok(())
    }

    fn line(&mut self, line: &[u8]) -> Result<(), Wrong> {
        if line.is_empty() || line[0] == b'#' {
            return Ok(());
        }

        let words = words_of(line).ok_or(UNBALANCED)?;
        let Some((name, values)) = words.split_first() else {
            return Ok(());
        };

        let name = name.to_ascii_lowercase();
        match (name.as_slice(), values) {
            (b"include", [path]) => self.include(path),
            (b"rename-command", [old, new]) => {
                self.loaded.renames.push((old.clone(), new.clone()));
                Ok(())
            }
            (b"user" | b"role", [_, ..]) => {
                self.loaded.users.push([std::slice::from_ref(&name), values].concat());
                Ok(())
            }
            (b"loadmodule", [path, arguments @ ..]) => modules::arguments(path, arguments)?
                .iter()
                .try_for_each(|it| self.directive(it.id, &[it.value.to_vec()])),
            (b"sentinel", [_, ..]) if self.is_sentinel => {
                self.loaded.sentinel.push((self.at, values.to_vec()));
                Ok(())
            }
            (b"sentinel", _) => Err("sentinel directive while not in sentinel mode".into()),
            (name, [_]) if RETIRED.iter().any(|r| r.as_bytes() == name) => Ok(()),
            // RediSearch has internal settings with this prefix, and its CONFIG REWRITE writes them.
            (name, [_]) if name.starts_with(b"search-_") => Ok(()),
            (name, values) => match find(name) {
                Some((_, id)) => self.directive(id, values),
                None => Err(BAD_DIRECTIVE.into()),
            },
        }
    }

    fn directive(&mut self, id: Id, values: &[Vec<u8>]) -> Result<(), Wrong> {
        let kind = id.directive().kind;
        // A single quoted argument may contain all values of a multi-value directive.
        let split;
        let values = match values {
            [one] if kind.takes_many_words() && !one.is_empty() => {
                split = words_of(one).ok_or(UNBALANCED)?;
                &split
            }
            _ => values,
        };
        let words: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
        let mut value = Value::parse(kind, &words, Some(self.config.value(id)))?;
        if kind == Kind::Save {
            value = self.add_save_points(id, value);
        }
        self.seen.push(id);
        self.loaded.notices.retain(|n| n.id != id);
        self.loaded.notices.extend(self.config.admit(id, &value)?);
        self.config.replace(id, value);
        Ok(())
    }

    /// Appends a line's save points to earlier ones. An empty line clears them.
    fn add_save_points(&mut self, id: Id, line: Value) -> Value {
        let seen = std::mem::replace(&mut self.saves_seen, true);
        match (self.config.value(id), line) {
            (Value::Save(before), Value::Save(points)) if seen && !points.is_empty() => {
                Value::Save([before.as_slice(), &points].concat())
            }
            (_, line) => line,
        }
    }

    fn include(&mut self, path: &[u8]) -> Result<(), Wrong> {
        if self.depth == INCLUDE_DEPTH_MAX {
            return Err("files include one another too deeply".into());
        }
        let path = path_of(path).ok_or("file name is not valid UTF-8")?;
        for path in expand(&path, self.files) {
            self.includes += 1;
            if self.includes > INCLUDES_MAX {
                return Err(format!("more than {INCLUDES_MAX} files are included").into());
            }
            let text = self.files.read(&path).map_err(|error| {
                format!("Fatal error, can't open config file '{}': {error}", path.display())
            })?;
            self.depth += 1;
            let result = self.text(&text, Some(&path));
            self.depth -= 1;
            result.map_err(Wrong::Within)?;
        }
        Ok(())
    }
}

/// Splits a line into unquoted words; `None` when a quote is open.
pub fn words_of(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut line = line.to_vec();
    let mut args = Args::new();
    split_in_place(&mut line, &mut args).ok()?;
    Some(args.iter().map(|arg| arg.of(&line).to_vec()).collect())
}

/// Converts bytes to a path. Returns `None` if they are not UTF-8.
fn path_of(bytes: &[u8]) -> Option<PathBuf> {
    std::str::from_utf8(bytes).ok().map(PathBuf::from)
}

/// Expands wildcards in a path to the sorted matches. A path without wildcards is returned
/// unchanged, even if it does not exist.
fn expand(path: &Path, files: &dyn Files) -> Vec<PathBuf> {
    let mut found = vec![PathBuf::new()];
    for component in path.components() {
        let name = component.as_os_str();
        let pattern = name.as_encoded_bytes();
        let is_pattern =
            matches!(component, Component::Normal(_)) && pattern.iter().any(|b| b"*?[".contains(b));
        if !is_pattern {
            for path in &mut found {
                path.push(name);
            }
            continue;
        }

        let mut next = Vec::new();
        for dir in &found {
            let here = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
            // A directory that cannot be listed holds nothing that matches.
            for name in files.list(here).unwrap_or_default() {
                let bytes = name.as_encoded_bytes();
                // As in a shell, a leading dot must be matched explicitly.
                let shown = !bytes.starts_with(b".") || pattern.starts_with(b".");
                if shown && matches(pattern, bytes, Case::Sensitive) {
                    next.push(dir.join(&name));
                }
            }
        }

        next.sort();
        found = next;
    }
    found
}

#[cfg(test)]
mod tests;
