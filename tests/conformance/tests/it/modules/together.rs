//! Every bundled data type beside the features that move, copy or drop whole values.

use ochre_testkit::line::show;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, NO_PASSWORD, Program, Server, TempDir};

use super::STACK;
use crate::cluster::atomic::migrate;
use crate::cluster::nodes::Cluster;
use crate::persistence::save_format::stop;
use crate::support::debug_server;

/// A key of one type. `#` in `write` is a rising number. All keys are in slot 15891.
struct Sample {
    key: &'static str,
    create: &'static [&'static str],
    write: &'static str,
    read: &'static str,
    /// The reference that has this type.
    peer: Program,
}

const SAMPLES: [Sample; 10] = [
    Sample {
        key: "{t}json",
        create: &["JSON.SET {t}json $ []"],
        write: "JSON.ARRAPPEND {t}json $ '{\"number\":#.5,\"text\":\"a line of some length\"}'",
        read: "JSON.GET {t}json",
        peer: STACK,
    },
    Sample {
        key: "{t}series",
        create: &[
            "TS.CREATE {t}series LABELS kind raw",
            "TS.CREATE {t}sums UNCOMPRESSED",
            "TS.CREATERULE {t}series {t}sums AGGREGATION sum 1",
        ],
        write: "TS.ADD {t}series # #",
        read: "TS.RANGE {t}sums - +",
        peer: STACK,
    },
    Sample {
        key: "{t}words",
        create: &[],
        write: "FT.SUGADD {t}words word# #",
        read: "FT.SUGGET {t}words wo",
        peer: STACK,
    },
    Sample {
        key: "{t}bloom",
        create: &[],
        write: "BF.ADD {t}bloom #",
        read: "BF.CARD {t}bloom",
        peer: STACK,
    },
    Sample {
        key: "{t}cuckoo",
        create: &[],
        write: "CF.ADD {t}cuckoo #",
        read: "CF.MEXISTS {t}cuckoo 1 650 9999",
        peer: STACK,
    },
    Sample {
        key: "{t}counts",
        create: &["CMS.INITBYDIM {t}counts 9 3"],
        write: "CMS.INCRBY {t}counts # 1",
        read: "CMS.QUERY {t}counts 1 2",
        peer: STACK,
    },
    Sample {
        key: "{t}top",
        create: &["TOPK.RESERVE {t}top 3"],
        write: "TOPK.INCRBY {t}top a # b 1",
        read: "TOPK.LIST {t}top WITHCOUNT",
        peer: STACK,
    },
    Sample {
        key: "{t}digest",
        create: &["TDIGEST.CREATE {t}digest"],
        write: "TDIGEST.ADD {t}digest #",
        read: "TDIGEST.RANK {t}digest 1e9",
        peer: STACK,
    },
    Sample {
        key: "{t}vectors",
        create: &[],
        write: "VADD {t}vectors VALUES 3 # 1#.5 7 element# EF 20",
        read: "VRANGE {t}vectors - +",
        peer: Program::Redis("redis88"),
    },
    Sample {
        key: "{t}array",
        create: &[],
        write: "ARSET {t}array #0 a-value-that-makes-the-array-large-#",
        read: "ARSCAN {t}array 0 999999999",
        peer: Program::Redis("redis88"),
    },
];

const SLOT: u16 = 15_891;

impl Sample {
    fn fill(&self, client: &mut Client, numbers: std::ops::Range<u32>) {
        let create = self.create.iter().filter(|_| numbers.start == 0).map(|line| line.to_string());
        let lines = Vec::from_iter(
            create.chain(numbers.clone().map(|n| self.write.replace('#', &(n + 1).to_string()))),
        );
        for line in &lines {
            client.send(&ochre_testkit::line::words(line));
        }
        for line in &lines {
            assert_eq!(client.reply().error(), None, "{line}");
        }
    }
}

fn fill(client: &mut Client, numbers: std::ops::Range<u32>) {
    for sample in &SAMPLES {
        sample.fill(client, numbers.clone());
    }
}

fn answers(client: &mut Client) -> Vec<String> {
    SAMPLES.iter().map(|sample| client.shown(sample.read)).collect()
}

pub(super) fn synchronized(replica: &Server, primary: &Server) -> Client {
    let mut client = replica.client();
    client.follow(primary.port());
    client.await_link();
    client
}

#[test]
fn a_snapshot_has_the_values_from_the_moment_it_began() {
    let dir = TempDir::new("cut");
    let mut server = dir.server(&["--rdb-key-save-delay", "100000", "--save", ""]);
    let mut client = server.client();
    fill(&mut client, 0..600);
    let expected = answers(&mut client);
    client.line("BGSAVE");
    fill(&mut client, 600..700);
    wait_until("it has saved", || client.info("persistence", "rdb_bgsave_in_progress") == "0");
    server.kill();
    assert!(answers(&mut dir.server(&[]).client()) == expected);
}

#[test]
fn replicas_files_and_copies_have_the_same_digest() {
    let options =
        ["--appendonly", "yes", "--repl-diskless-sync-delay", "0", "--activedefrag", "yes"];
    let primary = debug_server(&options);
    let replica = debug_server(&["--repl-diskless-load", "swapdb"]);
    let mut client = primary.client();
    fill(&mut client, 0..600);
    assert_eq!(client.shown("FT.CREATE all ON JSON SCHEMA $[*].text AS text TEXT"), "OK");
    let mut follower = synchronized(&replica, &primary);
    assert_eq!(client.shown("DEBUG SLOW-COMMANDS 1"), "OK");
    fill(&mut client, 600..650);
    let state = |client: &mut Client| {
        ["DEBUG DIGEST", "FT.SEARCH all line NOCONTENT", "TS.QUERYINDEX kind=raw"]
            .map(|it| client.shown(it))
    };
    let expected = state(&mut client);
    assert!(expected[1].contains("{t}json") && expected[2].contains("{t}series"), "{expected:?}");
    wait_until("the replica has it all", || state(&mut follower) == expected);
    // The replica would resynchronize after DEBUG LOADAOF, and its snapshot would fail DEBUG RELOAD.
    drop(replica);
    for reload in ["DEBUG LOADAOF", "DEBUG RELOAD"] {
        assert_eq!((client.shown(reload), state(&mut client)), ("OK".into(), expected.clone()));
    }
    for Sample { key, .. } in &SAMPLES {
        let payload = client.cmd(&["DUMP", key]);
        client.cmd(&[b"RESTORE", &b"restored"[..], b"0", payload.bytes().unwrap(), b"REPLACE"]);
        client.cmd(&["COPY", key, "copied", "REPLACE"]);
        let digests = [key, "restored", "copied"]
            .map(|name| client.shown(&format!("DEBUG DIGEST-VALUE {name}")));
        assert!(digests.iter().all(|digest| *digest == digests[0]), "{key}: {digests:?}");
    }
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn all_types_replicate_to_and_from_redis() {
    for sample in SAMPLES {
        for programs in [[&sample.peer, &Program::Ochre], [&Program::Ochre, &sample.peer]] {
            let [primary, replica] =
                programs.map(|it| Server::start(it, &["--repl-diskless-sync-delay", "0"]));
            let mut client = primary.client();
            sample.fill(&mut client, 0..600);
            let mut follower = synchronized(&replica, &primary);
            sample.fill(&mut client, 600..650);
            let expected = client.shown(sample.read);
            let what = format!("{} has {}", replica.name(), sample.key);
            wait_until(&what, || follower.shown(sample.read) == expected);
        }
    }
}

/// The reference, Ochre and the reference again run in one directory, with all of its types.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn files_and_migrate_carry_all_types_from_redis_and_back() {
    for peer in [STACK, Program::Redis("redis88")] {
        let samples = Vec::from_iter(SAMPLES.iter().filter(|sample| sample.peer == peer));
        let read =
            |client: &mut Client| Vec::from_iter(samples.iter().map(|it| client.shown(it.read)));
        for options in [&[][..], &["--appendonly", "yes"]] {
            let dir = TempDir::new("types");
            let mut before = None;
            for (round, program) in (0..).zip([&peer, &Program::Ochre, &peer]) {
                let server = dir.run(program, options);
                let mut client = server.client();
                assert!(
                    before.is_none_or(|before| read(&mut client) == before),
                    "{round} {options:?}"
                );
                for it in &samples {
                    it.fill(&mut client, round * 300..round * 300 + 300);
                }
                before = Some(read(&mut client));
                assert_eq!(client.shown("SAVE"), "OK");
                stop(server);
            }
        }
        let servers = [&peer, &Program::Ochre].map(|program| Server::start(program, &NO_PASSWORD));
        for sample in &samples {
            sample.fill(&mut servers[0].client(), 0..600);
        }
        let expected = read(&mut servers[0].client());
        for (from, to) in [(&servers[0], &servers[1]), (&servers[1], &servers[0])] {
            let mut source = from.client();
            for key in source.line("KEYS *").items().unwrap() {
                let key = String::from_utf8_lossy(key.bytes().unwrap());
                assert_eq!(
                    source.shown(&format!("MIGRATE 127.0.0.1 {} {key} 0 10000", to.port())),
                    "OK"
                );
            }
            assert!(read(&mut to.client()) == expected, "MIGRATE to {}", to.name());
        }
    }
}

/// The values are large enough to be sent once, and then to be followed by their commands.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn both_kinds_of_slot_move_carry_all_types() {
    let cluster = Cluster::start(&[&Program::Ochre; 2], 2);
    let model = Server::ochre(&[]);
    assert_eq!(cluster.0[0].client().integer("CLUSTER KEYSLOT {t}"), i64::from(SLOT));
    let mut source = cluster.0[1].client();
    fill(&mut source, 0..5000);
    fill(&mut model.client(), 0..5000);
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| migrate(&cluster, &format!("{SLOT} {SLOT}"), 1, 0));
        let mut expected = model.client();
        let mut target = cluster.0[0].client();
        for n in (5001..).take_while(|_| !moving.is_finished()) {
            for line in SAMPLES.iter().map(|sample| sample.write.replace('#', &n.to_string())) {
                expected.line(&line);
                wait_until(&line, || {
                    [&mut source, &mut target]
                        .into_iter()
                        .any(|node| node.line(&line).error().is_none())
                });
            }
        }
    });
    let expected = answers(&mut model.client());
    assert!(answers(&mut cluster.0[0].client()) == expected);
    cluster.move_slot(SLOT, 0, 1);
    assert!(answers(&mut source) == expected);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn eviction_frees_documents_and_their_index() {
    let server = Server::ochre(&["--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.client();
    client.line("FT.CREATE docs ON JSON SCHEMA $.text AS text TEXT");
    let used = |client: &mut Client| client.info("memory", "used_memory").parse::<u64>().unwrap();
    let limit = used(&mut client) + (3 << 20);
    client.line(&format!("CONFIG SET maxmemory {limit}"));
    for n in 0..10_000 {
        let words = String::from_iter((0..10).map(|at| format!("w{} ", n * 10 + at)));
        client.send(&[
            "JSON.SET",
            &format!("doc:{n}"),
            "$",
            &format!("{{\"text\":\"all {words}\"}}"),
        ]);
    }
    for _ in 0..10_000 {
        client.reply();
    }
    wait_until("the index has the keys that are left", || {
        let reply = client.line("FT.SEARCH docs all LIMIT 0 0");
        let Some(found) = reply.items().and_then(|items| items[0].integer()) else { return false };
        found == client.integer("DBSIZE") && found < 10_000 && used(&mut client) < limit + (1 << 20)
    });
}

#[test]
fn an_acl_rule_allows_or_denies_every_command_by_its_name() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let mut checked = 0;
    for row in client.line("COMMAND").items().unwrap() {
        let [name, arity, flags, .., subcommands] = row.items().unwrap() else { panic!("{row:?}") };
        if show(flags).contains("no_auth") || !subcommands.items().unwrap().is_empty() {
            continue;
        }
        let name = String::from_utf8_lossy(name.bytes().unwrap());
        let rest = " 1".repeat(arity.integer().unwrap().unsigned_abs() as usize - 1);
        for (rules, is_allowed) in [("+@all -", false), ("-@all +", true)] {
            assert_eq!(client.shown(&format!("ACL SETUSER u ~* &* {rules}{name}")), "OK");
            let verdict = client.shown(&format!("ACL DRYRUN u {name}{rest}"));
            assert_eq!(verdict == "OK", is_allowed, "{rules}{name}: {verdict}");
        }
        checked += 1;
    }
    assert!(checked > 400, "{checked}");
    client.line("ACL SETUSER u -@all +ft.search|mine");
    assert_eq!(client.shown("ACL DRYRUN u FT.SEARCH mine *"), "OK");
    assert_ne!(client.shown("ACL DRYRUN u FT.SEARCH other *"), "OK");
}
