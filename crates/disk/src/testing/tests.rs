//! The test disk loses what a real one may lose, and nothing else.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::path::Path;

use super::{Image, TestDisk};
use crate::File;
use crate::device::{Access, Disk};

fn disk_with_file(bytes: &[u8]) -> TestDisk {
    let mut image = Image::new(Path::new("/d"));
    image.put(Path::new("/d/file"), bytes);
    TestDisk::new(image)
}

/// The contents that a file may have after a power cut; `None` if it may be missing.
fn fates(disk: &TestDisk, path: &str) -> BTreeSet<Option<Vec<u8>>> {
    let content = |image: &Image| Some(image.files().find(|it| it.0 == path)?.1.to_vec());
    disk.image().power_cuts().iter().map(|outcome| content(&outcome.image)).collect()
}

fn any_of(contents: &[&[u8]]) -> BTreeSet<Option<Vec<u8>>> {
    contents.iter().map(|bytes| Some(bytes.to_vec())).collect()
}

#[test]
fn unsynced_data_is_lost_kept_cut_or_zeroed() {
    let disk = disk_with_file(b"ab");
    let file = disk.open(Path::new("/d/file"), Access::Append(crate::Mode::UMASK)).unwrap();
    file.write(b"cd").unwrap();
    assert_eq!(fates(&disk, "/d/file"), any_of(&[b"ab", b"abc", b"abcd", b"ab\0\0"]));
    file.sync().unwrap();
    assert_eq!(fates(&disk, "/d/file"), any_of(&[b"abcd"]));
}

#[test]
fn a_page_may_be_missing_between_two_others() {
    let disk = disk_with_file(b"");
    disk.open(Path::new("/d/file"), Access::Append(crate::Mode::UMASK))
        .unwrap()
        .write(&[1; 3 * 4096])
        .unwrap();
    assert!(fates(&disk, "/d/file").contains(&Some([[1; 4096], [0; 4096], [1; 4096]].concat())));
}

#[test]
fn a_rename_needs_the_syncs_of_its_file_and_its_directory() {
    let disk = disk_with_file(b"old");
    let file = disk.open(Path::new("/d/new"), Access::Create(crate::Mode::UMASK)).unwrap();
    file.write(b"new").unwrap();
    disk.rename(Path::new("/d/new"), Path::new("/d/file")).unwrap();
    assert!(fates(&disk, "/d/file").contains(&Some(Vec::new())));
    file.sync().unwrap();
    assert_eq!(fates(&disk, "/d/file"), any_of(&[b"old", b"new"]));
    disk.sync_directory(Path::new("/d")).unwrap();
    assert_eq!(fates(&disk, "/d/file"), any_of(&[b"new"]));
}

#[test]
fn the_files_of_a_lost_directory_are_lost_too() {
    let disk = disk_with_file(b"x");
    disk.create_directory(Path::new("/d/e"), crate::Mode::UMASK).unwrap();
    disk.link(Path::new("/d/file"), Path::new("/d/e/file")).unwrap();
    disk.sync_directory(Path::new("/d/e")).unwrap();
    assert!(fates(&disk, "/d/e/file").contains(&None));
    disk.sync_directory(Path::new("/d")).unwrap();
    assert_eq!(fates(&disk, "/d/e/file"), any_of(&[b"x"]));
}

#[test]
fn a_failed_sync_drops_its_pages_and_a_file_remembers_that() {
    let disk = disk_with_file(b"ab");
    let open = || disk.open(Path::new("/d/file"), Access::Append(crate::Mode::UMASK)).unwrap();
    let file = File::of(open());
    (&file).write_all(b"cd").unwrap();
    disk.intercept(|_| Err(ErrorKind::Other.into()));
    assert!(file.sync().is_err());
    disk.intercept(|_| Ok(()));
    assert!(file.sync().is_err());
    open().sync().unwrap();
    assert_eq!(disk.image().files().next().unwrap().1, b"abcd");
    assert_eq!(fates(&disk, "/d/file"), any_of(&[b"ab\0\0"]));
}
