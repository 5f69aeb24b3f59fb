//! `primary-port`: a client that knows one address reaches the primary through any node: R5.12.
//!
//! The simulation tries it under random faults.

mod rights;

use std::time::Duration;

use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Client, Program, Server, TempDir, free_port};

use crate::observability::get;
use crate::sentinel::watch::{Kind, Watcher, eventually};
use crate::support::{await_blocked, text_of};

/// A time in which a reply would come, if nothing held it back.
const MOMENT: Duration = Duration::from_millis(500);
const IN_GROUP: [&str; 2] = ["--min-sync-replicas", "1"];

/// A server with a `primary-port`, which keeps its ports across restarts.
struct Node {
    dir: TempDir,
    options: Vec<String>,
    server: Server,
    primary_port: u16,
}

impl Node {
    fn start(more: &[&str]) -> Self {
        let dir = TempDir::new("primary-port");
        let [port, primary_port] = [free_port(), free_port()];
        let ports = ["--port", &port.to_string(), "--primary-port", &primary_port.to_string()];
        let common = ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "local"];
        let options = [&ports[..], &common, more].concat();

        let server = dir.run(&Program::Ochre, &options);
        let has_login = ochre_testkit::login(port).is_some();
        ochre_testkit::set_login(primary_port, has_login);
        Self { dir, options: options.into_iter().map(String::from).collect(), server, primary_port }
    }

    /// Starts a replica of this node, and waits for its link.
    fn replica(&self, more: &[&str]) -> Self {
        let port = self.server.port().to_string();
        let replica = Self::start(&[&["--replicaof", "127.0.0.1", &port], more].concat());
        replica.admin().await_link();
        replica
    }

    fn restart(&mut self) {
        self.server.kill();
        let options = Vec::from_iter(self.options.iter().map(String::as_str));
        self.server = self.dir.run(&Program::Ochre, &options);
    }

    /// A connection to this node itself.
    fn admin(&self) -> Client {
        self.server.client()
    }

    /// A connection to this node's `primary-port`.
    fn client(&self) -> Client {
        Client::connect(self.primary_port)
    }

    /// Like [`Node::client`], after it has reached the primary.
    fn served_client(&self) -> Client {
        let mut client = self.client();
        assert_eq!(client.shown("PING"), "PONG");
        client
    }

    fn field(&self, name: &str) -> String {
        self.admin().info("replication", name)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        ochre_testkit::set_login(self.primary_port, false);
    }
}

/// A primary and two replicas, once all three take clients.
fn nodes(more: &[&str]) -> [Node; 3] {
    let primary = Node::start(more);
    let [first, second] = [primary.replica(more), primary.replica(more)];
    let nodes = [primary, first, second];
    for node in &nodes {
        eventually("it takes clients", || node.field("primary_port_state") != "waiting");
    }
    nodes
}

/// Sends INCR after INCR, with many on their way, until the connection ends. `event` comes in the middle.
/// Returns the last reply.
fn count_until_closed(mut client: Client, event: impl FnOnce()) -> i64 {
    let pipeline = "INCR count\r\n".repeat(50);
    let mut event = Some(event);
    let mut last = 0;

    for round in 0.. {
        // A client goes on sending until it has read the end, so a careless close would reset it.
        drop(client.try_send_raw(pipeline.as_bytes()));
        if round < 3 {
            continue;
        }
        event.take_if(|_| round == 10).into_iter().for_each(|event| event());

        for _ in 0..50 {
            match client.try_reply() {
                Ok(reply) => last = reply.integer().unwrap_or_else(|| panic!("{reply:?}")),
                Err(error) => {
                    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
                    assert!(event.is_none(), "closed without a reason");
                    return last;
                }
            }
        }
    }
    unreachable!()
}

#[test]
fn every_kind_of_command_works_through_each_node() {
    simulate!();
    let nodes = nodes(&["--io-threads", "3", "--io-threads-shuffle", "yes"]);
    for (at, node) in nodes.iter().enumerate() {
        let mut client = node.client();
        let mut other = nodes[(at + 1) % 3].client();
        assert_eq!(client.info("replication", "role"), "master");

        client.ok("WATCH watched");
        other.ok("SET watched v");
        client.ok("MULTI");
        client.line("INCR count");
        assert!(client.line("EXEC").is_null());

        client.send(&["BLPOP", "list", "0"]);
        await_blocked(&mut other, 1);
        other.line("RPUSH list item");
        assert_eq!(text_of(&client.reply().items().unwrap()[1]), "item");

        let large = "x".repeat(3 << 20);
        client.cmd(&["SET", "large", &large]);
        assert!(other.line("GET large").bytes() == Some(large.as_bytes()));

        for command in ["HELLO 3", "CLIENT TRACKING ON", "GET watched", "SUBSCRIBE news"] {
            assert_eq!(client.line(command).error(), None);
        }
        other.ok("SET watched w");
        other.line("PUBLISH news hello");
        assert_eq!(text_of(&client.reply().items().unwrap()[0]), "invalidate");
        assert_eq!(text_of(&client.reply().items().unwrap()[2]), "hello");
    }
}

#[test]
fn the_end_of_a_clients_input_is_passed_on() {
    simulate!();
    let nodes = nodes(&[]);
    let mut client = nodes[1].client();
    client.send_raw(b"SET k v\r\nGET k\r\n");
    client.finish_sending();
    assert_eq!(client.until_closed(), b"+OK\r\n$1\r\nv\r\n");

    let mut client = nodes[1].client();
    client.send(&["BLPOP", "list", "0"]);
    await_blocked(&mut nodes[0].admin(), 1);
    drop(client);
    await_blocked(&mut nodes[0].admin(), 0);
}

#[test]
fn a_relay_holds_little_when_either_end_does_not_read() {
    simulate!();
    let nodes = nodes(&[]);
    let value = "x".repeat(1 << 20);
    nodes[0].admin().cmd(&["SET", "large", &value]);
    let relayed_memory = || {
        let list = text_of(&nodes[1].admin().line("CLIENT LIST TYPE normal"));
        let sizes = list.split(' ').filter_map(|word| word.strip_prefix("tot-mem="));
        sizes.map(|bytes| bytes.parse::<usize>().unwrap()).max().unwrap()
    };

    let mut client = nodes[1].served_client();
    client.send_raw("GET large\r\n".repeat(20).as_bytes());
    sleep(MOMENT);
    assert!(relayed_memory() < 64 << 10);
    assert!((0..20).all(|_| client.reply().bytes() == Some(value.as_bytes())));

    // The primary reads only half of this limit from a blocked client, so the sender has to wait.
    nodes[0].admin().ok("CONFIG SET client-query-buffer-limit 2mb");
    client.send(&["BLPOP", "list", "0"]);
    assert!(client.try_send(&["SET", "k", &value.repeat(20)]).is_err());
    assert!(relayed_memory() < 64 << 10);
}

#[test]
fn a_hand_over_answers_each_command_that_has_run() {
    simulate!();
    for more in [&[][..], &IN_GROUP] {
        // The client comes through the old primary, the new one, and the third node.
        for via in 0..3 {
            let nodes = nodes(more);
            let mut subscriber = nodes[via].served_client();
            subscriber.line("SUBSCRIBE news");
            let mut blocked = nodes[via].served_client();
            blocked.send(&["BLPOP", "list", "0"]);

            let order = format!("FAILOVER TO 127.0.0.1 {}", nodes[1].server.port());
            let last = count_until_closed(nodes[via].client(), || nodes[0].admin().ok(&order));
            assert_eq!([subscriber.until_closed(), blocked.until_closed()], [b""; 2]);

            // Without a group, nobody tells the third node of the new primary.
            if more.is_empty() {
                nodes[2].admin().follow(nodes[1].server.port());
            }
            assert_eq!(nodes[via].client().integer("INCR count"), last + 1);
        }
    }
}

#[test]
fn a_planned_stop_answers_each_command_that_has_run() {
    simulate!();
    for (via, stopped) in [(0, 0), (1, 0), (1, 1)] {
        let mut nodes = nodes(&[]);
        let last =
            count_until_closed(nodes[via].client(), || nodes[stopped].server.signal("-TERM"));
        assert_eq!(nodes[stopped].server.await_exit(), Some(0));

        sleep(MOMENT);
        assert_eq!(nodes[2].admin().shown("GET count"), format!("\"{last}\""));
    }
}

#[test]
fn a_failover_looks_like_a_slow_connect() {
    simulate!();
    let mut nodes = nodes(&IN_GROUP);
    nodes[1].client().ok("SET precious v");
    let mut old = nodes[2].served_client();
    nodes[0].server.kill();
    assert_eq!(old.until_closed(), b"");

    let mut clients = [nodes[1].client(), nodes[2].client()];
    for client in &mut clients {
        client.send(&["GET", "precious"]);
        assert_eq!(client.reply_within(MOMENT).unwrap(), None);
    }
    assert!(nodes[2].admin().shown("CLIENT LIST").contains("wait=primary"));

    nodes[1].admin().ok("REPLICAOF NO ONE");
    assert!(clients.iter_mut().all(|client| text_of(&client.reply()) == "v"));
}

#[test]
fn clients_outlast_a_failover_by_sentinels() {
    simulate!();
    let mut nodes = nodes(&[]);
    let _sentinel = Watcher::new(Kind::Ochre, nodes[0].server.port(), 1, &[]);
    sleep(Duration::from_secs(2));
    nodes[0].server.kill();

    // The sentinel disconnects the ordinary clients of each node that it gives a new role.
    let mut clients = [nodes[1].served_client(), nodes[2].served_client()];
    sleep(Duration::from_secs(10));
    clients.iter_mut().for_each(|client| client.ok("SET k v"));
}

#[test]
fn the_doctor_finds_a_sentinel_that_monitors_the_wrong_port() {
    simulate!();
    let nodes = nodes(&[]);
    let _sentinel = Watcher::new(Kind::Ochre, nodes[0].primary_port, 1, &[]);
    eventually("it is found", || {
        nodes[0].admin().shown("RECORDER FINDINGS").contains("A sentinel monitors primary-port")
    });
}

#[test]
fn a_primary_that_no_replica_follows_takes_no_write() {
    simulate!();
    let mut nodes = nodes(&[]);
    nodes[0].server.kill();
    nodes[1].admin().ok("REPLICAOF NO ONE");
    nodes[2].admin().follow(nodes[1].server.port());
    nodes[0].restart();

    let began = Instant::now();
    let mut client = nodes[0].client();
    client.send(&["SET", "k", "lost"]);
    assert!(client.until_closed().starts_with(b"-MASTERDOWN No replica follows"));
    assert!((5000..5500).contains(&began.elapsed().as_millis()));
    sleep(MOMENT);
    assert!(nodes[0].admin().shown("RECORDER FINDINGS").contains("No replica follows"));

    // A client that is connected waits for the replica, and is closed if none comes.
    let mut client = nodes[1].served_client();
    for comes in [true, false] {
        nodes[2].admin().ok("REPLICAOF NO ONE");
        sleep(MOMENT);
        client.send(&["INCR", "count"]);
        assert_eq!(client.reply_within(MOMENT).unwrap(), None);
        if comes {
            nodes[2].admin().follow(nodes[1].server.port());
            assert_eq!(client.reply().integer(), Some(1));
        }
    }
    assert_eq!(client.until_closed(), b"");
    assert_eq!(nodes[1].admin().shown("GET count"), "\"1\"");
}

#[test]
fn waiting_clients_leave_no_command_behind_and_lock_no_replica_out() {
    simulate!();
    let primary = Node::start(&["--maxclients", "20"]);
    primary.admin().line("RPUSH list item");
    for _ in 0..30 {
        primary.client().send_raw(b"INCR count\r\nBLPOP list 0\r\n");
        sleep(Duration::from_millis(10));
    }

    let mut waiting = Vec::from_iter((0..30).map(|_| primary.client()));
    let _replica = primary.replica(&[]);
    assert_eq!(waiting[0].integer("LLEN list"), 1);
    assert_eq!(waiting[0].integer("EXISTS count"), 0);
}

#[test]
fn a_slow_reader_gets_its_last_replies_through_a_relay() {
    simulate!();
    let nodes = nodes(&[]);
    let value = "x".repeat(8 << 10);
    nodes[0].admin().cmd(&["SET", "k", &value]);

    // With one of these counts, the primary's end reaches the relay while the client's socket is full.
    let mut clients =
        Vec::from_iter((4..128).step_by(4).map(|count| (count, nodes[1].served_client())));
    for (count, client) in &mut clients {
        client.send_raw(format!("{}QUIT\r\n", "GET k\r\n".repeat(*count)).as_bytes());
    }
    sleep(Duration::from_secs(10));
    for (count, client) in &mut clients {
        assert!(client.until_closed().ends_with(b"x\r\n+OK\r\n"), "{count}");
    }
}

#[test]
fn a_client_that_resets_its_connection_behind_a_long_pipeline_takes_no_item() {
    let primary = Node::start(&[]);
    let replica = primary.replica(&[]);
    let mut client = replica.served_client();

    // A close with an unread reply resets the connection.
    client.send_raw(format!("PING\r\nBLPOP list 0\r\n{}", "PING\r\n".repeat(100_000)).as_bytes());
    await_blocked(&mut primary.admin(), 1);
    drop(client);
    await_blocked(&mut primary.admin(), 0);
}

#[test]
fn no_relayed_connection_outlives_a_stopped_end() {
    simulate!();
    let nodes = nodes(&[]);
    let mut client = nodes[1].served_client();
    client.send(&["BLPOP", "list", "0"]);
    await_blocked(&mut nodes[0].admin(), 1);

    nodes[1].server.signal("-STOP");
    await_blocked(&mut nodes[0].admin(), 0);
    nodes[0].admin().line("RPUSH list item");
    assert_eq!(nodes[0].admin().integer("LLEN list"), 1);
    nodes[1].server.signal("-CONT");
    assert_eq!(client.until_closed(), b"");

    let mut client = nodes[1].served_client();
    nodes[0].server.signal("-STOP");
    let began = Instant::now();
    assert_eq!(client.until_closed(), b"");
    assert!(began.elapsed() < Duration::from_secs(6));
}

#[test]
fn a_relayed_client_outlasts_pauses_broken_links_and_a_new_password() {
    simulate!();
    let primary = Node::start(&[]);
    let replica = primary.replica(&["--timeout", "1"]);
    let mut client = replica.served_client();
    let mut admin = primary.admin();

    // A paused replica applies nothing, as during a slow write.
    replica.admin().ok("CLIENT PAUSE 8000 ALL");
    admin.ok("CLIENT PAUSE 8000 ALL");
    client.ok("SET k v");

    admin.line("CLIENT KILL TYPE replica");
    client.ok("SET k v");

    admin.ok("ACL SETUSER second on >other +@all ~*");
    replica.admin().ok("CONFIG SET masteruser second masterauth wrong");
    assert!(replica.client().until_closed().starts_with(b"-MASTERDOWN"));
    assert!(replica.field("primary_port_wait_reason").contains("WRONGPASS"));
    assert_eq!(replica.server.log().matches("can be passed on").count(), 1);
    client.ok("SET k v");

    replica.admin().ok("CONFIG SET masterauth other");
    replica.client().ok("SET k v");
}

#[test]
fn a_replica_of_a_replica_passes_no_client_on() {
    simulate!();
    let primary = Node::start(&[]);
    let replica = primary.replica(&[]);
    let third = replica.replica(&[]);

    assert!(third.client().until_closed().starts_with(b"-MASTERDOWN"));
    assert!(third.field("primary_port_wait_reason").contains("is a replica"));
}

#[test]
fn the_probes_tell_a_load_balancer_where_to_send_clients() {
    let primary = Node::start(&["--sync-timeout", "100"]);
    let open_probes = |node: &Node| {
        let port = free_port();
        node.admin().ok(&format!("CONFIG SET metrics-port {port}"));
        move || [get(port, "/readyz").status, get(port, "/primaryz").status]
    };
    let probe_primary = open_probes(&primary);
    assert_eq!(probe_primary(), [503, 503]);

    let replica = primary.replica(&[]);
    let probe_replica = open_probes(&replica);
    eventually("the replica relays", || probe_replica() == [200, 503]);
    assert_eq!(probe_primary(), [200, 200]);
}

#[test]
fn a_wrong_configuration_says_what_to_change() {
    let server = Server::ochre(&[]);
    let in_cluster = Server::ochre(&["--cluster-enabled", "yes"]);
    let port = free_port();
    for (server, change, advice) in [
        (&server, format!("primary-port {}", server.port()), "no other port"),
        (&server, format!("tls-primary-port {port}"), "needs tls-replication yes"),
        (&in_cluster, format!("primary-port {port}"), "in a cluster"),
    ] {
        let reply = server.client().shown(&format!("CONFIG SET {change}"));
        assert!(reply.contains(advice), "{reply}");
    }
    assert!(in_cluster.client().shown("RELAY id").contains("not allowed in cluster mode"));
}
