//! Tests of checking and truncating AOFs: single-file, multi-part and with an RDB preamble.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use ochre_rdb::{Dialect, RdbWriter};

use super::run;
use crate::check::Report;
use crate::testing::scratch_dir;

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// A temporary directory, removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> Self {
        Self(scratch_dir("check-aof"))
    }

    fn write(&self, name: &str, parts: &[&[u8]]) -> PathBuf {
        let path = self.0.join(name);
        fs::write(&path, parts.concat()).unwrap();
        path
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

fn tool(flags: &[&str], path: &Path, answer: &str) -> (bool, String) {
    let mut args: Vec<OsString> = flags.iter().map(OsString::from).collect();
    args.push(path.into());
    let mut report = Report(Vec::new());
    let good = run(&args, &mut report, &mut answer.as_bytes());
    (good, String::from_utf8(report.0).unwrap())
}

#[test]
fn a_valid_single_file_passes_and_wrong_arguments_fail() {
    let dir = TempDir::new();
    let path = dir.write("a.aof", &[PING, MULTI, PING, EXEC]);
    let (good, text) = tool(&[], &path, "");
    assert!(good && text.contains("Start checking Old-Style AOF"), "{text}");
    assert!(text.contains("size=57, ok_up_to=57, ok_up_to_line=13, diff=0"), "{text}");
    assert!(!tool(&["--fix"], &dir.0.join("none"), "").0);
    assert!(tool(&["--fox"], &path, "").1.starts_with("Usage: ochre-check-aof"));
    assert!(tool(&["--truncate-to-timestamp", "x"], &path, "").1.contains("Invalid timestamp"));
}

#[test]
fn a_torn_tail_is_truncated_only_after_confirmation() {
    let dir = TempDir::new();
    for (parts, good_bytes) in [
        (&[PING, &PING[..9]][..], 14),
        (&[PING, MULTI, PING], 14),
        (&[PING, MULTI, PING, &EXEC[..5]], 14),
        (&[PING, b"nonsense", PING], 14),
        (&[PING, EXEC], 14),
        (&[b"*1\r\n$4\r\nPI"], 0),
    ] {
        let path = dir.write("a.aof", parts);
        let before = fs::read(&path).unwrap();
        let (good, text) = tool(&[], &path, "");
        assert!(!good && text.contains("Use the --fix option"), "{text}");
        let (good, text) = tool(&["--fix"], &path, "n\n");
        assert!(!good && text.contains("Continue? [y/N]: Aborting..."), "{text}");
        assert!(!tool(&["--fix"], &path, "").0);
        assert_eq!(fs::read(&path).unwrap(), before);
        let (good, text) = tool(&["--fix"], &path, "y\n");
        assert!(good && text.contains("Successfully truncated AOF"), "{text}");
        assert_eq!(fs::read(&path).unwrap(), before[..good_bytes]);
        assert!(tool(&[], &path, "").0);
    }
}

#[test]
fn only_the_last_file_of_a_manifest_is_repaired() {
    let dir = TempDir::new();
    let mut writer = RdbWriter::new(Vec::new(), Dialect::REDIS_7_2, true);
    let Ok(()) = writer.header(&[(b"aof-base", b"1")]);
    let Ok(base) = writer.finish();
    dir.write("a.1.base.rdb", &[&base, PING]);
    let first = dir.write("a.1.incr.aof", &[PING, &PING[..3]]);
    let second = dir.write("a.2.incr.aof", &[PING, &PING[..3]]);
    let manifest = dir.write(
        "a.manifest",
        &[
            b"file a.1.base.rdb seq 1 type b\n",
            b"file a.1.incr.aof seq 1 type i\n",
            b"file a.2.incr.aof seq 2 type i\n",
        ],
    );
    let (good, text) = tool(&["--fix"], &manifest, "y\n");
    assert!(!good && text.contains("because it is not the last file"), "{text}");
    assert!(text.contains("RDB preamble is OK") && text.contains("BASE AOF a.1.base.rdb is valid"));
    fs::write(&first, PING).unwrap();
    let (good, text) = tool(&["--fix"], &manifest, "y\n");
    assert!(good && text.contains("All AOF files and manifest are valid"), "{text}");
    assert_eq!(fs::read(&second).unwrap(), PING);
    dir.write("a.1.base.rdb", &[&base[..base.len() - 3]]);
    let (good, text) = tool(&["--fix"], &manifest, "y\n");
    assert!(!good && text.contains("RDB preamble of AOF file is not sane"), "{text}");
    fs::write(&manifest, "file a seq x\n").unwrap();
    assert!(tool(&[], &manifest, "").1.contains("Invalid AOF manifest file format"));
}

#[test]
fn an_aof_is_truncated_to_a_timestamp() {
    let dir = TempDir::new();
    let parts: [&[u8]; 7] =
        [b"#TS:100\r\n", PING, MULTI, b"#TS:200\r\n", PING, EXEC, b"#TS:300\r\n"];
    let cut = |time: &str| {
        let path = dir.write("a.aof", &[&parts.concat(), PING]);
        let (good, text) = tool(&["--truncate-to-timestamp", time], &path, "");
        (good, fs::read(&path).unwrap().len(), text)
    };
    let whole = parts.concat().len() + PING.len();
    assert_eq!(cut("300").1, whole);
    assert_eq!(cut("299").1, whole - PING.len() - 9);
    // A timestamp inside a transaction truncates before the transaction.
    let (good, bytes, text) = cut("150");
    assert!(good && bytes == 23, "{bytes} {text}");
    assert!(text.contains("to timestamp 150"), "{text}");
    let (good, bytes, text) = cut("99");
    assert!(!good && bytes == whole && text.contains("has nothing before timestamp 99"), "{text}");
}
