//! Ten times `maxmemory` lives through all that an operator does, in real control groups: R3.8.

use ochre_testkit::raw::{wait_for, wait_until};
use ochre_testkit::{Client, ControlGroup, Program, Server, TempDir, Value, free_port};

use super::pressure::MB;
use crate::keys::cold::{DISKLESS_LOADS, assert_filled, cold_dir, figure, fill};
use crate::persistence::undo;

const MAXMEMORY: u64 = 40 * MB;
const CONTAINER: u64 = MAXMEMORY * 6 / 5 + 20 * MB;
const BYTES: usize = 1000;
const KEYS: usize = 10 * MAXMEMORY as usize / BYTES;

/// A container as the documentation sizes it, with a directory that outlives its servers.
struct Host {
    group: ControlGroup,
    dir: TempDir,
}

impl Host {
    fn new() -> Self {
        Self { group: ControlGroup::new(CONTAINER), dir: cold_dir() }
    }

    fn start(&self, more: &[&str]) -> Server {
        let limits =
            format!("--maxmemory {MAXMEMORY} --maxdisk 640mb --auto-aof-rewrite-percentage 0");
        let options = Vec::from_iter(limits.split(' ').chain(more.iter().copied()));
        self.dir.start_behind(&self.group.prefix(), &Program::Ochre, &options)
    }
}

fn fill_at_full_speed(server: &Server) {
    std::thread::scope(|scope| {
        for part in 0..4 {
            let mut writer = server.client();
            scope.spawn(move || fill(&mut writer, part * KEYS / 4..(part + 1) * KEYS / 4, BYTES));
        }
    });
}

fn await_all_keys(server: &Server) -> Client {
    let mut client = server.client();
    wait_until("it has all keys", || client.line("DBSIZE") == Value::Integer(KEYS as i64));
    client
}

#[test]
#[ignore = "needs root: cargo xtask ci cold-limit"]
fn the_data_survives_a_save_a_rewrite_restarts_and_an_undo() {
    let host = Host::new();
    let mut server = host.start(&[]);
    fill_at_full_speed(&server);
    server.client().ok("SAVE");
    server.kill();

    let mut server = host.start(&[]);
    let mut client = await_all_keys(&server);
    client.ok("CONFIG SET appendonly yes");
    fill(&mut client, 0..KEYS / 8, BYTES);
    wait_until("the AOF has been written", || {
        let fields = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
        fields.iter().all(|field| client.info("persistence", field) == "0")
    });
    server.kill();

    let server = host.start(&["--appendonly", "yes"]);
    let client = &mut await_all_keys(&server);
    client.ok("FLUSHALL");
    // The second process has its own code and buffers.
    host.group.set_limit(CONTAINER + 20 * MB);
    assert_eq!(undo::job(client, "START"), ([KEYS as i64, 0, 0], String::new()));
    assert_filled(client, 0..KEYS, BYTES);
    assert!(figure(client, "keys") as usize > KEYS * 9 / 10);
    assert_eq!(host.group.oom_kills(), 0);
}

#[test]
#[ignore = "needs root: cargo xtask ci cold-limit"]
fn a_replica_loads_the_data_with_each_repl_diskless_load() {
    let source = Host::new();
    let primary = source.start(&["--repl-diskless-sync-delay", "0"]);
    fill_at_full_speed(&primary);

    for load in DISKLESS_LOADS {
        let host = Host::new();
        let replica = host.start(&["--repl-diskless-load", load]);
        let copy = &mut replica.client();
        copy.follow(primary.port());
        copy.await_link();
        assert_filled(copy, 0..KEYS, BYTES);
        assert!(figure(copy, "keys") as usize > KEYS * 9 / 10, "{load}");
        assert_eq!(host.group.oom_kills(), 0, "{load}");
    }
    assert_eq!(primary.client().stat("sync_full"), DISKLESS_LOADS.len() as i64);
    assert_eq!(source.group.oom_kills(), 0);
}

#[test]
#[ignore = "needs root: cargo xtask ci cold-limit"]
fn a_new_member_joins_a_group_under_load() {
    let ports = [(); 3].map(|()| free_port().to_string());
    let peers = ports.each_ref().map(|port| format!("127.0.0.1:{port}")).join(" ");
    let mut hosts = [(); 3].map(|()| Host::new());
    let start =
        |host: &Host, at: usize| host.start(&["--port", &ports[at], "--group-peers", &peers]);
    let mut nodes = [0, 1, 2].map(|at| start(&hosts[at], at));

    let leads = |node: &Server| node.client().info("replication", "sync_state") == "leader";
    let leader = wait_for("a node leads", || nodes.iter().position(leads));
    crate::replication::group::await_whole(&mut nodes[leader].client());
    fill_at_full_speed(&nodes[leader]);

    let new = (leader + 1) % 3;
    nodes[new].kill();
    let old_host = std::mem::replace(&mut hosts[new], Host::new());
    nodes[new] = start(&hosts[new], new);

    let writer = &mut nodes[leader].client();
    let syncs = writer.stat("sync_full");
    let mut starts = (0..KEYS - 500).step_by(500).cycle();
    wait_until("the new member has its snapshot", || {
        let start = starts.next().unwrap();
        fill(writer, start..start + 500, BYTES);
        nodes[new].client().is_linked()
    });

    let member = &mut nodes[new].client();
    wait_until("it has caught up", || member.repl_offset() >= writer.repl_offset());
    assert!(writer.stat("sync_full") <= syncs + 1);
    assert_filled(member, 0..KEYS, BYTES);
    assert!(hosts.iter().chain([&old_host]).all(|host| host.group.oom_kills() == 0));
}
