//! The user registry and the ACL file format.
//!
//! ```text
//! user alice on #<64 digits> ~app:* resetchannels &news -@all +@read (~tmp:* resetchannels +set)
//! role readers ~app:* resetchannels -@all +@read
//! user bob on nopass resetchannels -@all role=readers
//! ```
//!
//! Each line describes one user or role, in any order; words are separated by blanks and are not quoted; empty
//! lines are skipped. Loading is atomic, and reports all errors in one message, which shows no password. The
//! user `default` always exists; a file that does not name it gives it all rights.

use std::collections::BTreeMap;
use std::sync::Arc;

use ochre_base::compat::Compat;

use crate::error::RuleError;
use crate::role::Role;
use crate::user::{Context, User, merged};

const DEFAULT: &[u8] = b"default";

/// All ACL users and roles, by name. A user always holds the current version of its roles.
#[derive(Debug, Clone)]
pub struct Users {
    by_name: BTreeMap<Box<[u8]>, Arc<User>>,
    roles: BTreeMap<Box<[u8]>, Arc<Role>>,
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
    InvalidRole {
        name: String,
        reason: &'static str,
    },
    DuplicateRole(String),
    UnmatchedParenthesis,
    /// This rule names an unknown command or category.
    UnknownName(String),
    Rule(RuleError),
    /// The likely cause of the line's other problems.
    Cause(&'static str),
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
                Problem::InvalidRole { name, reason } => {
                    write!(f, "{path}:{line}: invalid role name '{name}': {reason}. ")?;
                }
                Problem::DuplicateRole(name) => {
                    write!(f, "WARNING: Duplicate role '{name}' found on line {line}. ")?;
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
                Problem::Cause(cause) => write!(f, "{path}:{line}: {cause}. ")?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for FileError {}

/// An error in a `user` or `role` line of the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LineError {
    /// Zero-based index of the invalid line among those lines.
    pub at: usize,
    /// The error message.
    pub message: String,
}

impl Users {
    /// Creates a registry with only the unrestricted `default` user. User IDs start at `first_id`.
    pub fn new(context: Context<'_>, first_id: u64) -> Self {
        let mut users =
            Self { by_name: BTreeMap::new(), roles: BTreeMap::new(), next_id: first_id };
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

    /// Whether a new connection acts as the user `default` without logging in.
    pub fn is_open(&self) -> bool {
        self.find(DEFAULT).is_some_and(|user| user.is_open())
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

    /// Applies one rule to a draft. Unlike [`User::apply`], this knows `role=`.
    pub fn apply(
        &self,
        user: &mut User,
        rule: &[u8],
        context: Context<'_>,
    ) -> Result<(), RuleError> {
        let Some((_, names)) =
            rule.split_at_checked(5).filter(|it| it.0.eq_ignore_ascii_case(b"role="))
        else {
            return user.apply(rule, context);
        };

        let mut roles: Vec<Arc<Role>> = Vec::new();
        for name in names.split(|byte| *byte == b',') {
            let missing = if name.is_empty() { RuleError::Syntax } else { RuleError::NoSuchRole };
            let role = self.role(name).ok_or(missing)?;
            if !roles.iter().any(|other| other.name() == name) {
                roles.push(Arc::clone(role));
            }
        }
        user.set_roles(roles, context);
        Ok(())
    }

    /// Looks up a role by name.
    pub fn role(&self, name: &[u8]) -> Option<&Arc<Role>> {
        self.roles.get(name)
    }

    /// All roles in the order of their names.
    pub fn roles(&self) -> impl Iterator<Item = &Arc<Role>> {
        self.roles.values()
    }

    /// The users that have a role.
    pub fn holders(&self, name: &[u8]) -> impl Iterator<Item = &Arc<User>> {
        self.iter().filter(move |user| user.roles().iter().any(|role| role.name() == name))
    }

    /// Adds or replaces a role. The users that have it are replaced too.
    pub fn put_role(&mut self, role: Role, context: Context<'_>) {
        let holders = Vec::from_iter(self.holders(role.name()).map(|user| User::clone(user)));
        self.roles.insert(role.name().into(), Arc::new(role));
        for mut user in holders {
            let roles = user.roles().iter().map(|old| Arc::clone(&self.roles[old.name()]));
            user.set_roles(roles.collect(), context);
            self.put(user);
        }
    }

    /// Removes a role, and returns whether it existed. No user may have it.
    pub fn remove_role(&mut self, name: &[u8]) -> bool {
        debug_assert!(self.holders(name).next().is_none(), "a role in use stays");
        self.roles.remove(name).is_some()
    }

    /// Whether the users equal the initial state, given this password (or none) for `default`.
    pub fn are_default(&self, password: &[u8], context: Context<'_>) -> bool {
        let mut plain = User::default_user(0, context);
        plain.set_password(password);
        let text = |user: &User| user.text(Compat::Valkey9);
        self.by_name.len() == 1
            && self.roles.is_empty()
            && self.iter().all(|user| text(user) == text(&plain))
    }

    /// Formats each role and then each user as a line of the ACL file.
    pub fn lines(&self, compat: Compat) -> Vec<Vec<u8>> {
        let roles = self.roles().map(|role| [b"role ", &*role.text()].concat());
        roles.chain(self.iter().map(|user| [b"user ", &*user.text(compat)].concat())).collect()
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

        // Roles go first, because a user may name one that follows.
        let mut lines = Vec::from_iter(file_lines(text));
        lines.sort_by_key(|(_, words)| words[0] != b"role");

        for (number, words) in lines {
            if let [b"role", name, ref rules @ ..] = words[..] {
                problems.extend(
                    users.read_role(name, rules, context).into_iter().map(|it| (number, it)),
                );
                continue;
            }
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
            for problem in apply_line(rules, |rule| users.apply(&mut user, rule, context)) {
                problems.push((number, problem));
            }
            users.put(user);
        }

        if let Some(&(number, _)) = problems.first() {
            let line = text.split(|byte| *byte == b'\n').nth(number - 1);
            let cause = line.and_then(ochre_base::typed::hidden_cause);
            problems.extend(cause.map(|cause| (number, Problem::Cause(cause))));
            return Err(FileError { path: path.to_owned(), problems });
        }

        // A session whose user has another ID counts as one of a deleted user, and is closed.
        users.keep_ids(before);
        Ok(users)
    }

    /// Adds a role from its line in a file, and returns the errors in that line.
    fn read_role(&mut self, name: &[u8], rules: &[&[u8]], context: Context<'_>) -> Vec<Problem> {
        let shown = String::from_utf8_lossy(name).into_owned();
        let mut role = match Role::new(name, context) {
            Err(reason) => return vec![Problem::InvalidRole { name: shown, reason }],
            Ok(_) if self.role(name).is_some() => return vec![Problem::DuplicateRole(shown)],
            Ok(role) => role,
        };
        let problems = apply_line(rules, |rule| role.apply(rule, context));
        self.put_role(role, context);
        problems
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

    /// Adds the `user` and `role` lines of the configuration. Each is given as its words, with that keyword.
    pub fn add_lines(
        &mut self,
        lines: &[Vec<Vec<u8>>],
        context: Context<'_>,
    ) -> Result<(), LineError> {
        // Roles go first, because a user may name one that follows.
        let mut lines = Vec::from_iter(lines.iter().enumerate());
        lines.sort_by_key(|(_, words)| words.first().is_some_and(|keyword| keyword != b"role"));

        let mut seen = Vec::new();
        for (at, words) in lines {
            let [keyword, name, rules @ ..] = &words[..] else { continue };
            let keyword = String::from_utf8_lossy(keyword);
            let in_rule = |(rule, reason): (Vec<u8>, String)| {
                // Any other word may be a password, or a part of one.
                let is_shown = rule == *name || rule.starts_with(b"+") || rule.starts_with(b"-");
                let place = if is_shown {
                    format!(" '{}'", String::from_utf8_lossy(&rule))
                } else {
                    let position = rules.iter().position(|word| *word == rule);
                    position.map(|at| format!(", rule {}", at + 1)).unwrap_or_default()
                };
                LineError {
                    at,
                    message: format!("Error in {keyword} declaration{place}: {reason}"),
                }
            };

            if keyword == "user" && !is_valid_name(name) {
                let message = "Spaces not allowed in ACL usernames".to_owned();
                return Err(LineError { at, message });
            }
            if seen.contains(&&words[..2]) {
                let reason = format!(
                    "Duplicate {keyword} found. A {keyword} can only be defined once in config files"
                );
                return Err(in_rule((name.clone(), reason)));
            }
            seen.push(&words[..2]);

            let rules =
                merged(rules).map_err(|at| in_rule((rules[at].clone(), "Wrong format".into())))?;
            let added = match &*keyword {
                "role" => self.add_role(name, rules, context),
                _ => self.add_user(name, rules, context),
            };
            added.map_err(in_rule)?;
        }
        Ok(())
    }

    fn add_role(&mut self, name: &[u8], rules: Vec<Vec<u8>>, context: Context<'_>) -> Declared {
        let mut role =
            Role::new(name, context).map_err(|reason| (name.to_vec(), reason.to_owned()))?;
        for rule in rules {
            role.apply(&rule, context).map_err(|error| (rule, error.to_string()))?;
        }
        self.put_role(role, context);
        Ok(())
    }

    fn add_user(&mut self, name: &[u8], rules: Vec<Vec<u8>>, context: Context<'_>) -> Declared {
        let mut user = self.fresh(name, context);
        if name == DEFAULT {
            // This user already exists, so the line starts with an implicit `reset`, which Redis 7.0 makes
            // visible.
            let applied = user.apply(b"reset", context);
            debug_assert!(applied.is_ok());
        }

        for rule in rules {
            self.apply(&mut user, &rule, context).map_err(|error| (rule, error.to_string()))?;
        }
        self.put(user);
        Ok(())
    }
}

/// The number and the words of each line of an ACL file that declares something. A keyword is in lower case.
fn file_lines(text: &[u8]) -> impl Iterator<Item = (usize, Vec<&[u8]>)> {
    (1..).zip(text.split(|byte| *byte == b'\n')).filter_map(|(number, line)| {
        let line = line.trim_ascii();
        let words = line.split(|byte| matches!(byte, b' ' | b'\t'));
        let mut words = Vec::from_iter(words.filter(|word| !word.is_empty()));
        // Only Redis 8.8 has comments, but its files must load in every mode.
        let first = words.first_mut().filter(|word| !word.starts_with(b"#"))?;
        for keyword in [b"user", b"role"] {
            if first.eq_ignore_ascii_case(keyword) {
                *first = keyword;
            }
        }
        // ACL SAVE writes a user whose name is empty in this way.
        if line.starts_with(b"user  ") && matches!(words[1], b"on" | b"off") {
            words.insert(1, b"");
        }
        Some((number, words))
    })
}

/// Whether an ACL file has a line for the user `default`.
pub fn declares_default(text: &[u8]) -> bool {
    file_lines(text).any(|(_, words)| matches!(words[..], [b"user", DEFAULT, ..]))
}

/// The result of a line of the configuration. An error has the wrong word, and the reason.
type Declared = Result<(), (Vec<u8>, String)>;

/// Whether a user name is valid. Whitespace is forbidden, because it would end the name in the ACL
/// file.
pub fn is_valid_name(name: &[u8]) -> bool {
    !name.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0B))
}

/// Applies a line's rules and returns their errors. Reports every unknown command, but only
/// the first other error, since it may cause the rest.
fn apply_line(
    rules: &[&[u8]],
    mut apply: impl FnMut(&[u8]) -> Result<(), RuleError>,
) -> Vec<Problem> {
    let Ok(rules) = merged(rules) else { return vec![Problem::UnmatchedParenthesis] };
    let mut problems = Vec::new();
    let mut has_other_error = false;
    for rule in rules {
        match apply(rule.trim_ascii()) {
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
