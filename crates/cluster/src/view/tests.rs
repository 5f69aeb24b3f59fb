//! The replies, compared with the bytes of a redis-server 7.0.15 in the same state.

use ochre_resp::{Protocol, Reply};

use super::*;

fn id(text: &str) -> NodeId {
    NodeId::parse(text.as_bytes()).unwrap()
}

/// A node with the usual ports.
fn node(name: &str, port: u16) -> Node {
    Node {
        ip: "127.0.0.1".into(),
        port,
        bus_port: port + 10_000,
        is_connected: true,
        pong_at: UnixTime::from_millis(1_797_794_016_963),
        config_epoch: 2,
        ..Node::new(id(name))
    }
}

/// A three-node view recorded from redis-server 7.0.15. The second node is `myself`, and the third
/// is its replica.
pub(crate) fn sample() -> View {
    let mut owners = [1; SLOTS];
    owners[6] = NO_OWNER;
    let me = Node {
        hostname: "host-1.example".into(),
        pong_at: UnixTime::from_millis(1_797_794_016_000),
        config_epoch: 1,
        ranges: Arc::new([(0, 5), (7, 16_383)]),
        ..node("b47f88489104007273c4910a9e778ebd1b3d9ba6", 22_001)
    };
    let replica = Node {
        is_replica: true,
        primary: Some(me.id),
        pong_at: UnixTime::from_millis(1_797_794_015_954),
        config_epoch: 0,
        ..node("b48564d7fe3a9d85fbade03cdeb077a8ce71ada4", 22_002)
    };
    View {
        is_recovering: false,
        version: 1,
        myself: 1,
        is_ok: false,
        nodes: vec![node("78fa5d0412d8d52c0374d989ad7794e58015eaf1", 22_003), me, replica],
        owners: Arc::new(owners),
        elsewhere: SlotSet::default(),
        cache: ReplyCache::default(),
        migrating: BTreeMap::new(),
        importing: BTreeMap::new(),
        size: 1,
        current_epoch: 2,
        preferred_endpoint: Endpoint::Ip,
        compat: Compat::Redis70,
        links: Vec::new(),
        stats: Stats::default(),
    }
}

fn written(protocol: Protocol, write: impl Fn(&mut Reply<'_>)) -> String {
    let mut out = Vec::new();
    write(&mut Reply::new(&mut out, protocol));
    String::from_utf8(out).unwrap().replace("\r\n", "~")
}

const ME: &str = "$40~b47f88489104007273c4910a9e778ebd1b3d9ba6~";

#[test]
fn cluster_nodes_and_info_reply_as_redis_does() {
    let view = sample();
    let lines = "\
78fa5d0412d8d52c0374d989ad7794e58015eaf1 127.0.0.1:22003@32003 master - 0 1797794016963 2 connected
b47f88489104007273c4910a9e778ebd1b3d9ba6 127.0.0.1:22001@32001,host-1.example myself,master - 0 1797794016000 1 connected 0-5 7-16383
b48564d7fe3a9d85fbade03cdeb077a8ce71ada4 127.0.0.1:22002@32002 slave b47f88489104007273c4910a9e778ebd1b3d9ba6 0 1797794015954 1 connected
";
    assert_eq!(view.nodes_text(Client::default()), lines);
    let mut stats = Stats::default();
    stats.sent[0] = 10;
    stats.sent[2] = 2;
    stats.received[1] = 12;
    let info = "cluster_state:fail\r\ncluster_slots_assigned:16383\r\ncluster_slots_ok:16383\r\n\
        cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:3\r\ncluster_size:1\r\n\
        cluster_current_epoch:2\r\ncluster_my_epoch:1\r\ncluster_stats_messages_ping_sent:10\r\n\
        cluster_stats_messages_meet_sent:2\r\ncluster_stats_messages_sent:12\r\n\
        cluster_stats_messages_pong_received:12\r\ncluster_stats_messages_received:12\r\n\
        total_cluster_links_buffer_limit_exceeded:0\r\n";
    assert_eq!(View { stats, ..view }.info_text(), info);
}

#[test]
fn cluster_slots_lists_the_preferred_endpoint_and_the_other_addresses() {
    let cases = [
        (Endpoint::Ip, "$9~127.0.0.1~", "*2~$8~hostname~$14~host-1.example~"),
        (Endpoint::Hostname, "$14~host-1.example~", "*2~$2~ip~$9~127.0.0.1~"),
        (Endpoint::Unknown, "$-1~", "*4~$2~ip~$9~127.0.0.1~$8~hostname~$14~host-1.example~"),
    ];
    for (preferred_endpoint, host, facts) in cases {
        let view = View { preferred_endpoint, ..sample() };
        let place = format!("*4~{host}:22001~{ME}{facts}");
        let expected = format!("*2~*3~:0~:5~{place}*3~:7~:16383~{place}");
        let reply = |reply: &mut Reply<'_>| view.slots_reply(Client::default(), reply);
        assert_eq!(written(Protocol::Resp2, reply), expected);
    }
}

#[test]
fn cluster_shards_replies_as_redis_does() {
    let view = sample();
    let member = |start: &str, id: &str, port: u16, host: &str, role: &str, health: &str| {
        let ip = "$2~ip~$9~127.0.0.1~$8~endpoint~$9~127.0.0.1~";
        format!(
            "{start}$2~id~$40~{id}~$4~port~:{port}~{ip}{host}$4~role~{role}~$18~replication-offset~:0~$6~health~{health}~"
        )
    };
    let alone = member(
        "%7~",
        "78fa5d0412d8d52c0374d989ad7794e58015eaf1",
        22_003,
        "",
        "$6~master",
        "$6~online",
    );
    let host = "$8~hostname~$14~host-1.example~";
    let me = member(
        "%8~",
        "b47f88489104007273c4910a9e778ebd1b3d9ba6",
        22_001,
        host,
        "$6~master",
        "$6~online",
    );
    let replica = member(
        "%7~",
        "b48564d7fe3a9d85fbade03cdeb077a8ce71ada4",
        22_002,
        "",
        "$7~replica",
        "$7~loading",
    );
    let expected = format!(
        "*2~%2~$5~slots~*0~$5~nodes~*1~{alone}%2~$5~slots~*4~:0~:5~:7~:16383~$5~nodes~*2~{me}{replica}"
    );
    let reply = |reply: &mut Reply<'_>| view.shards_reply(Client::default(), reply);
    assert_eq!(written(Protocol::Resp3, reply), expected);
}

#[test]
fn redirections_name_what_the_client_can_reach() {
    let mut view = sample();
    view.migrating.insert(7, 0);
    let tls = Client { has_tls: true, is_ipv6: false };
    assert_eq!(view.moved(7, Client::default()).unwrap(), "MOVED 7 127.0.0.1:22001");
    assert_eq!(view.moved(6, tls), None);
    assert_eq!(view.ask(7, Client::default()).unwrap(), "ASK 7 127.0.0.1:22003");
    view.nodes[1].tls_port = 7;
    assert_eq!(view.moved(7, tls).unwrap(), "MOVED 7 127.0.0.1:7");
    view.preferred_endpoint = Endpoint::Hostname;
    assert_eq!(view.moved(7, tls).unwrap(), "MOVED 7 host-1.example:7");
    assert_eq!(view.ask(7, tls).unwrap(), "ASK 7 ?:22003");
    view.preferred_endpoint = Endpoint::Unknown;
    assert_eq!(view.moved(7, tls).unwrap(), "MOVED 7 :7");
}

#[test]
fn migrating_and_importing_slots_appear_only_on_the_myself_line() {
    let mut view = sample();
    view.migrating.insert(7, 0);
    view.importing.insert(6, 2);
    let text = view.nodes_text(Client::default());
    let marks = " [6-<-b48564d7fe3a9d85fbade03cdeb077a8ce71ada4] [7->-78fa5d0412d8d52c0374d989ad7794e58015eaf1]\n";
    assert_eq!(text.matches('[').count(), 2);
    assert!(text.contains(&format!("7-16383{marks}")));
}

#[test]
fn replicas_are_listed_or_the_error_says_why_not() {
    let view = sample();
    let reply = |id: &str| {
        let id = id.to_owned();
        written(Protocol::Resp2, |reply| {
            view.replicas_reply(id.as_bytes(), Client::default(), reply);
        })
    };
    assert!(reply("b47f88489104007273c4910a9e778ebd1b3d9ba6").starts_with("*1~$137~b485"));
    assert_eq!(reply("x"), "-ERR Unknown node x~");
    assert_eq!(
        reply("b48564d7fe3a9d85fbade03cdeb077a8ce71ada4"),
        "-ERR The specified node is not a master~"
    );
}

#[test]
fn cluster_links_replies_as_redis_does() {
    let node = id("78fa5d0412d8d52c0374d989ad7794e58015eaf1");
    let link = |is_outbound, queued_bytes| Link {
        node,
        is_outbound,
        created_at: UnixTime::from_millis(7),
        queued_bytes,
    };
    let view = View { links: vec![link(true, 0), link(false, 9)], ..sample() };
    let expected = |direction: &str, events: &str, bytes: u64| {
        format!(
            "%6~$9~direction~{direction}~$4~node~$40~{node}~$11~create-time~:7~$6~events~{events}~\
             $21~send-buffer-allocated~:{bytes}~$16~send-buffer-used~:{bytes}~"
        )
    };
    let first = expected("$2~to", "$1~r", 0);
    let second = expected("$4~from", "$2~rw", 9);
    let reply = |reply: &mut Reply<'_>| view.links_reply(reply);
    assert_eq!(written(Protocol::Resp3, reply), format!("*2~{first}{second}"));
}
