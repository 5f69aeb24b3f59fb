//! The replies and pushes of a connection have one order: R2.4, G6.

use std::time::Duration;

use ochre_testkit::raw::wait_until;
use ochre_testkit::time::sleep;
use ochre_testkit::{Client, Value};

use super::{Pause, beside, clients, element, fill, rounds, server};
use crate::support::{await_blocked, reply_text, text_of};

/// Closes a connection at once, even if a child process that is being started shares its socket.
fn close(mut client: Client) {
    client.finish_sending();
}

/// R2.4, G6: no message follows the reply to UNSUBSCRIBE, where a client would take it for a reply.
#[test]
fn no_message_follows_the_reply_to_unsubscribe() {
    for loops in ["1", "2"] {
        let server = server(loops, &[]);
        let [mut client, first, second] = clients(&server);
        client.line("SET key value");
        beside([first, second], &["PUBLISH news text"; 10], || {
            for round in rounds(300) {
                let subscribed = reply_text(&mut client, &["SUBSCRIBE", "news"]);
                assert!(subscribed.starts_with("subscribe"), "round {round}: {subscribed}");
                client.send(&["UNSUBSCRIBE", "news"]);
                while text_of(&client.reply()).starts_with("message") {}
                assert_eq!(reply_text(&mut client, &["GET", "key"]), "value", "round {round}");
            }
        });
    }
}

/// R2.4, G6: a write that waits for a SORT of its key runs although its client has disconnected.
#[test]
fn a_write_pipelined_after_a_sort_runs_although_its_client_has_closed() {
    const LENGTH: usize = 100_000;
    let server = server("1", &[]);
    let [mut sorter] = clients(&server);
    let writers: [Client; 10] = clients(&server);
    let expected = (LENGTH + writers.len()) as i64;
    fill(&mut sorter, "RPUSH list", 0..LENGTH, element);
    sorter.send(&["SORT", "list", "ALPHA", "LIMIT", "0", "1"]);
    for mut writer in writers {
        writer.send(&["RPUSH", "list", "last"]);
        close(writer);
        // The writes are spread out, so that some arrive during the SORT.
        sleep(Duration::from_millis(2));
    }
    assert_eq!(sorter.reply().error(), None);
    wait_until("all writes have run", || sorter.integer("LLEN list") == expected);
}

/// R2.4, G6: clients that wait for a script, and send more meanwhile, get all replies although the
/// server loses its CPU repeatedly.
#[test]
fn waiting_clients_are_answered_after_the_server_has_stalled() {
    const STALLS: usize = 8;
    /// Commands that each client sends before a stall.
    const BURST: usize = 5;
    let server = server("1", &[]);
    let [mut writer] = clients(&server);
    let mut readers: [Client; 50] = clients(&server);
    let pause = Pause::of(500);
    writer.send(&["EVAL", &pause.between("redis.call('set', KEYS[1], 'new')", ""), "1", "key"]);
    pause.await_start(&server);
    for _ in 0..STALLS {
        std::thread::scope(|scope| {
            scope.spawn(|| server.signal("-STOP"));
            for _ in 0..BURST {
                for reader in &mut readers {
                    reader.send(&["GET", "key"]);
                }
            }
        });
        sleep(Duration::from_millis(50));
        server.signal("-CONT");
    }
    for reader in &mut readers {
        for _ in 0..STALLS * BURST {
            assert_eq!(reader.reply(), Value::Bulk(b"new".to_vec()));
        }
    }
}

/// R2.4, G6: a push does not serve a client that disconnected during BLPOP before the push was
/// sent, on whatever event loop the two are.
#[test]
fn a_push_does_not_serve_a_client_that_has_closed() {
    for loops in ["1", "2"] {
        let server = server(loops, &[]);
        let [mut observer] = clients(&server);
        let mut pushers: [Client; 2] = clients(&server);
        for round in rounds(200) {
            let [mut waiter] = clients(&server);
            waiter.send(&["BLPOP", "jobs", "0"]);
            await_blocked(&mut observer, 1);
            let pusher = &mut pushers[round % 2];
            close(waiter);
            pusher.line("RPUSH jobs job");
            assert_eq!(pusher.shown("LPOP jobs"), "\"job\"", "{loops} loops, round {round}");
            await_blocked(&mut observer, 0);
        }
    }
}
