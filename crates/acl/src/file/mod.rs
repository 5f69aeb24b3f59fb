//! The user registry and the ACL file format.
//!
//! ```text
//! user alice on #<64 digits> ~app:* resetchannels &news -@all +@read (~tmp:* resetchannels +set)
//! ```
//!
//! Each line describes one user; words are separated by single spaces and are not quoted; empty
//! lines are skipped. Loading is atomic, and reports all errors in one message. The user `default`
//! always exists; a file that does not name it gives it all rights.

use std::collections::BTreeMap;
use std::sync::Arc;

use ochre_base::compat::Compat;

use crate::error::RuleError;
use crate::user::{Context, User, merged};

const DEFAULT: &[u8] = b"default";

/// All ACL users, by name.
#[derive(Debug, Clone)]
pub struct Users {
    by_name: BTreeMap<Box<[u8]>, Arc<User>>,
    next_id: u64,
}

/// All errors of an ACL file. It prints as one line, as in Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileError {
    path: String,
    /// Each problem with its line number, which starts at 1.
    problems: Vec<(usize, Problem)>,
}

/// An error in one line of an ACL file.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Problem {
    NoUserKeyword,
    InvalidName(String),
    DuplicateUser(String),
    UnmatchedParenthesis,
    /// This rule names an unknown command or category.
    UnknownName(String),
    Rule(RuleError),
}

impl std::fmt::Display for FileError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let path = &self.path;
        for (line, problem) in &self.problems {
            match problem {
                Problem::NoUserKeyword => write!(
                    f,
                    "{path}:{line} should start with user keyword followed by the username. "
                )?,
                Problem::InvalidName(name) => {
                    write!(f, "'{path}:{line}: username '{name}' contains invalid characters. ")?;
                }
                Problem::DuplicateUser(name) => {
                    write!(f, "WARNING: Duplicate user '{name}' found on line {line}. ")?;
                }
                Problem::UnmatchedParenthesis => {
                    write!(f, "{path}:{line}: Unmatched parenthesis in selector definition. ")?;
                }
                Problem::UnknownName(rule) => write!(
                    f,
                    "{path}:{line}: Error in applying operation '{rule}': {}. ",
                    RuleError::Unknown
                )?,
                Problem::Rule(error) => write!(f, "{path}:{line}: {error}. ")?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for FileError {}

/// An error in a `user` line of the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineError {
    /// Zero-based index of the invalid line among the `user` lines.
    pub at: usize,
    /// The error message.
    pub message: String,
}

impl Users {
    /// Creates a registry with only the unrestricted `default` user. User IDs start at `first_id`.
    pub fn new(context: Context<'_>, first_id: u64) -> Self {
        let mut users = Self { by_name: BTreeMap::new(), next_id: first_id };
        let id = users.new_id();
        users.put(User::default_user(id, context));
        users
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// A lower bound on the next user ID to be assigned.
    pub fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Looks up a user by name.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// The user `default`.
    pub fn default_user(&self, context: Context<'_>) -> Arc<User> {
        // The default user cannot be removed. If it is missing anyway, grant nothing.
        self.find(DEFAULT).cloned().unwrap_or_else(|| Arc::new(User::new(0, DEFAULT, context)))
    }

    /// All users in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Adds or replaces a user.
    pub fn put(&mut self, user: User) -> Arc<User> {
        let user = Arc::new(user);
        self.by_name.insert(user.name.clone(), Arc::clone(&user));
        user
    }

    /// Removes a user. The caller must not remove `default`.
    pub fn remove(&mut self, name: &[u8]) -> Option<Arc<User>> {
        debug_assert!(name != DEFAULT, "the user `default` always exists");
        self.by_name.remove(name)
    }

    /// Returns an editable copy of the named user, or a new user if none exists.
    pub fn draft(&mut self, name: &[u8], context: Context<'_>) -> User {
        match self.find(name) {
            Some(user) => User::clone(user),
            None => User::new(self.new_id(), name, context),
        }
    }

    /// Whether the users equal the initial state, given this password (or none) for `default`.
    pub fn are_default(&self, password: &[u8], context: Context<'_>) -> bool {
        let mut plain = User::default_user(0, context);
        plain.set_password(password);
        let text = |user: &User| user.text(Compat::Valkey9);
        self.by_name.len() == 1 && self.iter().all(|user| text(user) == text(&plain))
    }

    /// Formats each user as an ACL file line, starting with `user `.
    pub fn lines(&self, compat: Compat) -> Vec<Vec<u8>> {
        self.iter().map(|user| [b"user ", &*user.text(compat)].concat()).collect()
    }

    /// Formats all users as the content of an ACL file.
    pub fn file_text(&self, compat: Compat) -> Vec<u8> {
        self.lines(compat).iter().flat_map(|line| line.iter().chain(b"\n")).copied().collect()
    }

    /// Reads an ACL file; `path` is its name in messages. Users that also exist in `before` keep
    /// their IDs.
    pub fn parse_file(
        text: &[u8],
        path: &str,
        before: &Users,
        context: Context<'_>,
    ) -> Result<Self, FileError> {
        let mut users = Self::new(context, before.next_id);
        let mut seen: Vec<Vec<u8>> = Vec::new();
        let mut problems = Vec::new();

        for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let number = at + 1;
            let line = line.trim_ascii();
            // Only Redis 8.8 has comments, but its files must load in every mode.
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }

            let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
            let [b"user", name, ref rules @ ..] = words[..] else {
                problems.push((number, Problem::NoUserKeyword));
                continue;
            };

            let shown = String::from_utf8_lossy(name);
            if !is_valid_name(name) {
                problems.push((number, Problem::InvalidName(shown.into_owned())));
                continue;
            }
            if seen.iter().any(|other| other == name) {
                problems.push((number, Problem::DuplicateUser(shown.into_owned())));
                continue;
            }
            seen.push(name.to_vec());

            let mut user = users.fresh(name, context);
            for problem in apply_line(&mut user, rules, context) {
                problems.push((number, problem));
            }
            users.put(user);
        }

        if !problems.is_empty() {
            return Err(FileError { path: path.to_owned(), problems });
        }

        // A session whose user has another ID counts as one of a deleted user, and is closed.
        users.keep_ids(before);
        Ok(users)
    }

    /// Creates a user without permissions, even for `default`, so that a line's rules can be
    /// applied.
    fn fresh(&mut self, name: &[u8], context: Context<'_>) -> User {
        let id = self.find(name).map(|user| user.id).unwrap_or_else(|| self.new_id());
        User::new(id, name, context)
    }

    fn keep_ids(&mut self, before: &Users) {
        for user in self.by_name.values_mut() {
            if let Some(old) = before.find(&user.name) {
                Arc::make_mut(user).id = old.id;
            }
        }
    }

    /// Adds users from the configuration's `user` lines. Each line is given as its words after
    /// `user`.
    pub fn add_lines(
        &mut self,
        lines: &[Vec<Vec<u8>>],
        context: Context<'_>,
    ) -> Result<(), LineError> {
        let mut seen: Vec<&[u8]> = Vec::new();
        for (at, words) in lines.iter().enumerate() {
            let wrong = |message: String| LineError { at, message };
            let Some((name, rules)) = words.split_first() else { continue };
            if !is_valid_name(name) {
                return Err(wrong("Spaces not allowed in ACL usernames".to_owned()));
            }

            let in_rule = |rule: &[u8], reason: &str| {
                let rule = String::from_utf8_lossy(rule);
                wrong(format!("Error in user declaration '{rule}': {reason}"))
            };
            if seen.contains(&name.as_slice()) {
                let reason =
                    "Duplicate user found. A user can only be defined once in config files";
                return Err(in_rule(name, reason));
            }
            seen.push(name);

            let rules = merged(rules).map_err(|at| in_rule(&rules[at], "Wrong format"))?;
            let mut user = self.fresh(name, context);
            if name == DEFAULT {
                // This user already exists, so the line starts with an implicit `reset`, which
                // Redis 7.0 makes visible.
                let applied = user.apply(b"reset", context);
                debug_assert!(applied.is_ok());
            }

            for rule in rules {
                let applied = user.apply(&rule, context);
                applied.map_err(|error| in_rule(&rule, &error.to_string()))?;
            }
            self.put(user);
        }

        Ok(())
    }
}

/// Whether a user name is valid. Whitespace is forbidden, because it would end the name in the ACL
/// file.
pub fn is_valid_name(name: &[u8]) -> bool {
    !name.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0B))
}

/// Applies a line's rules and returns their errors. Reports every unknown command, but only
/// the first other error, since it may cause the rest.
fn apply_line(user: &mut User, rules: &[&[u8]], context: Context<'_>) -> Vec<Problem> {
    let Ok(rules) = merged(rules) else { return vec![Problem::UnmatchedParenthesis] };
    let mut problems = Vec::new();
    let mut has_other_error = false;
    for rule in rules {
        match user.apply(rule.trim_ascii(), context) {
            Ok(()) => {}
            Err(RuleError::Unknown) => {
                problems.push(Problem::UnknownName(String::from_utf8_lossy(&rule).into_owned()));
            }
            Err(error) if !has_other_error => {
                has_other_error = true;
                problems.push(Problem::Rule(error));
            }
            Err(_) => {}
        }
    }
    problems
}

#[cfg(test)]
mod tests;
