//! Interleavings of admission, the queue, the barrier and waiters, explored by shuttle (G1, G3, G5).
//!
//! A lost wake-up leaves a thread parked for good, which shuttle reports as a deadlock.
//!
//! Run with `cargo test -p ochre-keyspace --features shuttle --test shuttle`.
#![cfg(feature = "shuttle")]

use std::sync::Arc;

use ochre_base::recipient::Recipient;
use ochre_keyspace::admission::queue::Need;
use ochre_keyspace::admission::{Refusal, Runner};
use ochre_keyspace::db::{Key, NewValue, Text};
use ochre_keyspace::lock::{Locked, Shards};
use ochre_keyspace::shard::{BlockedCommand, Waiter};
use ochre_types::value::Type;
use shuttle::rand::Rng as _;
use shuttle::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

fn read(locked: &Locked<'_>, name: &[u8]) -> i64 {
    let key = Key::new(name);
    let db = locked.db(0, key);
    match db.find(key).and_then(|slot| db.text(&db.entry(slot))) {
        Some(Text::Int(n)) => n,
        _ => 0,
    }
}

fn write(locked: &mut Locked<'_>, name: &[u8], n: i64) {
    let key = Key::new(name);
    let db = locked.db_mut(0, key);
    let slot = db.find(key);
    db.put(key, slot, NewValue::Int(n), None, 0);
}

fn add(locked: &mut Locked<'_>, name: &[u8], n: i64) {
    let sum = read(locked, name) + n;
    write(locked, name, sum);
}

/// Admits a command as the engine does: with a ticket, and by yielding to older ones. `keys` is
/// `None` for an exclusive command. Returns `None` if `gate` refuses the command.
fn admit<'k>(
    runner: &Runner<'k>,
    keys: Option<&[Key<'_>]>,
    gate: impl Fn() -> bool,
) -> Option<Locked<'k>> {
    let mut ticket = None;
    loop {
        runner.enter();
        if !gate() {
            runner.leave();
            return None;
        }
        let turn = runner.yield_to(ticket.as_ref(), keys, true).map_err(Refusal::Wait);
        match turn.and_then(|()| {
            keys.map_or_else(|| runner.lock_exclusive(), |keys| runner.lock_keys(keys))
        }) {
            Ok(locked) => return Some(locked),
            Err(Refusal::Outdated) => {}
            Err(Refusal::Wait(obstacle)) => {
                runner.leave();
                runner.shards().block(
                    &mut ticket,
                    keys.map_or(Need::Everything, Need::of),
                    obstacle,
                );
            }
        }
    }
}

/// Runs `body` on `count` threads that share the shards, and waits for them.
fn on_threads(
    shards: &Arc<Shards>,
    count: usize,
    body: impl Fn(usize, &Shards) + Send + Sync + 'static,
) {
    let body = Arc::new(body);
    let start = |turn| {
        let shards = Arc::clone(shards);
        let body = Arc::clone(&body);
        shuttle::thread::spawn(move || body(turn, &shards))
    };
    for thread in Vec::from_iter((0..count).map(start)) {
        thread.join().unwrap();
    }
}

/// Short, slow and exclusive commands move money between accounts. Each gets its turn, none sees half
/// of another, and no ticket stays behind.
#[test]
fn concurrent_transfers_between_keys_preserve_the_total() {
    const NAMES: [&[u8]; 3] = [b"a", b"b", b"c"];
    let sum = |locked: &Locked<'_>| NAMES.iter().map(|name| read(locked, name)).sum::<i64>();
    let transfer = move |_, shards: &Shards| {
        let runner = shards.runner();
        let mut rng = shuttle::rand::thread_rng();
        for _ in 0..2 {
            let from = NAMES[rng.gen_range(0..3)];
            let to = NAMES[rng.gen_range(0..3)];
            let keys = [Key::new(from), Key::new(to)];
            match rng.gen_range(0..4) {
                0 => assert_eq!(sum(&shards.lock_all()), 0),
                1 => {
                    let mut locked = admit(&runner, None, || true).unwrap();
                    for (key, amount) in keys.iter().zip([-1, 1]) {
                        assert!(locked.widen(key.hash));
                        add(&mut locked, key.name, amount);
                    }
                    assert!(locked.widen_all() && sum(&locked) == 0);
                }
                2 => {
                    let mut locked = admit(&runner, Some(&keys), || true).unwrap();
                    add(&mut locked, from, -1);
                    add(&mut locked, to, 1);
                }
                _ => {
                    let locked = admit(&runner, Some(&keys), || true).unwrap();
                    let detached = locked.detach(&keys, &runner, None).unwrap();
                    let mut private = detached.lock();
                    add(&mut private, from, -1);
                    shuttle::thread::yield_now();
                    add(&mut private, to, 1);
                    drop(detached.attach(private));
                }
            }
            runner.leave();
        }
    };
    let test = move || {
        let shards = Arc::new(Shards::new(2));
        on_threads(&shards, 3, transfer);
        assert_eq!((sum(&shards.lock_all()), shards.tickets()), (0, 0));
    };
    shuttle::check_random(test, 10_000);
}

/// No write that has passed the gate takes effect after the barrier of a pause.
#[test]
fn nothing_is_written_after_the_barrier() {
    let test = || {
        let is_paused = AtomicBool::new(false);
        let writes = Arc::new(AtomicU32::new(0));
        let at_barrier = Arc::new(AtomicU32::new(0));
        let shards = Arc::new(Shards::new(2));
        let written = Arc::clone(&writes);
        let seen = Arc::clone(&at_barrier);
        on_threads(&shards, 3, move |turn, shards| {
            if turn == 0 {
                is_paused.store(true, SeqCst);
                shards.barrier();
                return seen.store(written.load(SeqCst), SeqCst);
            }
            let runner = shards.runner();
            let keys = [Key::new(b"a")];
            for _ in 0..2 {
                let keys = (turn == 1).then_some(&keys[..]);
                if let Some(_locked) = admit(&runner, keys, || !is_paused.load(SeqCst)) {
                    written.fetch_add(1, SeqCst);
                }
            }
        });
        assert_eq!(writes.load(SeqCst), at_barrier.load(SeqCst));
    };
    shuttle::check_random(test, 10_000);
}

/// A writer that serves and a timeout race for a waiter: exactly one ends the wait.
#[test]
fn exactly_one_thread_claims_a_waiter() {
    shuttle::check_random(
        || {
            let shards = Arc::new(Shards::new(64));
            let command = BlockedCommand {
                keys: Vec::new(),
                args: Vec::new(),
                key_at: 0,
                wants: Type::List,
                db: 0,
                protocol: 2,
                also: Vec::new(),
                allowed_by: 0,
                needs_primary: false,
                peer: None,
            };
            let waiter = Arc::new(Waiter::new(Recipient::new(1, 0), command));
            let id = shards.of(Key::new(b"k").hash);
            shards.visit(id, |shard| shard.wait(0, b"k", Arc::clone(&waiter)));
            let writers: Vec<_> = (0..2)
                .map(|_| {
                    let shards = Arc::clone(&shards);
                    shuttle::thread::spawn(move || {
                        shards.visit(id, |shard| match shard.waiter(0, b"k", 0) {
                            Some((_, waiter)) => usize::from(waiter.claim()),
                            None => 0,
                        })
                    })
                })
                .collect();
            let timeout = {
                let shards = Arc::clone(&shards);
                let waiter = Arc::clone(&waiter);
                shuttle::thread::spawn(move || {
                    let won = waiter.claim();
                    shards.visit(id, |shard| shard.forget_waiter(0, b"k", &waiter));
                    usize::from(won)
                })
            };
            let wins: usize = writers.into_iter().map(|w| w.join().unwrap()).sum::<usize>()
                + timeout.join().unwrap();
            assert_eq!(wins, 1);
            shards.visit(id, |shard| assert!(!shard.is_awaited(0, b"k")));
        },
        2_000,
    );
}
