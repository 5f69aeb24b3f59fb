//! The ACL users and the log of denied commands.
//!
//! Users are immutable and are behind one mutex, a leaf lock. A change replaces a user and raises
//! the version. Each command compares that version with the one that its client has cached.
//!
//! A user with a password file has exactly the passwords of that file. `Acl::change` keeps that rule,
//! so not even ACL LOAD opens such a user for a moment.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_acl::commands::RowId;
use ochre_acl::file::LineError;
use ochre_acl::{Commands, Context, Digest, Log, Reason, User, Users};
use ochre_command::spec::{Categories, Special};
use ochre_config::{Compat, Settings};
use ochre_os::sync::{Mutex, MutexGuard};

use crate::state::registry::{Registry, Row};

const FIRST_VERSION: u64 = 1;

impl Commands for Registry {
    fn count(&self) -> usize {
        self.rows().len()
    }

    fn by_name(&self, name: &[u8]) -> Option<RowId> {
        self.by_full_name(name).filter(|row| !is_inner(self, row)).map(|row| row.id)
    }

    fn full_name(&self, row: RowId) -> &str {
        &self.row(row).full_name
    }

    fn categories(&self, row: RowId) -> Categories {
        let row = self.row(row);
        if is_one_command(row) {
            return Categories::ADMIN | Categories::DANGEROUS | Categories::SLOW;
        }
        // A container itself does nothing: its subcommands have the categories.
        if row.subcommands.is_empty() {
            row.spec.categories()
        } else {
            row.spec.extra | Categories::SLOW
        }
    }

    fn subcommands(&self, row: RowId) -> &[RowId] {
        let row = self.row(row);
        if is_one_command(row) { &[] } else { &row.subcommands }
    }
}

/// Whether ACL rules treat this container as one command, with its subcommands as plain first
/// arguments.
pub(crate) fn is_one_command(row: &Row) -> bool {
    row.spec.special == Special::Debug
}

/// Whether a command table entry is invisible to ACL rules.
pub(crate) fn is_inner(registry: &Registry, row: &Row) -> bool {
    row.parent.is_some_and(|parent| is_one_command(registry.row(parent)))
}

/// The command table entry that represents `row` in ACL rules.
pub(crate) fn outer<'a>(registry: &'a Registry, row: &'a Row) -> &'a Row {
    match row.parent {
        Some(parent) if is_inner(registry, row) => registry.row(parent),
        _ => row,
    }
}

/// The passwords that come from files, by the name of their user. No list is empty or has a duplicate.
pub type FilePasswords = BTreeMap<Vec<u8>, Vec<Digest>>;

/// The users, their version and the ACL log.
#[derive(Debug)]
pub struct Acl {
    users: Mutex<Users>,
    version: AtomicU64,
    /// It is the only lock that is taken under that of `users`.
    from_files: Mutex<FilePasswords>,
    /// The reason why a password file could not be read the last time, if there is one.
    pub password_file_error: Mutex<Option<String>>,
    log: Mutex<Log>,
    /// Number of ACL denials since startup, indexed by [`Reason`].
    pub(crate) denied: [AtomicU64; 6],
}

impl Acl {
    /// Creates the ACL state with only the user `default`, whose password is `requirepass`.
    pub(crate) fn new(registry: &Registry, settings: &Settings) -> Self {
        let context = context(registry, settings);
        let mut users = Users::new(context, 0);
        set_password(&mut users, &settings.requirepass, context);
        Self {
            users: Mutex::new(users),
            version: AtomicU64::new(FIRST_VERSION),
            from_files: Mutex::default(),
            password_file_error: Mutex::default(),
            log: Mutex::default(),
            denied: Default::default(),
        }
    }

    /// Locks the users for reading.
    pub fn users(&self) -> MutexGuard<'_, Users> {
        self.users.lock()
    }

    /// Changes users; sessions will see it with their next command.
    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut Users) -> R) -> R {
        let mut users = self.users();
        let result = change(&mut users);

        for (name, passwords) in &*self.from_files.lock() {
            if let Some(user) = users.find(name).filter(|user| !has_exactly(user, passwords)) {
                let mut user = User::clone(user);
                user.set_passwords(passwords);
                users.put(user);
            }
        }

        self.version.fetch_add(1, Ordering::Release);
        result
    }

    /// Gives the users the passwords of their files. Clients that have logged in stay.
    pub fn set_file_passwords(&self, passwords: FilePasswords) {
        self.change(|_| *self.from_files.lock() = passwords);
    }

    /// Whether a user has a password file, and other passwords than that.
    pub(crate) fn contradicts_file(&self, user: &User) -> bool {
        self.from_files.lock().get(&*user.name).is_some_and(|it| !has_exactly(user, it))
    }

    /// Version of the users.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether new connections need no password. Protected mode checks this.
    pub fn needs_no_password(&self) -> bool {
        self.users().find(b"default").is_some_and(|user| user.needs_no_password())
    }

    /// Whether a new connection may do anything without logging in.
    pub fn is_open(&self) -> bool {
        self.users().is_open()
    }

    /// The ACL log.
    pub(crate) fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock()
    }

    /// Number of ACL denials for `reason` since startup.
    pub fn denied(&self, reason: Reason) -> u64 {
        self.denied[reason as usize].load(Ordering::Relaxed)
    }

    /// Sets the password of the user `default`, for CONFIG SET requirepass. An empty password
    /// removes it.
    pub(crate) fn set_default_password(&self, password: &[u8], context: Context<'_>) {
        self.change(|users| set_password(users, password, context));
    }
}

/// The context for parsing ACL rules.
pub(crate) fn context<'a>(registry: &'a Registry, settings: &Settings) -> Context<'a> {
    Context {
        commands: registry,
        all_channels: settings.acl_all_channels,
        terse: settings.compat == Compat::Redis70,
    }
}

/// Validates the configuration's `user` lines before startup.
pub fn check_lines(
    registry: &Registry,
    lines: &[Vec<Vec<u8>>],
    settings: &Settings,
) -> std::result::Result<(), LineError> {
    let context = context(registry, settings);
    Users::new(context, 0).add_lines(lines, context)
}

fn has_exactly(user: &User, passwords: &[Digest]) -> bool {
    !user.needs_no_password() && user.passwords() == passwords
}

/// Gives the user `default` this password and no other. An empty one lets everybody in.
pub(crate) fn set_password(users: &mut Users, password: &[u8], context: Context<'_>) {
    let mut user = users.draft(b"default", context);
    user.set_password(password);
    users.put(user);
}
