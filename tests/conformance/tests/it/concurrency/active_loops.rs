//! The load decides how many event loops work, and a migration loses nothing: R2.1, R2.4.

use std::sync::atomic::{AtomicBool, Ordering};

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server};

const BALANCED: [&str; 4] = ["--io-threads", "8", "--io-threads-always-active", "no"];

fn figure(client: &mut Client, name: &str) -> u64 {
    client.info("stats", name).parse().unwrap()
}

#[test]
fn full_load_activates_loops_and_its_end_releases_them() {
    let server = Server::ochre(&BALANCED);
    let observer = &mut server.client();
    let mut clients = [(); 8].map(|()| server.client());
    assert_eq!(figure(observer, "active_event_loops"), 1);

    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for (key, client) in clients.iter_mut().enumerate() {
            let is_over = &is_over;
            scope.spawn(move || {
                let script = format!("EVAL \"for i = 1, 5000 do end return 1\" 1 {key}");
                while !is_over.load(Ordering::Relaxed) {
                    assert_eq!(client.integer(&script), 1);
                }
            });
        }

        let waiter = scope.spawn(|| {
            wait_until("connections migrate", || figure(observer, "connection_migrations") > 0);
        });
        let result = waiter.join();
        is_over.store(true, Ordering::Relaxed);
        result.unwrap();
    });

    wait_until("one loop has all clients", || {
        observer.info("threads", "io_thread_0").starts_with("clients=9,")
            && figure(observer, "active_event_loops") == 1
    });
}

#[test]
fn one_active_loop_expires_the_keys_of_all_shards() {
    simulate!();
    let server = Server::ochre(&BALANCED);
    let client = &mut server.client();
    for n in 0..200 {
        client.line(&format!("SET key{n} v PX 500"));
        client.line(&format!("HSETEX hash{n} PX 500 FIELDS 1 f v"));
    }

    wait_until("all have expired", || client.integer("DBSIZE") == 0);
    assert_eq!(figure(client, "active_event_loops"), 1);
}

#[test]
fn clients_keep_their_state_through_migrations() {
    simulate!();
    let server = Server::ochre(&["--io-threads", "3", "--io-threads-shuffle", "yes"]);
    let [mut writer, mut watcher, mut tracker, mut popper] = [(); 4].map(|()| server.client());
    tracker.line("HELLO 3");
    tracker.line("CLIENT TRACKING ON");
    tracker.line("SUBSCRIBE news");

    for n in 0..200 {
        let victim = &mut server.client();
        let victim_id = victim.integer("CLIENT ID");
        popper.send(&["BLPOP", "list", "0"]);
        watcher.line("WATCH key");
        watcher.line("MULTI");
        watcher.line("SET key lost");
        tracker.line("GET key");

        writer.line(&format!("SET key {n}"));
        assert_eq!(writer.integer(&format!("PUBLISH news {n}")), 1);
        writer.line(&format!("RPUSH list {n}"));
        assert_eq!(writer.integer(&format!("CLIENT KILL ID {victim_id}")), 1);

        let number = n.to_string();
        let item = |client: &mut Client, at: usize| {
            client.reply().items().unwrap()[at].bytes().unwrap().to_vec()
        };
        assert_eq!(item(&mut tracker, 0), b"invalidate");
        assert_eq!(item(&mut tracker, 2), number.as_bytes());
        assert_eq!(item(&mut popper, 1), number.as_bytes());
        assert!(watcher.line("EXEC").items().is_none());
        victim.until_closed();
    }

    assert!(figure(&mut writer, "connection_migrations") > 100);
    super::assert_several_loops_ran(&server);
}

#[test]
fn always_active_spreads_the_existing_connections() {
    let server = Server::ochre(&BALANCED);
    let mut clients = [(); 32].map(|()| server.client());
    for client in &mut clients {
        client.line("PING");
    }

    clients[0].line("CONFIG SET io-threads-always-active yes");
    wait_until("each loop has four clients", || {
        let mut counts = (0..8).map(|at| clients[0].info("threads", &format!("io_thread_{at}")));
        counts.all(|counts| counts.starts_with("clients=4,"))
    });
}
