//! Passwords from files: `requirepass-file`, `masterauth-file` and `user-password-files`.
//!
//! Each line of a file is a password. A user accepts all of them, and this server logs in at others with the
//! first. The thread `passwords` reads the files every second, because a volume may hang.
//!
//! Failure: a file that is missing, or that [`typed::passwords`] refuses, stops the start. Later it keeps its
//! present passwords, because an editor or a kubelet may be replacing it. The log and a finding name it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use ochre_acl::Digest;
use ochre_base::typed;
use ochre_config::store::PASSWORD_FILES;
use ochre_config::{Config, table};
use ochre_engine::commands::config::update;
use ochre_engine::engine::Engine;

use crate::process::{instance, log, reason, text_file};

const PERIOD: Duration = Duration::from_secs(1);
const DEFAULT_USER: &[u8] = b"default";

/// A password file, and its content at the last successful read.
struct PasswordFile {
    /// The user who accepts the passwords; `None` for `masterauth-file`.
    user: Option<Vec<u8>>,
    path: PathBuf,
    passwords: Vec<Vec<u8>>,
}

/// Applies the password files, and starts the thread that follows them. The users must be loaded.
pub(crate) fn start(engine: &'static Engine) -> anyhow::Result<()> {
    let named = named_files(&engine.config.lock())?;
    let mut files = Vec::new();
    for (user, path) in named {
        if let Some(name) = &user {
            let shown = String::from_utf8_lossy(name);
            ensure!(
                engine.acl.users().find(name).is_some(),
                "user-password-files names the user {shown}, who does not exist. Exiting."
            );
            ensure!(
                files.iter().all(|file: &PasswordFile| file.user != user),
                "The user {shown} has two password files. Exiting."
            );
        }
        let passwords = read(&path).map_err(|why| anyhow::anyhow!("{why}. Exiting."))?;
        files.push(PasswordFile { user, path, passwords });
    }

    if !files.is_empty() {
        apply(engine, &files);
        instance::spawn("passwords", move || {
            while !engine.is_stopping() {
                ochre_os::thread::sleep(PERIOD);
                reload(engine, &mut files);
            }
        })?;
    }
    Ok(())
}

/// The files of the configuration, each with its user. Their paths do not follow a later `dir`.
fn named_files(config: &Config) -> anyhow::Result<Vec<(Option<Vec<u8>>, PathBuf)>> {
    let text = |id| String::from_utf8_lossy(config.text(id));
    let dir = PathBuf::from(&*text(const { table::id("dir") }));
    let mut files = Vec::new();

    for ((plain, file), user) in PASSWORD_FILES.into_iter().zip([Some(DEFAULT_USER), None]) {
        if !config.is_default(file) {
            let name = plain.directive().name;
            ensure!(config.is_default(plain), "Set {name} or {name}-file, but not both. Exiting.");
            files.push((user.map(<[u8]>::to_vec), dir.join(&*text(file))));
        }
    }

    for word in text(const { table::id("user-password-files") }).split_whitespace() {
        let (user, path) = word.split_once('=').with_context(|| {
            format!("Each word of user-password-files must be USER=PATH, not {word}. Exiting.")
        })?;
        files.push((Some(user.into()), dir.join(path)));
    }
    Ok(files)
}

/// The passwords in a file: at least one, and each only once.
fn read(path: &Path) -> Result<Vec<Vec<u8>>, String> {
    let passwords = text_file::read(path).and_then(|text| Ok(typed::passwords(&text)?));
    passwords.map_err(|error| {
        format!("Cannot read the password file {}: {}", path.display(), reason(&error))
    })
}

fn reload(engine: &Engine, files: &mut [PasswordFile]) {
    let mut problem = None;
    let mut notices = Vec::new();
    for file in files.iter_mut() {
        match read(&file.path) {
            Ok(passwords) if passwords == file.passwords => {}
            Ok(passwords) => {
                let (path, count) = (file.path.display(), passwords.len());
                notices.push(format!("The password file {path} has changed. Passwords: {count}"));
                file.passwords = passwords;
            }
            Err(why) => problem = problem.or(Some(why)),
        }
    }

    // An operator goes on with a rotation after this line, so it comes after the change.
    if !notices.is_empty() {
        apply(engine, files);
        // One file may serve a user and `masterauth-file`.
        notices.sort();
        notices.dedup();
        notices.iter().for_each(|line| log::notice(line));
    }

    let before = std::mem::replace(&mut *engine.acl.password_file_error.lock(), problem.clone());
    if let Some(why) = problem.filter(|why| before.as_ref() != Some(why)) {
        log::warning(&format!("{why}. Its present passwords stay valid."));
    }
}

fn apply(engine: &Engine, files: &[PasswordFile]) {
    let digests = |file: &PasswordFile| file.passwords.iter().map(|it| Digest::of(it)).collect();
    let by_user = files.iter().filter_map(|file| Some((file.user.clone()?, digests(file))));
    engine.acl.set_file_passwords(by_user.collect());

    let first_of = |user: Option<&[u8]>| {
        let file = files.iter().find(|file| file.user.as_deref() == user);
        file.map(|file| file.passwords[0].clone()).unwrap_or_default()
    };
    update(engine, |config| config.set_file_passwords([Some(DEFAULT_USER), None].map(first_of)));
}
