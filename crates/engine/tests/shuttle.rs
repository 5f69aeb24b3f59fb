//! Interleavings of a loop's mailbox, explored by shuttle: no message is overlooked by a loop that goes to sleep.
//!
//! Run with `cargo test -p ochre-engine --features shuttle --test shuttle`.
#![cfg(feature = "shuttle")]

use std::sync::Arc;

use ochre_engine::state::mailbox::{Mailbox, Message, Wake};
use shuttle::sync::{Condvar, Mutex};

/// A model of an eventfd: an early wake-up is not lost.
#[derive(Default)]
struct Bell {
    rung: Mutex<usize>,
    heard: Condvar,
}

struct Rope(Arc<Bell>);

impl Wake for Rope {
    fn wake(&self) {
        *self.0.rung.lock().unwrap() += 1;
        self.0.heard.notify_one();
    }
}

impl Bell {
    fn wait(&self) {
        let mut rung = self.rung.lock().unwrap();
        while *rung == 0 {
            rung = self.heard.wait(rung).unwrap();
        }
        *rung -= 1;
    }
}

/// Two senders and a loop that sleeps whenever it may. A lost wake-up would leave it asleep
/// forever, which shuttle reports as a deadlock. Each sender's messages come in its order.
#[test]
fn every_message_arrives() {
    const EACH: u64 = 4;
    shuttle::check_random(
        || {
            let bell = Arc::new(Bell::default());
            let mailbox = Arc::new(Mailbox::new(Box::new(Rope(Arc::clone(&bell)))));
            let senders: Vec<_> = (0..2)
                .map(|sender| {
                    let mailbox = Arc::clone(&mailbox);
                    shuttle::thread::spawn(move || {
                        for n in 0..EACH {
                            mailbox.send(Message::Kill { client: sender * EACH + n });
                        }
                    })
                })
                .collect();
            let mut seen = Vec::new();
            let mut taken = Vec::new();
            while seen.len() < 2 * EACH as usize {
                if mailbox.may_sleep() {
                    bell.wait();
                }
                mailbox.take(&mut taken, &mut Vec::new(), &[]);
                for message in taken.drain(..) {
                    if let Message::Kill { client } = message {
                        seen.push(client);
                    }
                }
            }
            for sender in 0..2 {
                let of = seen.iter().filter(|client| **client / EACH == sender);
                assert!(of.is_sorted(), "{seen:?}");
            }
            for sender in senders {
                sender.join().unwrap();
            }
        },
        5_000,
    );
}

/// G6: a client's messages keep their order while its connection migrates back and forth.
#[test]
fn messages_follow_a_migrating_client_in_order() {
    use ochre_base::recipient::Recipient;
    use ochre_engine::state::mailbox::{migrate, send};

    let scenario = || {
        let mailboxes = Arc::new([(); 2].map(|()| Mailbox::new(Box::new(Rope(Arc::default())))));
        let client = Recipient::new(1, 0);
        let sender = shuttle::thread::spawn({
            let mailboxes = Arc::clone(&mailboxes);
            let client = client.clone();
            move || (0..4).for_each(|n| send(&*mailboxes, &client, Message::reply(1, vec![n])))
        });

        let mut seen = Vec::new();
        let mut receive = |index: usize| {
            let mut messages = Vec::new();
            mailboxes[index].take(&mut messages, &mut Vec::new(), &[]);
            for message in messages {
                let Message::Served { reply, .. } = message else { unreachable!() };
                seen.push(reply.front()[0]);
            }
        };
        for to in [1, 0, 1] {
            migrate(&*mailboxes, &client, to, Box::new(()));
            receive(to.into());
        }

        sender.join().unwrap();
        receive(1);
        assert_eq!(seen, [0, 1, 2, 3]);
    };
    shuttle::check_random(scenario, 2000);
}
