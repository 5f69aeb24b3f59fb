//! Messages from real servers, random messages and invalid bytes.

use proptest::collection::vec;
use proptest::prelude::*;

use ochre_base::cases;

use super::*;
use crate::SLOTS;

/// Messages captured between live nodes, each with its type.
const CAUGHT: &[(u16, &[u8])] = &[
    (0, include_bytes!("golden/redis-7.0.15-ping.bin")),
    (2, include_bytes!("golden/redis-7.0.15-meet.bin")),
    (3, include_bytes!("golden/redis-7.0.15-fail.bin")),
    (4, include_bytes!("golden/redis-7.0.15-publish.bin")),
    (5, include_bytes!("golden/redis-7.0.15-auth-req.bin")),
    (7, include_bytes!("golden/redis-7.0.15-update.bin")),
    (0, include_bytes!("golden/valkey-9.1.2-ping.bin")),
    (1, include_bytes!("golden/valkey-9.1.2-pong.bin")),
    (4, include_bytes!("golden/valkey-9.1.2-publish.bin")),
    (10, include_bytes!("golden/valkey-9.1.2-publishshard.bin")),
    (6, include_bytes!("golden/valkey-9.1.2-auth-ack.bin")),
    (8, include_bytes!("golden/valkey-9.1.2-mfstart.bin")),
];

const NO_LIMIT: usize = usize::MAX;

#[test]
fn messages_of_real_servers_are_read_and_written_alike() {
    for (type_code, bytes) in CAUGHT {
        assert_eq!(frame(bytes, NO_LIMIT), Ok(Some(bytes.len())));
        let message = Message::parse(bytes).unwrap();
        assert_eq!(message.body.type_code(), *type_code);
        assert!(message.encode() == *bytes, "type {type_code} is written otherwise: {message:?}");
    }
}

#[test]
fn a_valkey_ping_carries_the_announce_settings_of_its_node() {
    let message = Message::parse(CAUGHT[6].1).unwrap();
    let header = message.header.unwrap();
    assert_eq!((header.port, header.bus_port, header.flags), (22_021, 31_021, 7185));
    assert_eq!(header.slots.ranges(), [(5001, 10_000)]);
    let Body::Heartbeat { gossip, extensions, .. } = message.body else { panic!() };
    assert_eq!(gossip.iter().map(|entry| entry.port).collect::<Vec<_>>(), [22_020, 22_022, 22_023]);
    assert_eq!(gossip[0].ip, "127.0.0.1");
    let texts =
        [&extensions.hostname, &extensions.nodename, &extensions.client_ipv4, &extensions.zone];
    assert_eq!(texts, ["node-22021.example", "nn22021", "10.0.0.7", "az-1"]);
    assert!(extensions.shard.is_some());
}

#[test]
fn truncated_and_damaged_messages_are_refused_without_harm() {
    for (_, bytes) in CAUGHT {
        for end in 0..bytes.len() {
            assert!(Message::parse(&bytes[..end]).is_err());
            match frame(&bytes[..end], NO_LIMIT) {
                Ok(length) => assert!(length.is_none_or(|length| length == bytes.len())),
                Err(error) => panic!("{error} at {end}"),
            }
        }
        for at in (0..bytes.len() * 8).step_by(cases::stride()) {
            let mut damaged = bytes.to_vec();
            damaged[at / 8] ^= 1 << (at % 8);
            if let Ok(message) = Message::parse(&damaged) {
                assert_eq!(Message::parse(&message.encode()).as_ref(), Ok(&message));
            }
        }
    }
}

#[test]
fn an_invalid_frame_is_refused_by_its_first_bytes() {
    let mut bytes = CAUGHT[0].1[..14].to_vec();
    assert_eq!(frame(b"RCmb", NO_LIMIT), Ok(None));
    assert_eq!(frame(b"RCx", NO_LIMIT), Err(FrameError::Signature));
    assert_eq!(frame(&bytes, 100), Err(FrameError::Long(2600)));
    bytes[4..8].copy_from_slice(&2255u32.to_be_bytes());
    assert_eq!(frame(&bytes, NO_LIMIT), Err(FrameError::Short(2255)));
    bytes[12] = 0x80;
    assert_eq!(frame(&bytes, NO_LIMIT), Ok(Some(2255)));
    bytes[4..8].copy_from_slice(&15u32.to_be_bytes());
    assert_eq!(frame(&bytes, NO_LIMIT), Err(FrameError::Short(15)));
}

fn id() -> impl Strategy<Value = NodeId> {
    "[0-9a-f]{40}".prop_map(|text| NodeId::parse(text.as_bytes()).unwrap())
}

fn slots() -> impl Strategy<Value = SlotSet> {
    vec(0..SLOTS as u16, 0..50).prop_map(|slots| slots.into_iter().collect())
}

fn gossip() -> impl Strategy<Value = Gossip> {
    let numbers = any::<(u32, u32, u16, u16, u16, u16)>();
    (id(), "[0-9.:]{0,45}", numbers).prop_map(|(id, ip, numbers)| {
        let (ping_sent_s, pong_s, port, other_port, bus_port, flags) = numbers;
        Gossip { id, ping_sent_s, pong_s, ip, port, other_port, bus_port, flags }
    })
}

fn extensions() -> impl Strategy<Value = Extensions> {
    let forgotten = (id(), any::<u64>()).prop_map(|(id, ttl_s)| Forgotten { id, ttl_s });
    let names = proptest::array::uniform5("[a-z0-9.:-]{0,255}");
    let shard = proptest::option::of(id());
    (names, any::<(u16, u16)>(), vec(forgotten, 0..3), shard).prop_map(
        |(names, (client_port, client_tls_port), forgotten, shard)| {
            let [hostname, nodename, client_ipv4, client_ipv6, zone] = names;
            Extensions {
                hostname,
                nodename,
                client_ipv4,
                client_ipv6,
                client_port,
                client_tls_port,
                zone,
                forgotten,
                shard,
            }
        },
    )
}

fn header() -> impl Strategy<Value = Header> {
    let ids = (id(), proptest::option::of(id()));
    let numbers = any::<(u16, u16, u16, u64, u64, u64, u16, bool, u8)>();
    (ids, slots(), "[0-9.:]{0,45}", numbers).prop_map(|((sender, primary), slots, ip, numbers)| {
        let (port, other_port, bus_port, current_epoch, config_epoch, offset, flags, is_down, more) =
            numbers;
        Header {
            port,
            other_port,
            bus_port,
            current_epoch,
            config_epoch,
            offset,
            sender,
            slots,
            primary,
            ip,
            flags,
            is_down,
            message_flags: more,
        }
    })
}

fn body() -> impl Strategy<Value = Body> {
    let kind = prop_oneof![Just(Heartbeat::Ping), Just(Heartbeat::Pong), Just(Heartbeat::Meet)];
    let heartbeat = (kind, vec(gossip(), 0..4), extensions())
        .prop_map(|(kind, gossip, extensions)| Body::Heartbeat { kind, gossip, extensions });
    let kind = prop_oneof![Just(PubSub::Everywhere), Just(PubSub::Shard)];
    let publish = (kind, vec(any::<u8>(), 0..99), vec(any::<u8>(), 0..99))
        .prop_map(|(kind, channel, message)| Body::Publish { kind, channel, message });
    let update = (any::<u64>(), id(), slots()).prop_map(|(config_epoch, id, slots)| Body::Update {
        config_epoch,
        id,
        slots,
    });
    let plain =
        prop_oneof![Just(Body::AuthRequest), Just(Body::AuthAck), Just(Body::ManualFailover)];
    prop_oneof![heartbeat, publish, update, plain, id().prop_map(Body::Fail)]
}

proptest! {
    #[test]
    fn messages_survive_a_round_trip(header in header(), body in body()) {
        let message = Message { header: Some(header), body };
        let bytes = message.encode();
        prop_assert_eq!(frame(&bytes, NO_LIMIT), Ok(Some(bytes.len())));
        prop_assert_eq!(Message::parse(&bytes), Ok(message));
    }
}
