//! Every flipped bit, lost sector and cut of a sealed file, and the edits that must go on working: R4.9.

use std::io::Cursor;

use ochre_base::cases;

use super::*;
use crate::notes::push_position;

const FLUSHALL: &[u8] = b"*1\r\n$8\r\nFLUSHALL\r\n";

fn set(value: &[u8]) -> Vec<u8> {
    let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len());
    [head.as_bytes(), value, b"\r\n"].concat()
}

/// The commands of each write. Some sizes let one flipped bit swallow exactly one seal.
fn writes() -> Vec<Vec<u8>> {
    let mut writes = Vec::from_iter((0..24).map(|size| set(&vec![b'v'; size])));
    writes.push([set(b"#10 12345678\r\n"), set(&[b'w'; 1500]), set(b"x")].concat());
    writes.push(FLUSHALL.to_vec());
    writes.push([b"*1\r\n$5\r\nMULTI\r\n", &set(b"y")[..], b"*1\r\n$4\r\nEXEC\r\n"].concat());
    writes.extend((10..30).map(|size| set(&vec![b'z'; size])));
    writes
}

/// A file of [`writes`] that was never synced, and its sealer.
fn unsynced_file() -> (Vec<u8>, Sealer) {
    let mut sealer = Sealer::default();
    let mut file = Vec::new();
    for mut part in writes() {
        if file.is_empty() {
            let position = position(part.len());
            push_position(&mut part, position);
        }
        sealer.seal(&mut part, None);
        file.extend(part);
    }
    (file, sealer)
}

fn synced_file() -> Vec<u8> {
    let (file, mut sealer) = unsynced_file();
    let mut seal = Vec::new();
    sealer.seal(&mut seal, Some(0));
    [file, seal].concat()
}

fn position(offset: usize) -> Option<Position> {
    Some(Position { id: "id".into(), offset: offset as u64, lineage: "text".into() })
}

fn verdict(file: &[u8]) -> Verdict {
    verify(&mut Cursor::new(file), 0..file.len() as u64).unwrap()
}

/// The commands that a start would run.
fn loaded(file: &[u8], verdict: &Verdict) -> Vec<u8> {
    let mut walk = Walk::new(&file[..verdict.good as usize], Vec::new(), 0);
    let mut commands = Vec::new();
    loop {
        match walk.step(usize::MAX).unwrap() {
            Step::Commands => commands.extend(walk.bytes()),
            Step::Note(_) => {}
            Step::End => break,
            other => panic!("{other:?}"),
        }
    }
    assert!(
        verdict.position.is_none()
            || verdict.sealed != verdict.good
            || verdict.position == position(commands.len())
    );
    commands
}

fn is_damaged(verdict: &Verdict) -> bool {
    matches!(verdict.tail, Tail::Damaged(_))
}

#[test]
fn an_intact_file_yields_its_replication_position() {
    let found = verdict(&synced_file());
    assert_eq!(found.tail, Tail::Whole);
    assert_eq!(found.position, position(writes().concat().len()));
    assert_eq!(found.synced, unsynced_file().0.len() as u64);
}

#[test]
fn no_flipped_bit_changes_or_drops_a_command_unnoticed() {
    let (mut file, _) = unsynced_file();
    let all = writes().concat();
    for bit in (0..8 * file.len()).step_by(cases::stride()) {
        file[bit / 8] ^= 1 << (bit % 8);
        let found = verdict(&file);
        assert!(is_damaged(&found) || loaded(&file, &found) == all, "bit {bit}");
        file[bit / 8] ^= 1 << (bit % 8);
    }
}

#[test]
fn an_unsynced_file_with_lost_sectors_or_a_lost_end_loads_as_a_prefix() {
    let (whole, _) = unsynced_file();
    let all = writes().concat();
    for hole in (0..whole.len()).step_by(512) {
        for end in (0..=whole.len()).step_by(cases::stride()) {
            let mut file = whole[..end].to_vec();
            let without_hole = verdict(&file);
            if without_hole.tail == Tail::Whole
                && without_hole.sealed < end as u64
                && end % 512 != 0
            {
                // A tool or a peer cuts between two records of one write, but a disk does not.
                continue;
            }
            file[hole.min(end)..end.min(hole + 512)].fill(0);
            let found = verdict(&file);
            assert!(!is_damaged(&found), "hole {hole}, end {end}: {found:?}");
            assert!(all.starts_with(&loaded(&file, &found)), "hole {hole}, end {end}");
        }
    }
}

#[test]
fn a_zeroed_sector_in_synced_bytes_counts_as_damage() {
    for hole in (0..unsynced_file().0.len() - 512).step_by(512) {
        let mut file = synced_file();
        file[hole..hole + 512].fill(0);
        assert!(is_damaged(&verdict(&file)), "hole {hole}");
    }
}

#[test]
fn a_zeroed_sector_in_the_middle_of_a_redis_file_counts_as_damage() {
    for hole in [0, 4096] {
        let mut file = set(b"v").repeat(1000);
        file[hole..hole + 4096].fill(0);
        assert!(is_damaged(&verdict(&file)), "hole {hole}");
    }
}

#[test]
fn bytes_that_redis_has_appended_are_accepted_and_can_be_checksummed() {
    let file = [synced_file(), set(&[0; 5000])].concat();
    let mut found = verdict(&file);
    assert_eq!(found.tail, Tail::Whole);
    assert_eq!(found.sealed, synced_file().len() as u64);
    assert_eq!(found.position, position(writes().concat().len()));
    let mut part = Vec::new();
    push_position(&mut part, None);
    found.sealer.seal(&mut part, Some(0));
    let file = [file, part].concat();
    let found = verdict(&file);
    assert_eq!(found.sealed, file.len() as u64);
    assert_eq!((found.edited, found.position), (None, None));
}

#[test]
fn a_command_may_be_deleted_by_hand_with_or_without_its_checksum_line() {
    let whole = synced_file();
    let start = whole.windows(FLUSHALL.len()).position(|bytes| bytes == FLUSHALL).unwrap();
    let end = start + FLUSHALL.len();
    let seal_end = end + crate::notes::note(&whole[end..]).unwrap();
    for end in [end, seal_end] {
        let mut file = [&whole[..start], &whole[end..]].concat();
        let found = verdict(&file);
        assert_eq!(loaded(&file, &found).len(), writes().concat().len() - FLUSHALL.len());
        assert_eq!(found.edited.unwrap().start, start as u64);
        assert_eq!(found.position, None);
        // The parts after the edit are still checked.
        let value = file.iter().rposition(|byte| *byte == b'z').unwrap();
        file[value] = b'Z';
        assert!(is_damaged(&verdict(&file)));
    }
}

#[test]
fn zeros_count_as_data_after_redis_has_removed_their_checksum_line() {
    let mut part = set(&[0; 2000]);
    let size = part.len() + Sealer::default().seal(&mut part, None);
    for appended in [Vec::new(), set(b"v"), [&set(b"v")[..], b"*3"].concat()] {
        let file = [&part[..size], &appended].concat();
        assert!(verdict(&file).good + 2 >= file.len() as u64);
    }
}

#[test]
fn a_large_first_write_may_lose_its_start_and_its_end() {
    let mut file = set(&[b'v'; 30_000]);
    Sealer::default().seal(&mut file, None);
    file[..4096].fill(0);
    assert_eq!(verdict(&file[..20_480]).tail, Tail::Torn);
}

#[test]
fn a_misplaced_write_is_not_mistaken_for_an_edit() {
    let mut sealer = Sealer::default();
    let mut parts = Vec::from_iter((b'a'..=b'z').map(|letter| set(&[letter])));
    for part in &mut parts {
        sealer.seal(part, None);
    }
    for source in [10, 20] {
        let mut parts = parts.clone();
        parts[15] = parts[source].clone();
        let found = verdict(&parts.concat());
        assert!(is_damaged(&found), "{found:?}");
        assert_eq!(found.good, parts[..15].concat().len() as u64);
    }
}

#[test]
fn the_last_write_is_found_among_the_commands_of_one_part() {
    const WRITE: &[u8] = b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n";
    let position = crate::notes::Position { id: "a".repeat(40), offset: 100, lineage: "0".into() };
    let mut file = Vec::new();
    crate::notes::push_position(&mut file, Some(position));
    file.extend([WRITE, WRITE, b"*1\r\n$4\r\nPING\r\n"].concat());
    Sealer::default().seal(&mut file, None);

    let verdict = verify(&mut std::io::Cursor::new(&file), 0..file.len() as u64).unwrap();
    assert_eq!(verdict.stream.last_write, Some(100 + 2 * WRITE.len() as u64));
}
