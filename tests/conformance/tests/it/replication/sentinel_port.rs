//! `sentinel-port`: clients that are configured for Sentinel find the leader of `group-peers`: R5.12.
//!
//! `clients/libraries` and `clients/java_and_go` try it with real libraries.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use ochre_testkit::{Client, Server, Value, free_port};

use crate::sentinel::watch::eventually;
use crate::support::{await_blocked, strings_of, text_of};

/// Three nodes of a group named `m`.
pub(crate) struct Trio {
    pub(crate) servers: [Server; 3],
    /// The ports in `group-peers`.
    ports: [u16; 3],
    pub(crate) sentinel_ports: [u16; 3],
}

impl Trio {
    /// Starts the nodes, and waits until each reports the whole group.
    pub(crate) fn start(more: &[&str]) -> Self {
        let trio = Self::launch("--port", more);
        for node in 0..3 {
            eventually("it reports the whole group", || {
                let mut client = trio.ask(node);
                let replicas = servers_of(&client.line("SENTINEL REPLICAS m"));
                replicas.iter().filter(|it| it["master-link-status"] == "ok").count() == 2
                    && servers_of(&client.line("SENTINEL SENTINELS m")).len() == 2
            });
        }
        trio
    }

    /// Starts the nodes. `port_option` is the directive of the ports that the list names.
    pub(crate) fn launch(port_option: &str, more: &[&str]) -> Self {
        let [ports, sentinel_ports] = [(); 2].map(|()| [(); 3].map(|()| free_port()));
        let peers = ports.map(|port| format!("127.0.0.1:{port}"));

        let servers = [0, 1, 2].map(|node| {
            let [port, sentinel_port] =
                [ports[node], sentinel_ports[node]].map(|it| it.to_string());
            let own = [port_option, &port, "--sentinel-port", &sentinel_port];
            let group = ["--group-name", "m", "--group-peers", &peers[0], &peers[1], &peers[2]];
            Server::ochre(&[&own[..], &group, &["--repl-diskless-sync-delay", "0"], more].concat())
        });
        Self { servers, ports, sentinel_ports }
    }

    /// A connection to a node's `sentinel-port`.
    fn ask(&self, node: usize) -> Client {
        Client::connect(self.sentinel_ports[node])
    }

    /// The node that `node` names as the primary.
    fn named_by(&self, node: usize) -> Option<usize> {
        let reply = self.ask(node).line("SENTINEL GET-MASTER-ADDR-BY-NAME m");
        let address = (!reply.is_null()).then(|| strings_of(&reply))?;
        let node = self.ports.iter().position(|port| address == ["127.0.0.1", &port.to_string()]);
        Some(node.unwrap_or_else(|| panic!("{address:?} is no node")))
    }

    /// The leader, and then the other two.
    fn roles(&self) -> [usize; 3] {
        let leader = self.named_by(0).expect("a leader");
        [0, 1, 2].map(|step| (leader + step) % 3)
    }

    /// The text of `+switch-master`.
    fn switch(&self, old: usize, new: usize) -> String {
        format!("m 127.0.0.1 {} 127.0.0.1 {}", self.ports[old], self.ports[new])
    }
}

/// The fields of each server in a RESP2 reply.
fn servers_of(reply: &Value) -> Vec<BTreeMap<String, String>> {
    let fields_of = |server| {
        strings_of(server).chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
    };
    reply.items().unwrap_or_else(|| panic!("{reply:?}")).iter().map(fields_of).collect()
}

/// A node whose group never forms, and its `sentinel-port`.
fn lone_node(more: &[&str]) -> (Server, u16) {
    let port = free_port();
    let [a, b, c] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let options = ["--sentinel-port", &port.to_string(), "--group-peers", &a, &b, &c];
    let server = Server::ochre(&[&options, more].concat());

    // The port is open once the event loops run.
    server.client().line("PING");
    (server, port)
}

#[test]
fn each_node_describes_the_group_as_a_sentinel_would() {
    simulate!();
    let trio = Trio::start(&[]);
    let [leader, ..] = trio.roles();
    assert_eq!(trio.servers[leader].client().info("replication", "role"), "master");

    let ports_of = |servers: &[BTreeMap<String, String>], flags: &str| {
        assert!(servers.iter().all(|it| it["flags"] == flags && it["ip"] == "127.0.0.1"));
        let mut ports = Vec::from_iter(servers.iter().map(|it| it["port"].parse::<u16>().unwrap()));
        ports.sort_unstable();
        ports
    };
    let without = |ports: [u16; 3], node: usize| {
        let [a, b] = [ports[(node + 1) % 3], ports[(node + 2) % 3]];
        [a.min(b), a.max(b)]
    };

    for node in 0..3 {
        let mut client = trio.ask(node);
        assert_eq!(trio.named_by(node), Some(leader));

        let primaries = servers_of(&client.line("SENTINEL PRIMARIES"));
        assert_eq!(ports_of(&primaries, "master"), [trio.ports[leader]]);
        assert_eq!([&primaries[0]["name"], &primaries[0]["num-other-sentinels"]], ["m", "2"]);
        let replicas = servers_of(&client.line("SENTINEL SLAVES m"));
        assert_eq!(ports_of(&replicas, "slave"), without(trio.ports, leader));
        let sentinels = servers_of(&client.line("SENTINEL SENTINELS m"));
        assert_eq!(ports_of(&sentinels, "sentinel"), without(trio.sentinel_ports, node));

        let next_id = text_of(&trio.ask((node + 1) % 3).line("SENTINEL MYID"));
        assert!(sentinels.iter().any(|it| it["runid"] == next_id));
        assert_eq!(text_of(&client.line("ROLE").items().unwrap()[0]), "sentinel");
        assert!(client.info("sentinel", "master0").ends_with("slaves=2,sentinels=3"));

        assert!(client.line("SENTINEL GET-MASTER-ADDR-BY-NAME other").is_null());
        assert!(client.shown("SENTINEL MASTER other").contains("No such master"));
    }

    let mut client = trio.ask(0);
    client.send_raw(
        b"HELLO 3 SETNAME me\r\nCLIENT SETINFO LIB-NAME x\r\nSENTINEL MASTER m\r\nQUIT\r\n",
    );
    let replies = String::from_utf8(client.until_closed()).unwrap();
    assert!(replies.starts_with("%6\r\n") && replies.contains("\r\n+OK\r\n%"), "{replies}");
}

#[test]
fn subscribers_learn_of_the_successor_of_a_killed_leader_and_nobody_is_named_without_one() {
    simulate!();
    let mut trio = Trio::start(&[]);
    let [old, first, second] = trio.roles();
    let [mut by_name, mut by_pattern] = [trio.ask(first), trio.ask(second)];
    by_name.line("SUBSCRIBE +switch-master");
    by_pattern.line("HELLO 3");
    by_pattern.line("PSUBSCRIBE *");

    trio.servers[old].kill();
    let message = strings_of(&by_name.reply());
    let new = trio.named_by(first).expect("the announced leader");
    let switch = trio.switch(old, new);
    assert_eq!(message, ["message", "+switch-master", &switch]);
    assert_eq!(text_of(&by_pattern.reply()), format!("pmessage * +switch-master {switch}"));
    trio.servers[new].client().ok("SET k v");

    let replicas = servers_of(&trio.ask(new).line("SENTINEL REPLICAS m"));
    let dead = replicas.iter().find(|it| it["port"] == trio.ports[old].to_string()).unwrap();
    assert!(dead["flags"].contains("s_down"));

    // A leader without a majority must not name itself.
    trio.servers[first + second - new].kill();
    eventually("it names nobody", || trio.named_by(new).is_none());
    let mut client = trio.ask(new);
    assert!(servers_of(&client.line("SENTINEL MASTERS")).is_empty());
    assert!(client.shown("SENTINEL MASTER m").contains("hears no leader"));
    assert!(client.shown("SENTINEL CKQUORUM m").contains("NOQUORUM"));
    // Only a failed handshake makes Lettuce ask the next node.
    assert!(client.shown("HELLO 3").contains("LOADING"));
}

#[test]
fn a_subscriber_that_comes_before_the_election_learns_of_the_first_leader() {
    simulate!();
    let trio = Trio::launch("--port", &[]);
    trio.servers[0].client().line("PING");
    let mut subscriber = trio.ask(0);
    subscriber.line("SUBSCRIBE +switch-master");
    assert_eq!(trio.named_by(0), None);

    let message = strings_of(&subscriber.reply());
    let [leader, ..] = trio.roles();
    assert_eq!(message[2], trio.switch(leader, leader));
}

/// Sends INCR after INCR, with many on their way, until the connection ends. `event` comes in the middle.
/// Returns the last reply.
fn count_until_closed(mut client: Client, event: impl FnOnce()) -> i64 {
    let pipeline = "INCR count\r\n".repeat(20);
    let mut event = Some(event);
    let mut last = 0;

    client.send_raw(pipeline.as_bytes());
    loop {
        // A client goes on sending until it has read the end, so a careless close would reset it.
        drop(client.try_send_raw(pipeline.as_bytes()));
        event.take_if(|_| last >= 100).into_iter().for_each(|event| event());

        for _ in 0..20 {
            match client.try_reply() {
                Ok(reply) => last = reply.integer().unwrap_or_else(|| panic!("{reply:?}")),
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return last,
                Err(error) => panic!("{error}"),
            }
        }
    }
}

#[test]
fn a_hand_over_closes_the_ordinary_clients_after_their_replies() {
    simulate!();
    for command in ["FAILOVER", "SHUTDOWN"] {
        let trio = Trio::start(&["--io-threads", "2"]);
        let [old, other, _] = trio.roles();
        let [mut idle, mut subscriber, mut blocked, mut admin] =
            [(); 4].map(|()| trio.servers[old].client());
        let mut bystander = trio.servers[other].client();
        idle.line("PING");
        subscriber.line("SUBSCRIBE news");
        blocked.send(&["BLPOP", "list", "0"]);
        await_blocked(&mut admin, 1);

        let last = count_until_closed(trio.servers[old].client(), || admin.send(&[command]));
        assert_eq!([idle.until_closed(), subscriber.until_closed()], [b""; 2]);
        blocked.until_closed();
        assert_eq!(bystander.shown("PING"), "PONG");

        eventually("another leads", || trio.named_by(other).is_some_and(|new| new != old));
        let new = trio.named_by(other).unwrap();
        assert_eq!(trio.servers[new].client().integer("INCR count"), last + 1, "{command}");
    }
}

#[test]
fn a_leader_that_was_replaced_while_it_hung_closes_its_clients() {
    simulate!();
    let trio = Trio::start(&[]);
    let [old, other, _] = trio.roles();
    let mut idle = trio.servers[old].client();
    idle.line("PING");

    trio.servers[old].signal("-STOP");
    eventually("another leads", || trio.named_by(other).is_some_and(|new| new != old));
    trio.servers[old].signal("-CONT");
    assert_ne!(trio.named_by(old), Some(old));
    assert_eq!(idle.until_closed(), b"");
}

#[test]
fn a_deposed_primary_shows_no_write_that_was_never_confirmed() {
    simulate!();
    let mut trio = Trio::start(&[]);
    let [old, others @ ..] = trio.roles();
    let mut writer = trio.servers[old].client();
    writer.ok("SET k confirmed");

    others.iter().for_each(|other| trio.servers[*other].kill());
    writer.send(&["SET", "k", "unconfirmed"]);
    assert_eq!(writer.until_closed(), b"");
    eventually("it steps back", || {
        trio.servers[old].client().info("replication", "role") == "slave"
    });
    assert!(trio.servers[old].client().shown("GET k").contains("MASTERDOWN"));
}

#[test]
fn no_client_can_forge_a_switch_or_reach_the_data() {
    simulate!();
    let trio = Trio::start(&[]);
    let [old, ..] = trio.roles();
    let mut subscriber = trio.ask(old);
    subscriber.line("SUBSCRIBE +switch-master");

    let mut data = trio.servers[old].client();
    data.ok("SET k secret");
    assert_eq!(data.integer("PUBLISH +switch-master forged"), 0);
    let mut stranger = trio.ask(old);
    for command in ["PUBLISH +switch-master forged", "GET k", "SENTINEL FAILOVER m", "SHUTDOWN"] {
        assert!(stranger.shown(command).contains("ERR unknown"), "{command}");
    }

    // The first message is the true one.
    data.ok("FAILOVER");
    let message = strings_of(&subscriber.reply());
    assert_eq!(message[2], trio.switch(old, trio.named_by(old).unwrap()));
}

#[test]
fn only_the_ports_own_password_opens_it() {
    simulate!();
    let (server, port) = lone_node(&["--sentinel-port-password", "own"]);
    let (_, data_password) = ochre_testkit::login(server.port()).unwrap();

    let mut client = Client::connect(port);
    for login in [&format!("AUTH {data_password}"), "AUTH other own", "HELLO 3 AUTH default x"] {
        assert!(client.shown(login).contains("WRONGPASS"), "{login}");
    }
    for command in ["PING", "HELLO 3", "INFO", "SENTINEL MASTERS", "PSUBSCRIBE *"] {
        assert!(client.shown(command).contains("NOAUTH"), "{command}");
    }
    client.ok("AUTH own");
    assert_eq!(client.shown("PING"), "PONG");
    assert!(server.client().shown("AUTH own").contains("WRONGPASS"));

    server.client().ok("CONFIG SET sentinel-port-password new");
    let mut client = Client::connect(port);
    assert!(client.shown("HELLO 3 AUTH default new").contains("hears no leader"));
    assert_eq!(client.shown("PING"), "PONG");
}

#[test]
fn garbage_ends_only_its_own_connection() {
    simulate!();
    let (_server, port) = lone_node(&[]);
    let mut bystander = Client::connect(port);

    let many_arguments = format!("*9999999\r\n{}", "$0\r\n\r\n".repeat(2729));
    let endless_line = "x".repeat(16 << 10);
    for garbage in [
        "*1\r\n$-5\r\n",
        "*1\r\n$99999\r\n",
        "*1\r\n:1\r\n",
        "\"\r\n",
        &many_arguments,
        &endless_line,
    ] {
        let mut client = Client::connect(port);
        client.send_raw(garbage.as_bytes());
        assert!(client.until_closed().starts_with(b"-ERR Protocol error"), "{garbage:.20}");
    }

    // Each command gets every short list of odd arguments.
    let commands =
        "AUTH HELLO PING CLIENT SENTINEL ROLE INFO SUBSCRIBE PSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE";
    let odd: [&[u8]; 7] = [b"", b"3", b"auth", b"setname", b"master", b"mymaster", b"\xff[\r\n"];
    for command in commands.split(' ') {
        let mut client = Client::connect(port);
        for (first, second) in odd.iter().flat_map(|first| odd.map(|second| (first, second))) {
            let words = [command.as_bytes(), first, second];
            (1..=3).for_each(|count| client.send(&words[..count]));
        }
        client.send(&["QUIT"]);
        assert!(client.until_closed().ends_with(b"+OK\r\n"), "{command}");
    }

    let names = Vec::from_iter((0..65).map(|at| at.to_string())).join(" ");
    assert!(bystander.shown(&format!("SUBSCRIBE {names}")).contains("Too many"));
    assert_eq!(bystander.shown("PING"), "PONG");
}

#[test]
fn strangers_cannot_fill_the_port() {
    simulate!();
    let (_server, port) = lone_node(&["--maxclients", "2", "--sentinel-port-password", "own"]);
    let logged_in = || {
        let mut client = Client::connect(port);
        client.ok("AUTH own");
        client
    };

    let mut first = logged_in();
    let mut stranger = Client::connect(port);
    stranger.line("PING");
    let _second = logged_in();
    assert_eq!(stranger.until_closed(), b"");

    assert_eq!(Client::connect(port).until_closed(), b"-ERR max number of clients reached\r\n");
    assert_eq!(first.shown("PING"), "PONG");
}

#[test]
fn the_port_can_move_and_a_wrong_configuration_says_what_to_change() {
    simulate!();
    let (node, port) = lone_node(&[]);
    let plain = Server::ochre(&[]);
    let other = free_port();
    for (server, change, advice) in [
        (&plain, format!("sentinel-port {other}"), "needs group-peers"),
        (&node, format!("sentinel-port {}", node.port()), "same number as port"),
        (&node, format!("sentinel-port {}", plain.port()), "already in use"),
        (&node, "group-peers \"\"".to_owned(), "set sentinel-port to 0"),
        (&node, "group-name \"\"".to_owned(), "cannot be empty"),
    ] {
        let reply = server.client().shown(&format!("CONFIG SET {change}"));
        assert!(reply.contains(advice), "{reply}");
    }
    assert_eq!(Client::connect(port).shown("PING"), "PONG");

    node.client().ok(&format!("CONFIG SET sentinel-port {other}"));
    assert!(Client::try_connect(port).is_err());
    let mut client = Client::connect(other);
    assert_eq!(client.shown("PING"), "PONG");

    node.client().ok("CONFIG SET sentinel-port 0");
    assert_eq!(client.until_closed(), b"");
}

#[test]
fn a_cluster_cannot_have_the_port() {
    let server = Server::ochre(&["--cluster-enabled", "yes"]);
    let reply = server.client().shown(&format!("CONFIG SET sentinel-port {}", free_port()));
    assert!(reply.contains("in a cluster"), "{reply}");
}
