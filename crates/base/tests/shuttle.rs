//! Shuttle tests that explore the interleavings of the shard lock, the log buffer and event loop hand-off.
//!
//! Run with `cargo test -p ochre-base --features shuttle --test shuttle`.
#![cfg(feature = "shuttle")]

use std::sync::Arc;

use ochre_base::hand_off::HandOffSlot;
use ochre_base::log_buffer::LogBuffer;
use ochre_base::word_lock::Mutex;
use shuttle::sync::atomic::{AtomicBool, Ordering};

/// With three threads, one using only try-lock: holders are exclusive, no write is lost, and all
/// finish without wake-ups.
#[test]
fn the_lock_has_one_holder_at_a_time() {
    shuttle::check_random(
        || {
            let lock = Arc::new(Mutex::new(0));
            let inside = Arc::new(AtomicBool::new(false));
            let threads: Vec<_> = (0..3)
                .map(|turn| {
                    let lock = Arc::clone(&lock);
                    let inside = Arc::clone(&inside);
                    shuttle::thread::spawn(move || {
                        let mut done = 0;
                        for _ in 0..3 {
                            let held = if turn == 2 { lock.try_lock() } else { Some(lock.lock()) };
                            let Some(mut count) = held else { continue };
                            assert!(!inside.swap(true, Ordering::SeqCst), "two holders");
                            *count += 1;
                            done += 1;
                            assert!(inside.swap(false, Ordering::SeqCst));
                        }
                        done
                    })
                })
                .collect();
            let sum: i32 = threads.into_iter().map(|thread| thread.join().unwrap()).sum();
            assert_eq!(*lock.lock(), sum);
        },
        5_000,
    );
}

/// A second thread may take over at any step: there is one owner at a time, each step runs once,
/// and the old owner learns of the takeover.
#[test]
fn a_parked_value_has_one_owner_at_a_time() {
    const STEPS: u32 = 4;
    shuttle::check_random(
        || {
            let slot = Arc::new(HandOffSlot::<Vec<u32>>::default());
            let work = |slot: &HandOffSlot<Vec<u32>>,
                        mut steps: Vec<u32>,
                        owner: u64|
             -> Option<Vec<u32>> {
                while (steps.len() as u32) <= STEPS {
                    let next = steps.len() as u32;
                    steps.push(next);
                    slot.park(&mut steps);
                    // A command runs here.
                    shuttle::thread::yield_now();
                    if !slot.take_back(&mut steps, owner) {
                        assert!(steps.is_empty());
                        return None;
                    }
                }
                Some(steps)
            };
            let first = {
                let slot = Arc::clone(&slot);
                shuttle::thread::spawn(move || work(&slot, vec![0], 0))
            };
            let second = {
                let slot = Arc::clone(&slot);
                shuttle::thread::spawn(move || {
                    let mut steps = Vec::new();
                    for _ in 0..5 {
                        let (run, is_parked) = slot.status();
                        if is_parked && let Some(owner) = slot.take_over(&mut steps, run) {
                            return work(&slot, steps, owner);
                        }
                        shuttle::thread::yield_now();
                    }
                    None
                })
            };
            let ended = [first.join().unwrap(), second.join().unwrap()];
            let ([Some(steps), None] | [None, Some(steps)]) = ended else { panic!("{ended:?}") };
            assert_eq!(steps, (0..=STEPS).collect::<Vec<_>>());
        },
        5_000,
    );
}

/// The owner drains, closes and opens with another tag, while writers stop at any step.
#[test]
fn the_log_buffer_has_each_record_whole_and_under_its_tag() {
    shuttle::check_random(
        || {
            let mut buffer = LogBuffer::new(6);
            let writers = [(1, 10), (1, 11), (2, 20)].map(|(tag, id)| {
                let mut writer = buffer.writer();
                let copy = move |bytes: &mut [u8]| {
                    shuttle::thread::yield_now();
                    bytes.fill(id);
                };
                shuttle::thread::spawn(move || {
                    (id, Vec::from_iter((0..4).filter_map(|_| writer.append(tag, 2, copy))))
                })
            });

            let mut log = Vec::new();
            for tag in [1, 2, 1] {
                log.push(0);
                buffer.skip(1);
                buffer.open(tag.into());

                let start = log.len();
                log.extend_from_slice(buffer.drain());
                log.extend_from_slice(buffer.close());
                assert!(log[start..].iter().all(|id| id / 10 == tag), "{log:?}");
            }

            for (id, ends) in writers.map(|it| it.join().unwrap()) {
                assert!(ends.iter().all(|end| log[..*end as usize].ends_with(&[id, id])));
            }
        },
        20_000,
    );
}
