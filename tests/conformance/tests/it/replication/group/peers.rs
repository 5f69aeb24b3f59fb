//! `group-peers`: three servers found a group and elect a primary by themselves: R5.12.
//!
//! `cargo xtask simulate --group-peers` tries random faults. These tests show what an operator does and sees.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ochre_testkit::time::{Instant, sleep};
use ochre_testkit::{Program, Server, TempDir, free_port};

use super::await_whole;
use crate::sentinel::watch::eventually;

/// A time in which the nodes would have founded a group or elected a leader, if they were going to.
const LONG: Duration = Duration::from_secs(8);

/// A node that keeps its port and its directory across restarts.
struct Peer {
    dir: TempDir,
    port: u16,
    server: Option<Server>,
}

fn peers<const N: usize>() -> [Peer; N] {
    std::array::from_fn(|_| Peer { dir: TempDir::new("peer"), port: free_port(), server: None })
}

fn list_of<'a>(peers: impl IntoIterator<Item = &'a Peer>) -> String {
    Vec::from_iter(peers.into_iter().map(Peer::name)).join(" ")
}

impl Peer {
    fn name(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn start_alone(&mut self, more: &[&str]) {
        self.kill();
        let port = self.port.to_string();
        let common = ["--port", &port, "--repl-diskless-sync-delay", "0"];
        self.server = Some(self.dir.run(&Program::Ochre, &[&common[..], more].concat()));
    }

    fn start(&mut self, list: &str, more: &[&str]) {
        self.start_alone(&[&["--group-peers", list], more].concat());
    }

    fn kill(&mut self) {
        self.server.take().iter_mut().for_each(Server::kill);
    }

    fn wipe(&mut self) {
        self.kill();
        self.dir = TempDir::new("peer");
    }

    /// Leaves a snapshot with this key in the directory, as a server without a group would.
    fn store(&mut self, key: &str) {
        self.start_alone(&[]);
        assert_eq!(self.shown(&format!("SET {key} v")), "OK");
        assert_eq!(self.shown("SAVE"), "OK");
        self.kill();
    }

    fn server(&self) -> &Server {
        self.server.as_ref().unwrap()
    }

    fn shown(&self, command: &str) -> String {
        self.server().client().shown(command)
    }

    fn field(&self, name: &str) -> String {
        let info = crate::support::text_of(&self.server().client().line("INFO replication"));
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_default().to_owned()
    }

    fn await_problem(&self, text: &str) {
        eventually(&format!("the log says {text:?}"), || {
            self.field("group_problem").contains(text) && self.server().log().contains(text)
        });
    }
}

fn start_all(peers: &mut [Peer], more: &[&str]) {
    let list = list_of(&*peers);
    peers.iter_mut().for_each(|peer| peer.start(&list, more));
}

fn find_leader(peers: &[Peer]) -> Option<usize> {
    peers.iter().position(|peer| peer.server.is_some() && peer.field("sync_state") == "leader")
}

fn await_leader(peers: &[Peer]) -> usize {
    let mut leader = None;
    eventually("a node leads", || {
        leader = find_leader(peers);
        leader.is_some()
    });
    leader.unwrap()
}

/// The leader, once all three members are up.
fn await_group(peers: &[Peer]) -> usize {
    let leader = await_leader(peers);
    await_whole(&mut peers[leader].server().client());
    leader
}

/// A group that has the key `precious`, with its leader first.
fn group(more: &[&str]) -> [Peer; 3] {
    let mut peers = peers();
    start_all(&mut peers, more);
    let leader = await_group(&peers);
    peers.swap(0, leader);
    assert_eq!(peers[0].shown("SET precious v"), "OK");
    peers
}

fn assert_no_leader(peers: &[Peer]) {
    sleep(LONG);
    assert_eq!(find_leader(peers), None);
}

fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// The output of a server that refuses to start.
fn refusal(dir: &TempDir, options: &[&str]) -> String {
    let mut server = std::process::Command::new(Program::Ochre.find().unwrap());
    let output = server.args(["--port", &free_port().to_string(), "--dir"]).arg(dir.path());
    let output = output.args(options).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn writes_resume_soon_after_the_leader_dies_and_at_once_after_it_stops() {
    simulate!();
    for (signal, limit_ms) in [("-KILL", 2000), ("-TERM", 200)] {
        let mut peers = group(&[]);
        let began = Instant::now();
        if signal == "-KILL" {
            peers[0].kill();
        } else {
            peers[0].server().signal(signal);
        }
        let leader = 1 + await_leader(&peers[1..]);
        assert_eq!(peers[leader].shown("APPEND precious w"), "(int) 2");
        assert!(
            began.elapsed() < Duration::from_millis(limit_ms),
            "{signal}: {:?}",
            began.elapsed()
        );

        // The old leader ignores a stale `replicaof`, and asks who leads.
        let list = list_of(&peers);
        peers[0].start(&list, &["--replicaof", "127.0.0.1", "1"]);
        assert_eq!(await_group(&peers), leader);
    }
}

#[test]
fn the_defaults_keep_all_writes_through_the_death_of_all_nodes() {
    simulate!();
    let mut peers = group(&[]);
    peers.iter_mut().for_each(Peer::kill);
    start_all(&mut peers, &[]);
    assert_eq!(peers[await_group(&peers)].shown("GET precious"), "\"v\"");
}

#[test]
fn a_node_with_priority_0_never_leads() {
    simulate!();
    let mut peers = group(&[]);
    for peer in &peers[1..] {
        assert_eq!(peer.shown("CONFIG SET replica-priority 0"), "OK");
    }
    peers[0].kill();
    assert_no_leader(&peers);

    assert_eq!(peers[2].shown("CONFIG SET replica-priority 5"), "OK");
    assert_eq!(await_leader(&peers), 2);
}

#[test]
fn the_transaction_of_a_leftover_sentinel_aborts() {
    simulate!();
    let peers = group(&[]);
    let mut bystander = peers[1].server().client();
    let mut sentinel = peers[1].server().client();

    sentinel.line("MULTI");
    assert!(sentinel.shown("SLAVEOF NO ONE").contains("not allowed with group-peers"));
    sentinel.line("CLIENT KILL TYPE normal");
    assert!(sentinel.shown("EXEC").contains("EXECABORT"));
    assert_eq!(bystander.shown("PING"), "PONG");
    assert!(peers[0].shown("CONFIG SET min-sync-replicas 0").contains("--group leave"));
}

#[test]
fn a_new_group_serves_only_after_all_listed_nodes_have_stored_it() {
    simulate!();
    let mut peers: [Peer; 3] = peers();
    let list = list_of(&peers);
    let users = ["--user", "voter", "on", ">pw", "+ping", "+replconf", "--requirepass", ""];
    let login = ["--masteruser", "voter", "--masterauth", "pw", "--replica-priority", "0"];
    peers[..2].iter_mut().for_each(|peer| peer.start(&list, &users));
    peers[2].start(&list, &[&users[..], &login].concat());

    // The third node votes, but may not copy the data.
    let waits = |peer: &Peer| peer.field("group_problem").contains("serves once");
    eventually("the founder waits", || peers.iter().any(waits));
    assert_no_leader(&peers);

    peers[..2].iter().for_each(|peer| assert_eq!(peer.shown("ACL SETUSER voter +psync"), "OK"));
    await_group(&peers);
}

#[test]
fn a_backup_on_one_node_founds_a_new_group() {
    simulate!();
    let old = group(&[]);
    assert_eq!(old[0].shown("SAVE"), "OK");

    for holders in [&[2][..], &[0, 1, 2]] {
        let mut peers: [Peer; 3] = peers();
        for holder in holders {
            fs::copy(old[0].dir.join("dump.rdb"), peers[*holder].dir.join("dump.rdb")).unwrap();
        }
        start_all(&mut peers, &[]);

        let leader = &peers[await_group(&peers)];
        assert_eq!(leader.shown("GET precious"), "\"v\"");
        assert_ne!(leader.field("sync_group"), old[0].field("sync_group"));
        assert_eq!(leader.field("group_restart_time"), "");
    }
}

#[test]
fn a_node_that_copies_another_server_founds_the_group_once_it_is_told_to_stop() {
    simulate!();
    let [mut single] = peers();
    single.start_alone(&[]);
    let other_group = group(&[]);

    for source in [&single, &other_group[0]] {
        let mut peers: [Peer; 3] = peers();
        let list = list_of(&peers);
        peers[1].start(&list, &["--replicaof", "127.0.0.1", &source.port.to_string()]);
        peers[0].start(&list, &[]);
        peers[2].start(&list, &[]);
        peers[0].await_problem("REPLICAOF NO ONE");

        assert_eq!(source.shown("SET moved v"), "OK");
        eventually("the node has the write", || peers[1].shown("GET moved") == "\"v\"");
        assert_eq!(peers[1].shown("REPLICAOF NO ONE"), "OK");
        assert_eq!(peers[await_group(&peers)].shown("APPEND moved w"), "(int) 2");
        assert_eq!(source.shown("GET moved"), "\"v\"");
    }
}

#[test]
fn different_data_waits_for_the_operator_and_the_loser_is_kept() {
    simulate!();
    let mut peers: [Peer; 3] = peers();
    peers[0].store("one");
    peers[1].store("other");
    start_all(&mut peers, &[]);
    peers[2].await_problem("--group found");
    assert_no_leader(&peers);

    assert_eq!(peers[1].shown("FAILOVER FOUND"), "OK");
    assert_eq!(await_group(&peers), 1);
    assert_eq!(peers[0].shown("EXISTS one other"), "(int) 1");
    assert!(peers[0].dir.join("dump.rdb.before-resync").exists());
    assert!(peers[0].shown("FAILOVER FOUND").contains("has a majority"));
}

#[test]
fn a_node_with_other_data_or_of_another_group_does_not_join() {
    simulate!();
    let mut peers = group(&[]);
    let list = list_of(&peers);
    peers[2].wipe();
    peers[2].store("own");
    peers[2].start(&list, &[]);
    peers[2].await_problem("may have writes that the leader");
    assert_eq!(peers[2].shown("EXISTS own"), "(int) 1");

    let mut others = group(&[]);
    assert_eq!(others[0].shown("SET foreign v"), "OK");
    others.iter_mut().for_each(Peer::kill);
    peers[2].kill();
    std::mem::swap(&mut peers[2].dir, &mut others[0].dir);
    peers[2].start(&list, &[]);
    peers[2].await_problem("belongs to another group");
    assert_eq!(peers[2].shown("EXISTS foreign"), "(int) 1");
    assert_eq!(find_leader(&peers), Some(0));
}

#[test]
fn copies_of_a_groups_files_with_another_list_leave_that_group_alone() {
    simulate!();
    let mut live = group(&[]);
    let mut copies: [Peer; 3] = peers();
    live.iter_mut().for_each(Peer::kill);
    for (peer, copy) in live.iter().zip(&copies) {
        copy_directory(peer.dir.path(), copy.dir.path());
    }
    start_all(&mut live, &[]);
    let leader = &live[await_group(&live)];
    let term = leader.field("sync_term");

    start_all(&mut copies, &[]);
    assert_eq!(copies[await_group(&copies)].shown("SET precious other"), "OK");
    sleep(LONG);
    assert_eq!(leader.shown("GET precious"), "\"v\"");
    assert_eq!(leader.field("sync_term"), term);
}

#[test]
fn a_snapshot_that_an_empty_aof_hides_blocks_the_founding() {
    simulate!();
    let [mut source] = peers();
    source.store("precious");
    let mut peers: [Peer; 3] = peers();
    let list = list_of(&peers);
    peers[0].start(&list, &[]);
    peers[0].kill();
    fs::copy(source.dir.join("dump.rdb"), peers[0].dir.join("dump.rdb")).unwrap();

    start_all(&mut peers, &[]);
    peers[1].await_problem("has a snapshot that it has not loaded");
    assert_no_leader(&peers);
}

#[test]
fn a_lost_majority_stops_the_group_unless_it_may_restart() {
    simulate!();
    for restart in ["manual", "automatic"] {
        let options = ["--group-restart", restart];
        let mut peers = group(&options);
        peers[1..].iter_mut().for_each(Peer::wipe);
        let list = list_of(&peers);
        peers[1..].iter_mut().for_each(|peer| peer.start(&list, &options));

        if restart == "manual" {
            peers[1].await_problem("--group found");
            assert_no_leader(&peers);
            assert_eq!(peers[0].shown("FAILOVER FOUND"), "OK");
        }
        eventually("the loss is reported", || !peers[1].field("group_restart_time").is_empty());
        assert_eq!(peers[await_group(&peers)].shown("GET precious"), "\"v\"");
    }
}

#[test]
fn nodes_that_have_only_lost_their_data_files_found_no_empty_group() {
    simulate!();
    let mut peers = group(&["--appendonly", "no", "--rdb-del-sync-files", "yes"]);
    peers.iter_mut().for_each(Peer::kill);
    start_all(&mut peers, &["--appendonly", "no"]);
    peers[0].await_problem("--group found");
    assert_no_leader(&peers);
}

#[test]
fn a_pause_of_all_nodes_causes_no_election() {
    simulate!();
    let peers = group(&["--sync-timeout", "2000", "--repl-ping-replica-period", "1"]);
    let term = peers[0].field("sync_term");
    peers.iter().rev().for_each(|peer| assert_eq!(peer.shown("CLIENT PAUSE 6000 WRITE"), "OK"));
    sleep(LONG);
    assert_eq!(peers[await_group(&peers)].field("sync_term"), term);
}

#[test]
fn no_other_user_can_make_a_node_send_its_password_elsewhere() {
    simulate!();
    let peers = group(&[]);
    let group = peers[0].field("sync_group");
    let status = format!("1,1,9,{group},9:9,1,9:9,false,16,true");

    for peer in &peers[..2] {
        assert_eq!(peer.shown("ACL SETUSER spy on >pw +replconf +psync"), "OK");
        let mut spy = peer.server().client();
        spy.ok("AUTH spy pw");
        let heartbeat = format!("REPLCONF HEARTBEAT \"{status} 9 true 127.0.0.1:1 0\"");
        assert!(spy.shown(&heartbeat).contains("NOPERM Only"));
        spy.ok(&format!("REPLCONF listening-port 1 capa sync={status}"));
        assert!(spy.shown("PSYNC ? -1").contains("NOPERM Only"));
    }
}

#[test]
fn a_password_that_the_next_connection_would_lack_is_reported_before() {
    simulate!();
    let peers = group(&[]);
    assert_eq!(peers[1].shown("CONFIG SET masterauth wrong"), "OK");
    eventually("it reaches nobody", || peers[1].field("group_nodes_up") == "1");
}

#[test]
fn a_leader_that_the_list_drops_is_replaced() {
    simulate!();
    let [leader, second, third] = group(&[]);
    let [new] = peers();
    let mut peers = [leader, second, third, new];
    let list = list_of(&peers[1..]);
    peers[3].start(&list, &[]);
    for peer in &peers[..3] {
        assert_eq!(peer.shown(&format!("CONFIG SET group-peers \"{list}\"")), "OK");
    }

    eventually("the new node is a member", || peers[3].field("sync_state") == "follower");
    peers[0].kill();
    peers[1].kill();
    assert_eq!(peers[await_leader(&peers)].shown("APPEND precious w"), "(int) 2");
}

#[test]
fn users_and_directives_that_differ_are_named() {
    simulate!();
    let peers = group(&[]);
    for (command, field) in [
        ("ACL SETUSER app on >one +get", "group_other_users"),
        ("ACL SETUSER app resetpass >two", "group_other_users"),
        ("CONFIG SET maxmemory-policy allkeys-lru", "group_other_directives"),
    ] {
        assert_eq!(peers[2].shown(command), "OK");
        eventually(command, || peers[0].field(field) == peers[2].name());

        peers[..2].iter().for_each(|peer| assert_eq!(peer.shown(command), "OK"));
        eventually("the nodes are equal again", || peers[0].field(field).is_empty());
    }
}

#[test]
fn a_wrong_list_or_password_founds_nothing_and_says_what_to_change() {
    simulate!();
    let mut peers: [Peer; 3] = peers();
    let list = list_of(&peers);
    peers[..2].iter_mut().for_each(|peer| peer.start(&list, &["--requirepass", ""]));
    peers[0].await_problem("A new group needs all listed nodes");

    let with_fourth = format!("{list} 127.0.0.1:{}", free_port());
    let without_itself = format!("{} 127.0.0.1:{}", list_of(&peers[..2]), free_port());
    let with_alias = format!("{list} localhost:{}", peers[2].port);
    for (own_list, password, observer, problem) in [
        (&with_fourth, "", 0, "Give all nodes the same list"),
        (&without_itself, "", 2, "No entry of group-peers leads to this node"),
        (&with_alias, "", 2, "both lead to this node"),
        (&list, "other", 0, "Give all nodes the same requirepass"),
    ] {
        peers[2].kill();
        let port = peers[2].port.to_string();
        let options = ["--port", &port, "--group-peers", own_list, "--requirepass", password];
        peers[2].server = Some(peers[2].dir.start(&options));
        peers[observer].await_problem(problem);
        assert_no_leader(&peers[..2]);
    }
}

#[test]
fn a_list_that_cannot_work_stops_the_start() {
    let dir = TempDir::new("peer");
    let list = "a:1 b:1 c:1";
    for (options, error) in [
        (&["--group-peers", "a:1 b:1"][..], "at least 3 nodes"),
        (&["--group-peers", list, "--min-sync-replicas", "2"], "at least 5 nodes"),
        (&["--group-peers", list, "--min-sync-replicas", "0"], "min-sync-replicas above 0"),
        (&["--group-peers", list, "--cluster-enabled", "yes"], "in a cluster"),
        (&["--group-peers", "a:1 b:1 a:1"], "listed twice"),
        (&["--group-peers", "a:1,b:1,c:1"], "Separate the nodes by spaces"),
    ] {
        let output = refusal(&dir, options);
        assert!(output.contains(error), "{options:?}: {output}");
    }
}

#[test]
fn a_dropped_list_stops_the_start_until_the_node_has_left() {
    let mut peers = group(&[]);
    peers[1].kill();
    assert!(refusal(&peers[1].dir, &["--appendonly", "yes"]).contains("--group leave"));

    let names_leader = |peer: &Peer| peer.shown("CONFIG GET replicaof").contains("127.0.0.1");
    assert!(!names_leader(&peers[2]));
    assert_eq!(peers[2].shown("CONFIG SET group-peers \"\""), "OK");
    assert!(names_leader(&peers[2]));
    eventually("the file is gone", || !peers[2].dir.join("group.id").exists());
    peers[2].start_alone(&["--appendonly", "yes", "--min-sync-replicas", "0"]);
}

const STAYS: [&str; 2] = ["--shutdown-quorum-timeout", "50"];

/// Forgets the nodes that have ended, and returns the number of those that run.
fn running(peers: &mut [Peer]) -> usize {
    for peer in peers.iter_mut() {
        peer.server.take_if(|server| !server.is_alive());
    }
    peers.iter().filter(|peer| peer.server.is_some()).count()
}

/// R9.6
#[test]
fn of_three_nodes_that_get_sigterm_at_once_only_one_is_away_at_a_time() {
    simulate!();
    let mut peers = group(&STAYS);
    let list = list_of(&peers);
    peers.iter().for_each(|peer| peer.server().signal("-TERM"));

    for round in 0..3 {
        eventually("a node ends", || running(&mut peers) < 3);
        sleep(LONG);
        assert_eq!(running(&mut peers), 2, "round {round}");
        assert_eq!(
            peers[await_leader(&peers)].shown("INCR rounds"),
            format!("(int) {}", round + 1)
        );

        peers.iter_mut().find(|peer| peer.server.is_none()).unwrap().start(&list, &STAYS);
    }
}

/// R9.6
#[test]
fn a_group_of_five_survives_the_removal_of_two_members_at_once() {
    simulate!();
    let mut peers: [Peer; 5] = peers();
    start_all(&mut peers, &STAYS);
    await_group(&peers);

    let members =
        peers.iter().filter(|it| ["leader", "follower"].contains(&&*it.field("sync_state")));
    Vec::from_iter(members.take(2)).iter().for_each(|peer| peer.server().signal("-TERM"));
    let began = Instant::now();
    eventually("both end", || running(&mut peers) == 3);
    assert!(began.elapsed() < Duration::from_secs(40), "the second has waited out its time");

    assert_eq!(peers[await_leader(&peers)].shown("SET k v"), "OK");
}

/// R9.6
#[test]
fn a_leader_removes_no_member_on_the_strength_of_one_that_has_just_left() {
    simulate!();
    for leaver in 0..2 {
        let mut peers: [Peer; 5] = peers();
        start_all(&mut peers, &STAYS);
        await_group(&peers);

        let leader = await_leader(&peers);
        let is_follower = |at: &usize| peers[*at].field("sync_state") == "follower";
        let (dropped, kept): (Vec<_>, Vec<_>) = (0..5).partition(is_follower);
        let list = list_of(kept.iter().map(|at| &peers[*at]));

        // The leader still has a recent heartbeat of this member when its list drops both.
        peers[dropped[leaver]].server().signal("-TERM");
        eventually("it ends", || running(&mut peers) == 4);
        assert_eq!(peers[leader].shown(&format!("CONFIG SET group-peers \"{list}\"")), "OK");

        sleep(LONG);
        assert_eq!(peers[leader].shown("SET k v"), "OK");
    }
}

/// R9.6
#[test]
fn a_node_that_the_group_needs_ends_when_its_time_is_over() {
    simulate!();
    let mut peers = group(&["--shutdown-quorum-timeout", "20"]);
    peers[2].kill();
    peers[0].server().signal("-TERM");

    sleep(LONG);
    assert_eq!(peers[0].shown("SET k v"), "OK");
    eventually("it ends", || running(&mut peers) == 1);
}

#[test]
fn sigint_ends_the_wait_for_a_quorum() {
    simulate!();
    let mut peers = group(&STAYS);
    peers[2].kill();
    peers[0].server().signal("-TERM");
    sleep(LONG);

    peers[0].server().signal("-INT");
    eventually("it is told to end", || peers[0].server().log().contains("Received SIGINT"));
    assert!(!peers[0].server().log().contains("shutdown-quorum-timeout is over"));
}

#[test]
fn a_founder_without_an_aof_hands_over() {
    simulate!();
    let peers = group(&["--appendonly", "no"]);
    sleep(LONG);
    assert_eq!(peers[0].shown("FAILOVER"), "OK");

    eventually("another node leads", || find_leader(&peers[1..]).is_some());
    assert!(!peers[0].server().log().contains("rejected psync"));
}
