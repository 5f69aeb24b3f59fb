//! DUMP and RESTORE between Ochre, Redis and Valkey, checked by digests and reads: R4.1.

use ochre_testkit::oracle::{Norm, Resp};
use ochre_testkit::{Client, Program, Server, Value};

use crate::support::{debug_server, reply_text, text_of};
use crate::{redis_pair, redis7_pair};

const DEBUG: [&str; 2] = ["--enable-debug-command", "yes"];

/// `hello`, as redis-server 7.0.15 dumps it.
const HELLO: &[u8] = b"\x00\x05hello\x0A\x00\x63\x72\xDF\x76\x65\x34\x20\x0A";

/// DUMP honors `rdbcompression` on both servers, and both kinds of payload can be restored.
#[test]
fn payloads_are_compressed_when_snapshots_are() {
    let text = "a".repeat(200);
    for program in Program::ochre_and(&[Program::Redis7]) {
        let server = Server::start(&program, &DEBUG);
        let mut client = server.client();
        let mut dumped = |compress: &str| {
            client.cmd(&["CONFIG", "SET", "rdbcompression", compress]);
            client.cmd(&["SET", "text", &text]);
            let Value::Bulk(payload) = client.cmd(&["DUMP", "text"]) else { panic!("a payload") };
            let restored = [&b"RESTORE"[..], b"copy", b"0", &payload, b"REPLACE"];
            assert_eq!(client.cmd(&restored), Value::Status(b"OK".to_vec()));
            assert_eq!(client.cmd(&["GET", "copy"]), Value::Bulk(text.clone().into_bytes()));
            payload.len()
        };
        let sizes = ["yes", "no", "yes"].map(&mut dumped);
        assert!(sizes[0] < 50 && sizes[1] > 200 && sizes[2] == sizes[0], "{sizes:?}");
    }
}

#[test]
fn restore_options_and_errors_match_redis() {
    let mut pair = redis7_pair(&DEBUG);
    for resp in [Resp::Two, Resp::Three] {
        pair.restart(resp, "");
        let mut broken = HELLO.to_vec();
        broken[3] ^= 1;
        let hello = HELLO;
        let broken = &broken[..];
        let unsummed = [&hello[..9], &[0; 8]].concat();
        let steps: &[&[&[u8]]] = &[
            &[b"RESTORE", b"a", b"0", hello],
            &[b"GET", b"a"],
            &[b"RESTORE", b"a", b"0", hello],
            &[b"RESTORE", b"a", b"-1", hello],
            &[b"RESTORE", b"a", b"-1", hello, b"REPLACE"],
            &[b"RESTORE", b"b", b"-1", hello],
            &[b"RESTORE", b"b", b"x", hello],
            &[b"RESTORE", b"b", b"x", broken],
            &[b"RESTORE", b"b", b"0", hello, b"IDLETIME", b"-1"],
            &[b"RESTORE", b"b", b"0", hello, b"IDLETIME", b"x"],
            &[b"RESTORE", b"b", b"0", hello, b"FREQ", b"256"],
            &[b"RESTORE", b"b", b"0", hello, b"FREQ", b"-1"],
            &[b"RESTORE", b"b", b"0", hello, b"FREQ", b"1", b"IDLETIME", b"1"],
            &[b"RESTORE", b"b", b"0", hello, b"IDLETIME", b"1", b"FREQ", b"1"],
            &[b"RESTORE", b"b", b"0", hello, b"FREQ"],
            &[b"RESTORE", b"b", b"0", hello, b"FOO"],
            &[b"RESTORE", b"a", b"x", hello, b"FOO"],
            &[b"RESTORE", b"b", b"0", broken],
            &[b"RESTORE", b"b", b"0", &unsummed],
            &[b"RESTORE", b"b", b"0", b""],
            &[b"RESTORE", b"b", b"0", &hello[..10]],
            &[b"RESTORE", b"b", b"0"],
            &[b"EXISTS", b"b"],
            &[b"RESTORE", b"b", b"0", hello, b"ABSTTL"],
            &[b"RESTORE", b"c", b"1", hello, b"ABSTTL"],
            &[b"EXISTS", b"b", b"c"],
            &[b"RESTORE", b"a", b"1", hello, b"ABSTTL"],
            &[b"RESTORE", b"a", b"1", hello, b"ABSTTL", b"REPLACE"],
            &[b"EXISTS", b"a"],
            &[b"RESTORE", b"d", b"4102444800000", hello, b"ABSTTL", b"IDLETIME", b"1000"],
            &[b"PEXPIRETIME", b"d"],
            &[b"OBJECT", b"IDLETIME", b"d"],
            &[b"RPUSH", b"l", b"1"],
            &[b"RESTORE", b"l", b"0", hello, b"rePLACE", b"idletime", b"5"],
            &[b"TYPE", b"l"],
            &[b"DUMP", b"none"],
            &[b"DUMP"],
            &[b"DUMP", b"a", b"b"],
            &[b"CONFIG", b"SET", b"maxmemory-policy", b"allkeys-lfu"],
            &[b"RESTORE", b"f", b"0", hello, b"FREQ", b"77"],
            &[b"OBJECT", b"FREQ", b"f"],
            &[b"CONFIG", b"SET", b"maxmemory-policy", b"noeviction"],
        ];
        for step in steps {
            // A second may end between a RESTORE and the question.
            let is_idle_time = step.get(1) == Some(&&b"IDLETIME"[..]);
            pair.run(step, if is_idle_time { &[Norm::Near(5)] } else { &[] });
        }
        pair.run(&[&b"RESTORE"[..], b"e", b"50000", hello], &[]);
        pair.run(&["PTTL", "e"], &[Norm::Near(2000)]);
    }
    pair.finish();
}

/// Both servers refuse payloads with a valid checksum but an invalid value.
#[test]
fn broken_values_are_refused() {
    let mut pair = redis7_pair(&[]);
    for body in [
        &b"\x02\x00"[..],
        b"\x0B\x0C\x02\0\0\0\x02\0\0\0\x02\0\x01\0",
        b"\x10\x0C\x0C\0\0\0\x02\0\x81a\x02\x81b\x01\xFF",
        b"\x05\x01\x01a\0\0\0\0\0\0\xF8\x7F",
        b"\x12\x01\x03\x01a",
        b"\xC8\x01a",
        b"\x00\xC3\x02\x05\x20\x00",
    ] {
        let mut payload = body.to_vec();
        payload.extend_from_slice(&10_u16.to_le_bytes());
        let sum = crc64(&payload);
        payload.extend_from_slice(&sum.to_le_bytes());
        // Redis validates payload contents only with this setting.
        pair.run(&["CONFIG", "SET", "sanitize-dump-payload", "yes"], &[Norm::Any]);
        pair.run(&[&b"RESTORE"[..], b"k", b"0", &payload[..]], &[]);
    }
    pair.finish();
}

/// CRC-64/REDIS, bit by bit.
fn crc64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, byte| {
        (0..8).fold(sum ^ u64::from(*byte), |sum, _| {
            let low = sum & 1;
            (sum >> 1) ^ (low * 0x95AC_9329_AC4B_C9B5)
        })
    })
}

/// Values of every type and encoding, in three sizes.
fn fill(client: &mut Client, has_field_expiry: bool) {
    let mut run = |args: &[Vec<u8>]| {
        let reply = client.cmd(args);
        assert!(reply.error().is_none(), "{:?}: {reply:?}", String::from_utf8_lossy(&args[0]));
    };
    let word = |text: &str| text.as_bytes().to_vec();
    let mixed = |at: usize| match at % 6 {
        0 => at.to_string().into_bytes(),
        1 => format!("-{at}0000{at}").into_bytes(),
        2 => format!("element number {at}").into_bytes(),
        3 => vec![0xFF, 0, b'\r', at as u8, (at >> 8) as u8],
        4 => format!("{}{at}", "repeat ".repeat(at % 9)).into_bytes(),
        _ => format!("0{at}").into_bytes(),
    };
    let strings = [
        "",
        "0",
        "-1",
        "127",
        "128",
        "-129",
        "32768",
        "2147483647",
        "-2147483648",
        "2147483648",
        "9223372036854775807",
        "-9223372036854775808",
        "007",
        "3.5",
        "hello",
    ];
    for (at, text) in strings.iter().enumerate() {
        run(&[word("SET"), format!("s:{at}").into_bytes(), word(text)]);
    }
    run(&[word("SET"), word("s:same"), vec![b'a'; 70_000]]);
    run(&[
        word("SET"),
        word("s:noise"),
        (0..90_000_u32).map(|n| (n.wrapping_mul(0x9E37_79B1) >> 24) as u8).collect(),
    ]);
    run(&[word("SET"), word("s:text"), "the quick brown fox. ".repeat(900).into_bytes()]);
    for (size, count) in [("one", 1), ("few", 30), ("many", 4000)] {
        let mut lists = vec![vec![word("RPUSH"), format!("list:{size}").into_bytes()]];
        lists.push(vec![word("SADD"), format!("set:{size}").into_bytes(), word("no integer")]);
        lists.push(vec![word("SADD"), format!("ints:{size}").into_bytes()]);
        lists.push(vec![word("SADD"), format!("wide:{size}").into_bytes()]);
        lists.push(vec![word("ZADD"), format!("zset:{size}").into_bytes()]);
        lists.push(vec![word("HSET"), format!("hash:{size}").into_bytes()]);
        for at in 0..count {
            lists[0].push(mixed(at));
            lists[1].push(mixed(at));
            lists[2].push((at as i64 * 3 - 20).to_string().into_bytes());
            lists[3].push((at as i64 * 77_777_777_777 - 20).to_string().into_bytes());
            let score = match at % 5 {
                0 => at.to_string(),
                1 => format!("-{at}.25"),
                2 => format!("{at}e20"),
                3 => "inf".to_owned(),
                _ => format!("0.{at}1"),
            };
            lists[4].extend([score.into_bytes(), mixed(at)]);
            lists[5].extend([mixed(at), mixed(at + 1)]);
        }
        for args in &lists {
            run(args);
        }
        let key = format!("stream:{size}").into_bytes();
        for at in 1..=count.min(500) {
            let id = format!("17000000{at:05}-{}", at % 3);
            let field = if at % 7 == 0 { "other" } else { "field" };
            run(&[
                word("XADD"),
                key.clone(),
                word(&id),
                word(field),
                mixed(at),
                word("n"),
                mixed(at + 2),
            ]);
            if at % 5 == 4 {
                run(&[word("XDEL"), key.clone(), word(&id)]);
            }
        }
        run(&[word("XGROUP"), word("CREATE"), key.clone(), word("g1"), word("0")]);
        run(&[word("XGROUP"), word("CREATE"), key.clone(), word("g2"), word("$")]);
        run(&[word("XGROUP"), word("CREATECONSUMER"), key.clone(), word("g1"), word("idle")]);
        for consumer in ["c1", "c2"] {
            let args =
                "XREADGROUP GROUP g1 C COUNT 9 STREAMS K >".split(' ').map(|text| match text {
                    "C" => word(consumer),
                    "K" => key.clone(),
                    _ => word(text),
                });
            run(&args.collect::<Vec<_>>());
        }
        if has_field_expiry {
            let key = format!("soon:{size}").into_bytes();
            let mut args = vec![word("HSET"), key.clone()];
            for at in 0..count {
                args.extend([mixed(at), mixed(at + 1)]);
            }
            run(&args);
            for at in (0..count).step_by(7) {
                let when = 4_102_444_800_000 + at as u64 * 1000;
                run(&[
                    word("HPEXPIREAT"),
                    key.clone(),
                    when.to_string().into_bytes(),
                    word("FIELDS"),
                    word("1"),
                    mixed(at),
                ]);
            }
        }
    }
    run(&[word("RPUSH"), word("list:long"), vec![b'x'; 20_000], word("y"), vec![b'5'; 9000]]);
    run(&[word("ZADD"), word("zset:long"), word("1"), vec![b'm'; 100], word("-0"), word("z")]);
    run(&[word("HSET"), word("hash:long"), vec![b'f'; 100], vec![b'v'; 66_000]]);
    run(&[word("SADD"), word("set:long"), vec![b'f'; 100], word("5")]);
    run(&[word("XADD"), word("stream:empty"), word("5-5"), word("a"), word("b")]);
    run(&[word("XTRIM"), word("stream:empty"), word("MAXLEN"), word("0")]);
}

/// A key's visible state. Digests of scores and of hashes whose fields expire are not the same in
/// all releases; `digest` says whether to include those.
fn seen(client: &mut Client, key: &[u8], digest: bool) -> Vec<Value> {
    let kind = match client.cmd(&[b"TYPE", key]) {
        Value::Status(text) => String::from_utf8_lossy(&text).into_owned(),
        other => panic!("{other:?}"),
    };
    let mut reads: Vec<Vec<&[u8]>> = Vec::new();
    if digest || !(kind == "zset" || key.starts_with(b"soon")) {
        reads.push(vec![b"DEBUG", b"DIGEST-VALUE", key]);
    }
    match kind.as_str() {
        "string" => reads.push(vec![b"GET", key]),
        "list" => reads.push(vec![b"LRANGE", key, b"0", b"-1"]),
        "set" => reads.push(vec![b"SCARD", key]),
        "zset" | "hash" => {}
        "stream" => {
            reads.push(vec![b"XRANGE", key, b"-", b"+"]);
            reads.push(vec![b"XINFO", b"GROUPS", key]);
            reads.push(vec![b"XPENDING", key, b"g1"]);
        }
        other => panic!("{key:?} is {other}"),
    }
    let mut all: Vec<Value> = reads.iter().map(|args| client.cmd(args)).collect();
    match kind.as_str() {
        "zset" => {
            let pairs = client.cmd(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]);
            all.extend(pairs.items().unwrap_or_default().iter().enumerate().map(|(at, item)| {
                let text = String::from_utf8_lossy(item.bytes().unwrap_or_default()).into_owned();
                // 7.0 shows more digits than later releases.
                if at % 2 == 0 { item.clone() } else { Value::Double(text.parse().unwrap()) }
            }));
        }
        "hash" => {
            let fields = client.cmd(&[b"HGETALL", key]);
            let mut pairs: Vec<&[Value]> = fields.items().unwrap_or_default().chunks(2).collect();
            pairs.sort_by_key(|pair| pair[0].bytes());
            for pair in pairs {
                all.extend_from_slice(pair);
                if let (true, Some(field)) = (key.starts_with(b"soon"), pair[0].bytes()) {
                    all.push(client.cmd(&[b"HPEXPIRETIME", key, b"FIELDS", b"1", field]));
                }
            }
        }
        "stream" => {
            let info = client.cmd(&[&b"XINFO"[..], b"STREAM", key]);
            // The number of index nodes is implementation-specific, and only Redis 8.6 has producers.
            let is_own = |name: &[u8]| {
                ["radix", "idmp-", "pids-", "iids-"]
                    .iter()
                    .any(|it| name.starts_with(it.as_bytes()))
            };
            let items = info.items().unwrap_or_default();
            let pairs = items.chunks(2).filter(|pair| !pair[0].bytes().is_some_and(is_own));
            all.extend(pairs.flatten().cloned());
        }
        _ => {}
    }
    all
}

fn keys(client: &mut Client) -> Vec<Vec<u8>> {
    let all = client.cmd(&["KEYS", "*"]);
    let mut all: Vec<Vec<u8>> =
        all.items().unwrap().iter().map(|key| key.bytes().unwrap().to_vec()).collect();
    all.sort();
    all
}

/// Moves every key of `from` to `to` by DUMP and RESTORE, and compares what both show.
fn carry(from: &mut Client, to: &mut Client, what: &str) {
    let digest = what.contains("redis7");
    for key in keys(from) {
        let name = String::from_utf8_lossy(&key).into_owned();
        let payload = from.cmd(&[b"DUMP", &key[..]]);
        let payload = payload.bytes().unwrap();
        let reply = to.cmd(&[b"RESTORE", &key[..], b"0", payload]);
        assert!(reply.error().is_none(), "{what}: {name}: {reply:?}");
        let theirs = seen(from, &key, digest);
        let ours = seen(to, &key, digest);
        let differ = theirs.iter().zip(&ours).find(|(a, b)| a != b);
        assert!(theirs == ours, "{what}: {name}: {differ:?}");
    }
}

/// Moves keys from a peer to Ochre and back, with large and small encoding thresholds.
fn both_ways(peer: &Program, compat: &str) {
    let theirs = Server::start(peer, &DEBUG);
    let ours = Server::ochre(&[DEBUG[0], DEBUG[1], "--compat", compat]);
    let mut theirs = theirs.client();
    let mut ours = ours.client();
    let newer = !matches!(peer, Program::Redis7);
    for tiny in [false, true] {
        if tiny {
            for (name, value) in crate::TINY {
                theirs.cmd(&["CONFIG", "SET", name, value]);
                ours.cmd(&["CONFIG", "SET", name, value]);
            }
        }
        theirs.cmd(&["FLUSHALL"]);
        ours.cmd(&["FLUSHALL"]);
        fill(&mut theirs, newer);
        carry(&mut theirs, &mut ours, &format!("{} to ochre", peer.name()));
        theirs.cmd(&["FLUSHALL"]);
        carry(&mut ours, &mut theirs, &format!("ochre to {}", peer.name()));
        // Also test values that Ochre created itself.
        ours.cmd(&["FLUSHALL"]);
        theirs.cmd(&["FLUSHALL"]);
        fill(&mut ours, newer);
        carry(&mut ours, &mut theirs, &format!("ochre's own to {}", peer.name()));
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn payloads_are_exchanged_with_redis_7() {
    both_ways(&Program::Redis7, "redis-7.0");
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn payloads_are_exchanged_with_redis_8() {
    both_ways(&Program::Redis8, "redis-8");
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn payloads_are_exchanged_with_valkey_9() {
    both_ways(&Program::Valkey9, "valkey-9");
}

/// Both Redis and Valkey can restore payloads in the default format.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn redis_and_valkey_read_the_default_payload() {
    for peer in [Program::Redis8, Program::Valkey9] {
        let theirs = Server::start(&peer, &DEBUG);
        let ours = Server::ochre(&DEBUG);
        let mut theirs = theirs.client();
        let mut ours = ours.client();
        fill(&mut ours, false);
        carry(&mut ours, &mut theirs, "default");
    }
}

/// Ochre translates payloads between Redis 8 and Valkey, including their incompatible hash field
/// TTLs.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn payloads_are_translated_between_redis_and_valkey() {
    let redis = Server::start(&Program::Redis8, &DEBUG);
    let valkey = Server::start(&Program::Valkey9, &DEBUG);
    let mut redis = redis.client();
    let mut valkey = valkey.client();
    fill(&mut redis, true);
    let as_valkey = Server::ochre(&[DEBUG[0], DEBUG[1], "--compat", "valkey-9"]);
    carry(&mut redis, &mut as_valkey.client(), "redis to ochre");
    carry(&mut as_valkey.client(), &mut valkey, "ochre to valkey");
    let as_redis = Server::ochre(&[DEBUG[0], DEBUG[1], "--compat", "redis-8"]);
    carry(&mut valkey, &mut as_redis.client(), "valkey to ochre");
    redis.cmd(&["FLUSHALL"]);
    carry(&mut as_redis.client(), &mut redis, "ochre to redis");
}

#[test]
fn restore_fires_the_events_of_redis() {
    let mut pair = redis7_pair(&[]);
    pair.run(&["CONFIG", "SET", "notify-keyspace-events", "KEAn"], &[]);
    pair.run_as("b", &["PSUBSCRIBE", "__key*__:*"], &[]);
    pair.run(&[&b"RESTORE"[..], b"k", b"0", HELLO], &[]);
    pair.run(&[&b"RESTORE"[..], b"k", b"0", HELLO, b"REPLACE"], &[]);
    pair.run(&[&b"RESTORE"[..], b"k", b"1", HELLO, b"REPLACE", b"ABSTTL"], &[]);
    pair.run(&["SET", "last", "1"], &[]);
    pair.script(&"b<\n".repeat(12));
    pair.finish();
}

/// Entries released by XNACK have no consumer, which other servers cannot represent. They
/// round-trip under a consumer with an empty name.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn entries_released_by_xnack_survive_dump_and_restore() {
    let server = Server::ochre(&[]);
    let mut ours = server.client();
    for n in 1..=5 {
        ours.line(&format!("XADD x {n}-1 f v"));
    }
    ours.line("XGROUP CREATE x g 0");
    ours.line("XREADGROUP GROUP g c STREAMS x >");
    assert_eq!(ours.shown("XNACK x g FAIL IDS 2 2-1 4-1"), "(int) 2");
    let pending = ours.shown("XPENDING x g - + 10");
    for peer in [Program::Redis7, Program::Redis8, Program::Valkey9] {
        let compat = if matches!(peer, Program::Redis7) { "redis-7.0" } else { "redis-7.2" };
        let as_peer = Server::ochre(&["--compat", compat]);
        let theirs = Server::start(&peer, &[]);
        let mut as_peer = as_peer.client();
        let mut theirs = theirs.client();
        for (from, to) in [(0, 1), (1, 2), (2, 1)] {
            let clients = [&mut ours, &mut as_peer, &mut theirs];
            let payload = clients[from].cmd(&["DUMP", "x"]);
            let payload = payload.bytes().unwrap();
            let reply = clients[to].cmd(&[&b"RESTORE"[..], b"x", b"0", payload, b"REPLACE"]);
            assert!(reply.error().is_none(), "{}: {reply:?}", peer.name());
        }
        // Idle times keep advancing, so ignore the digits.
        let shown = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        assert_eq!(shown(&as_peer.shown("XPENDING x g - + 10")), shown(&pending));
        assert_eq!(theirs.integer("XLEN x"), 5);
    }
}

/// Ochre packs small collections even if elements are long. OBJECT ENCODING and the saved type
/// still follow the thresholds, and do not revert when the long element is removed.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn small_values_with_long_elements_are_encoded_as_in_redis_and_valkey() {
    let long = "x".repeat(100);
    let makers: [&[&[&str]]; 7] = [
        &[&["HSET", "k", "f", &long, "g", "short"]],
        &[&["HSET", "k", "f", &long, "g", "short"], &["HDEL", "k", "f"]],
        &[&["HSET", "k", "f", "short"], &["HSET", "k", &long, "v"], &["HSET", "k", "f", "1"]],
        &[&["SADD", "k", "1", "2", &long], &["SREM", "k", &long]],
        &[&["SADD", "k", "a"], &["SADD", "k", &long]],
        &[&["ZADD", "k", "-0", &long, "1", "a"], &["ZREM", "k", "a"]],
        &[&["ZADD", "k", "1", "a"], &["ZADD", "k", "2", &long], &["ZREM", "k", &long]],
    ];
    for (peer, compat) in [(Program::Redis8, "redis-8"), (Program::Valkey9, "valkey-9")] {
        let theirs = Server::start(&peer, &DEBUG);
        let ours = Server::ochre(&[DEBUG[0], DEBUG[1], "--compat", compat]);
        let look = |client: &mut Client, maker: &[&[&str]]| {
            client.cmd(&["FLUSHALL"]);
            for command in maker {
                client.cmd(command);
            }
            let mut seen = Vec::new();
            for key in ["k", "copy", "renamed", "k"] {
                seen.push(client.cmd(&["OBJECT", "ENCODING", key]));
                let Value::Bulk(payload) = client.cmd(&["DUMP", key]) else { panic!("a payload") };
                seen.push(Value::Integer(i64::from(payload[0])));
                match key {
                    "k" => client.cmd(&["COPY", "k", "copy", "REPLACE"]),
                    "copy" => client.cmd(&["RENAME", "copy", "renamed"]),
                    _ => client.cmd(&["DEBUG", "RELOAD"]),
                };
            }
            seen.push(client.cmd(&["ZSCORE", "k", &long]));
            seen
        };
        let mut theirs = theirs.client();
        let mut ours = ours.client();
        for maker in makers {
            assert_eq!(
                look(&mut ours, maker),
                look(&mut theirs, maker),
                "{}: {maker:?}",
                peer.name()
            );
        }
    }
}

/// A refused payload is logged. Checksum validation can be skipped on request.
#[test]
fn a_refused_payload_is_logged() {
    let server = debug_server(&["--compat", "redis-7.2"]);
    let mut client = server.client();
    // A quicklist of one node, which is a ziplist of garbage; version 9, no checksum.
    let payload: &[u8] = b"\x0E\x01\x04AAAA\x09\x00\0\0\0\0\0\0\0\0";
    let restore: [&[u8]; 4] = [b"RESTORE", b"k", b"0", payload];
    assert!(text_of(&client.cmd(&restore)).contains("version or checksum"));
    assert_eq!(reply_text(&mut client, &["DEBUG", "SET-SKIP-CHECKSUM-VALIDATION", "1"]), "OK");
    assert_eq!(text_of(&client.cmd(&restore)), "ERR Bad data format");
    assert!(server.log().contains("Quicklist ziplist integrity check failed"), "{}", server.log());
    // Too short, or of version 0.
    for broken in [&b"\x00\x01"[..], b"\x00\x01a\0\0\0\0\0\0\0\0\0\0"] {
        let reply = text_of(&client.cmd(&[&b"RESTORE"[..], b"k", b"0", broken]));
        assert!(reply.contains("version or checksum"), "{reply}");
    }
    assert_eq!(reply_text(&mut client, &["DEBUG", "SET-SKIP-CHECKSUM-VALIDATION", "0"]), "OK");
    assert!(text_of(&client.cmd(&restore)).contains("version or checksum"));
}

/// Appends a version and the checksum to a value.
fn with_footer(body: &[u8], version: u16) -> Vec<u8> {
    let summed = [body, &version.to_le_bytes()].concat();
    [&summed[..], &crc64(&summed).to_le_bytes()].concat()
}

#[test]
fn a_payload_of_a_newer_version_loads_unless_the_check_is_strict() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let code = b"#!lua name=l\nredis.register_function('f', function() end)";
    let library = [&[245, code.len() as u8][..], code].concat();

    for (check, reply) in
        [("relaxed", "OK"), ("strict", "ERR DUMP payload version or checksum are wrong")]
    {
        client.cmd(&["CONFIG", "SET", "rdb-version-check", check]);
        for version in [18, 82] {
            let value = with_footer(b"\0\x01v", version);
            let restored = client.cmd(&[&b"RESTORE"[..], b"k", b"0", &value, b"REPLACE"]);
            assert_eq!(text_of(&restored), reply);

            let library = with_footer(&library, version);
            let restored = client.cmd(&[&b"FUNCTION"[..], b"RESTORE", &library, b"FLUSH"]);
            assert_eq!(text_of(&restored), reply);
        }
    }
    assert_eq!(client.shown("GET k"), r#""v""#);
}

#[test]
fn a_type_of_valkey_is_not_decoded_as_a_type_of_redis() {
    let server = Server::ochre(&[]);
    let mut client = server.client();

    for kind in 23..=29 {
        // With Redis' type 24, this is a valid hash.
        let body = [&[kind][..], &[0; 8], b"\x01\0\x01f\x01v"].concat();
        let reply = text_of(&client.cmd(&[&b"RESTORE"[..], b"k", b"0", &with_footer(&body, 81)]));
        assert!(
            reply.starts_with(&format!("ERR Bad data format: type {kind} of Valkey")),
            "{reply}"
        );
    }
}

/// A stream is more than its entries. Without its last ID, it would accept old IDs again.
#[test]
fn a_stream_keeps_its_ids_and_groups_however_few_entries_are_left() {
    let mut pair = redis_pair(&[]);
    for change in
        ["XDEL s 1-1", "XDEL s 3-1", "XDEL s 1-1 2-1 3-1", "XTRIM s MAXLEN 0", "XSETID s 9-9"]
    {
        pair.script(&format!(
            r#"
            DEL s copy
            XADD s 1-1 f v
            XADD s 2-1 f v
            XADD s 3-1 f v
            XGROUP CREATE s group 0
            XREADGROUP GROUP group reader COUNT 2 STREAMS s >
            {change}
            EVAL "return redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]))" 2 s copy
            XLEN copy
            XPENDING copy group
            XINFO GROUPS copy
            XADD copy 3-1 f v
            XADD copy 9-1 f v
            XREADGROUP GROUP group reader STREAMS copy >
            "#
        ));
    }
    pair.finish();
}

/// Redis 8.10 logs HIMPORT with such a payload.
#[test]
fn a_payload_without_a_checksum_is_restored_and_logged_with_one() {
    let unsummed = [&HELLO[..HELLO.len() - 8], &[0; 8]].concat();
    let mut pair = redis_pair(&["--appendonly", "yes", "--appendfsync", "always"]);
    pair.run(&[&b"RESTORE"[..], b"k", b"0", &unsummed], &[]);
    pair.script("GET k");

    let log = std::fs::read(pair.ours().dir().join("appendonlydir/appendonly.aof.1.incr.aof"));
    assert!(log.unwrap().windows(HELLO.len()).any(|bytes| bytes == HELLO));
    pair.finish();
}
