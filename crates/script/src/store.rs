//! The script and library store, shared by all event loops. Holds sources and metadata, not
//! compiled code.
//!
//! Scripts cached by EVAL (not SCRIPT LOAD) are evicted in LRU order beyond [`EVAL_MAX`]. Threads
//! with a compiled copy detect eviction through [`Script::dropped`]. A thread loads the changed
//! libraries when their epoch changes.
//!
//! Cost: lookups are O(1); eviction scans all cached scripts.

use ochre_base::ledger::{Held, holder};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crate::proof::{Proof, ProofError};
use crate::shebang::Flags;

/// Maximum scripts cached by EVAL, as in Redis 7.4 and Valkey.
pub const EVAL_MAX: usize = 500;

/// Maximum total source bytes of the scripts cached by EVAL. The newest script is kept whatever its
/// size.
const EVAL_BYTES_MAX: usize = 64 << 20;

/// A script's SHA1, as 40 hexadecimal digits.
pub type Sha = [u8; 40];

/// Decides between parallel and exclusive runs of a script or function, and records the latter.
#[derive(Debug)]
pub struct Mode {
    /// The analysis of the code.
    pub proof: Arc<Proof>,
    exclusive_runs: AtomicU64,
    first_proof_error: OnceLock<ProofError>,
}

impl Mode {
    /// The mode of code that has not run yet.
    pub fn new(proof: Arc<Proof>) -> Self {
        Self { proof, exclusive_runs: AtomicU64::new(0), first_proof_error: OnceLock::new() }
    }

    /// Counts a run that the proof did not cover.
    pub fn note_exclusive(&self, proof_error: ProofError) {
        self.exclusive_runs.fetch_add(1, Ordering::Relaxed);
        self.first_proof_error.get_or_init(|| proof_error);
    }

    /// The number of exclusive runs, and their reason; `None` if no reason is known.
    pub fn explain(&self) -> Option<(u64, ProofError)> {
        let for_all_runs = self.proof.check(&[], &|_, _| None).err();
        let proof_error = for_all_runs.or(self.first_proof_error.get().copied())?;
        Some((self.exclusive_runs.load(Ordering::Relaxed), proof_error))
    }
}

/// A cached script's source and metadata.
#[derive(Debug)]
pub struct Script {
    /// The script's SHA1.
    pub sha: Sha,
    /// The script's source, including any shebang line.
    pub source: Vec<u8>,
    /// The source's memory, which eviction cannot free.
    pub size: Held<holder::Scripts>,
    /// The shebang flags; `None` without a shebang.
    pub flags: Option<Flags>,
    /// Whether the script runs beside other commands.
    pub mode: Mode,
    /// Added by SCRIPT LOAD, and so never evicted.
    pub loaded: AtomicBool,
    /// The script was removed from the store.
    pub dropped: AtomicBool,
    /// LRU stamp of the last use.
    pub used: AtomicU64,
}

/// The script cache, keyed by SHA1.
#[derive(Debug, Default)]
pub struct Scripts {
    by_sha: HashMap<Sha, Arc<Script>>,
    /// The scripts that EVAL has added, in that order.
    evictable: Vec<Arc<Script>>,
    /// Total number of scripts evicted from the cache.
    pub evicted: u64,
}

/// Approximate per-script overhead besides the source, in bytes.
const SCRIPT_OVERHEAD: usize = size_of::<Script>() + size_of::<Sha>() + size_of::<usize>() * 3;

impl Scripts {
    /// Looks up a cached script by its SHA1.
    pub fn find(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.by_sha.get(sha).cloned()
    }

    /// Caches a script, or returns the existing entry. Evicts a script if the limit for EVAL is
    /// exceeded.
    pub fn add(&mut self, script: Script) -> Arc<Script> {
        if let Some(known) = self.by_sha.get(&script.sha) {
            if script.loaded.load(Ordering::Relaxed) {
                known.loaded.store(true, Ordering::Relaxed);
            }
            return Arc::clone(known);
        }
        let script = Arc::new(script);
        self.by_sha.insert(script.sha, Arc::clone(&script));
        if !script.loaded.load(Ordering::Relaxed) {
            self.make_room(&script);
            self.evictable.push(Arc::clone(&script));
        }
        script
    }

    fn make_room(&mut self, new: &Script) {
        // SCRIPT LOAD may have claimed a script since EVAL added it.
        self.evictable.retain(|script| !script.loaded.load(Ordering::Relaxed));
        let mut bytes =
            new.source.len() + self.evictable.iter().map(|it| it.source.len()).sum::<usize>();

        while self.evictable.len() >= EVAL_MAX || bytes > EVAL_BYTES_MAX {
            let times = self.evictable.iter().map(|script| script.used.load(Ordering::Relaxed));
            let Some((oldest, _)) = times.enumerate().min_by_key(|(_, used)| *used) else { break };

            let script = self.evictable.remove(oldest);
            self.by_sha.remove(&script.sha);
            script.dropped.store(true, Ordering::Release);
            bytes -= script.source.len();
            self.evicted += 1;
        }
    }

    /// All cached scripts, in any order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Script>> {
        self.by_sha.values()
    }

    /// Removes all cached scripts.
    pub fn clear(&mut self) {
        self.evictable = Vec::new();
        for (_, script) in self.by_sha.drain() {
            script.dropped.store(true, Ordering::Release);
        }
    }

    /// Number of scripts.
    pub fn len(&self) -> usize {
        self.by_sha.len()
    }

    /// Whether no script is cached.
    pub fn is_empty(&self) -> bool {
        self.by_sha.is_empty()
    }

    /// Memory used by the scripts, in bytes.
    pub fn bytes(&self) -> usize {
        self.by_sha.values().map(|script| script.source.len() + SCRIPT_OVERHEAD).sum()
    }
}

/// The metadata of a library function.
#[derive(Debug)]
pub struct FunctionFacts {
    /// The function's name.
    pub name: String,
    /// The function's description.
    pub description: Option<String>,
    /// The function's flags.
    pub flags: Flags,
    /// Whether the function runs beside other commands.
    pub mode: Mode,
}

/// A function library's source and metadata.
#[derive(Debug)]
pub struct Library {
    /// The library's name.
    pub name: String,
    /// The library's source, including its shebang line.
    pub code: Vec<u8>,
    /// The library's functions, in registration order.
    pub functions: Vec<Arc<FunctionFacts>>,
    /// The library may change its own variables, so it runs in [`crate::resident`].
    pub has_state: bool,
}

/// The registry of loaded function libraries.
#[derive(Debug, Default)]
pub struct Libraries {
    by_name: BTreeMap<String, Arc<Library>>,
    /// Maps a lowercase function name to its library's name and its metadata.
    by_function: HashMap<String, (String, Arc<FunctionFacts>)>,
    /// A counter that increases whenever the libraries change.
    pub epoch: u64,
}

impl Libraries {
    /// Adds a library. On failure, returns the error reply and changes nothing.
    pub fn add(&mut self, library: Library, replace: bool) -> Result<(), String> {
        let old = self.by_name.get(&library.name);
        if old.is_some() && !replace {
            return Err(format!("ERR Library {} already exists", library.name));
        }
        for function in &library.functions {
            let taken = self.by_function.get(&function.name.to_ascii_lowercase());
            if taken.is_some_and(|(owner, _)| *owner != library.name) {
                return Err(format!("ERR Function {} already exists", function.name));
            }
        }
        self.remove(&library.name.clone());
        for function in &library.functions {
            let owner = (library.name.clone(), Arc::clone(function));
            self.by_function.insert(function.name.to_ascii_lowercase(), owner);
        }
        self.by_name.insert(library.name.clone(), Arc::new(library));
        self.epoch += 1;
        Ok(())
    }

    /// Removes a library. Returns false if it does not exist.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.by_name.remove(name) else { return false };
        for function in &library.functions {
            self.by_function.remove(&function.name.to_ascii_lowercase());
        }
        self.epoch += 1;
        true
    }

    /// Whether a library has this name.
    pub fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Looks up a function, ignoring case.
    pub fn function(&self, name: &[u8]) -> Option<&FunctionFacts> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.by_function.get(&name).map(|(_, facts)| &**facts)
    }

    /// The library that has a function, ignoring case.
    pub fn library_of(&self, function: &[u8]) -> Option<Arc<Library>> {
        let function = std::str::from_utf8(function).ok()?.to_ascii_lowercase();
        let (library, _) = self.by_function.get(&function)?;
        self.by_name.get(library).cloned()
    }

    /// Removes all libraries.
    pub fn clear(&mut self) {
        self.by_name.clear();
        self.by_function.clear();
        self.epoch += 1;
    }

    /// Iterates over the libraries in name order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Library>> {
        self.by_name.values()
    }

    /// Returns the number of libraries and the number of functions.
    pub fn counts(&self) -> (usize, usize) {
        (self.by_name.len(), self.by_function.len())
    }

    /// Memory used by the libraries, in bytes.
    pub fn bytes(&self) -> usize {
        let library = |library: &Arc<Library>| {
            let functions: usize = library.functions.iter().map(|f| f.name.len()).sum();
            size_of::<Library>()
                + library.code.len()
                + functions
                + library.functions.len() * size_of::<FunctionFacts>()
        };
        self.by_name.values().map(library).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(n: usize, loaded: bool) -> Script {
        let source = format!("return {n}").into_bytes();
        Script {
            sha: crate::sha1_hex(&source),
            size: Held::default(),
            source,
            flags: None,
            mode: Mode::new(Proof::NONE.into()),
            loaded: AtomicBool::new(loaded),
            dropped: AtomicBool::new(false),
            used: AtomicU64::new(n as u64),
        }
    }

    #[test]
    fn scripts_cached_by_eval_are_evicted() {
        let mut scripts = Scripts::default();
        let kept = scripts.add(script(0, true));
        let first = scripts.add(script(1, false));
        for n in 2..=EVAL_MAX + 1 {
            scripts.add(script(n, false));
        }
        assert_eq!((scripts.len(), scripts.evicted), (EVAL_MAX + 1, 1));
        assert!(first.dropped.load(Ordering::Relaxed) && scripts.find(&first.sha).is_none());
        assert!(!kept.dropped.load(Ordering::Relaxed));
        scripts.clear();
        assert!(scripts.is_empty() && kept.dropped.load(Ordering::Relaxed));
    }

    fn library(name: &str, functions: &[&str]) -> Library {
        let facts = |name: &&str| {
            Arc::new(FunctionFacts {
                name: (*name).to_owned(),
                description: None,
                flags: Flags::default(),
                mode: Mode::new(Proof::NONE.into()),
            })
        };
        Library {
            name: name.to_owned(),
            code: Vec::new(),
            has_state: false,
            functions: functions.iter().map(facts).collect(),
        }
    }

    #[test]
    fn libraries_own_their_functions() {
        let mut all = Libraries::default();
        all.add(library("a", &["f", "g"]), false).unwrap();
        assert_eq!(
            all.add(library("a", &["f"]), false),
            Err("ERR Library a already exists".into())
        );
        assert_eq!(
            all.add(library("b", &["F"]), false),
            Err("ERR Function F already exists".into())
        );
        all.add(library("a", &["f"]), true).unwrap();
        assert_eq!(all.counts(), (1, 1));
        all.add(library("b", &["g"]), false).unwrap();
        assert!(all.remove("a") && !all.remove("a"));
        assert_eq!(all.counts(), (1, 1));
    }
}
