//! Command routing, compared with redis-server 7.0.15: R7.1, R7.5.
//!
//! One script runs on a cluster of each kind: nodes 0 and 1 share the slots, node 2 replicates
//! node 0. A step is the node's number, perhaps with the name of another connection to it, and a
//! command: `0 GET k`, `0b GET k`. `0> …` sends only, and `0<` reads the next reply. `<id1>` and
//! `<port1>` stand for those of node 1, in commands and in replies. `@until <text> <step>` repeats
//! a step until its reply holds the text. The text after ` =?> ` is Ochre's reply where it follows
//! Valkey 9.1 instead of Redis.
//!
//! `{hello}` is slot 866 of node 0, `{bar}` slot 5061 of node 0, `{foo}` slot 12182 of node 1.

use std::collections::HashMap;

use ochre_testkit::line::{show, words};
use ochre_testkit::transcript::recorded;
use ochre_testkit::{Client, Program};

use super::nodes::Cluster;
use crate::sentinel::watch::eventually;

/// One cluster that runs a script.
struct Runner {
    cluster: Cluster,
    clients: HashMap<String, Client>,
    /// Placeholders with their ids or ports.
    names: Vec<(String, String)>,
}

impl Runner {
    fn start(program: &Program) -> Self {
        let cluster = Cluster::start(&[program; 3], 2);
        let ids = cluster.0.iter().enumerate().map(|(i, node)| (format!("<id{i}>"), node.id()));
        let ports = cluster.0.iter().enumerate();
        let ports = ports.map(|(i, node)| (format!("<port{i}>"), node.port().to_string()));
        let names = ids.chain(ports).collect();
        Self { cluster, clients: HashMap::new(), names }
    }

    /// Runs a step and returns its reply as text; empty for a send-only step.
    fn step(&mut self, step: &str) -> String {
        let (name, command) = step.split_once(' ').unwrap_or((step, ""));
        let command =
            self.names.iter().fold(command.to_owned(), |c, (name, is)| c.replace(name, is));
        let (name, only) = match name.strip_suffix(['>', '<']) {
            Some(rest) => (rest, name.chars().last()),
            None => (name, None),
        };
        let index = usize::from(name.as_bytes()[0] - b'0');
        let node = &self.cluster.0[index];
        let client = self.clients.entry(name.to_owned()).or_insert_with(|| node.client());
        if only != Some('<') {
            client.send(&words(&command));
        }
        if only == Some('>') {
            return String::new();
        }
        let shown = show(&client.reply());
        self.names.iter().fold(shown, |shown, (name, is)| shown.replace(is, name))
    }

    fn run(&mut self, step: &str) -> String {
        let Some(rest) = step.strip_prefix("@until ") else { return self.step(step) };
        let (wanted, step) = rest.split_once(' ').unwrap();
        eventually(rest, || self.step(step).contains(wanted));
        String::new()
    }
}

/// Runs a script on both kinds of cluster and compares the replies.
fn check(script: &str) {
    let lines = script.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#'));
    let steps = Vec::from_iter(lines.map(|line| line.split_once(" =?> ").unwrap_or((line, ""))));
    let replies = |program| {
        let mut runner = Runner::start(program);
        Vec::from_iter(steps.iter().map(|(step, _)| runner.run(step)))
    };
    let ours = replies(&Program::Ochre);
    let theirs = recorded(script, || replies(&Program::Redis7));

    let mut differences = String::new();
    for (&(step, other), (ours, theirs)) in steps.iter().zip(ours.into_iter().zip(theirs)) {
        let is_known = match other.strip_suffix("...") {
            Some(start) => ours.starts_with(start),
            None if other.is_empty() => ours == theirs,
            None => ours == other,
        };
        if !is_known {
            differences += &format!("{step}\n  ours:   {ours}\n  theirs: {theirs}\n");
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn commands_are_redirected_as_by_redis() {
    check(&[REDIRECTS, REPLICAS, TRANSACTIONS, SCRIPTS, OPEN_SLOTS, REFUSALS, DOWN].concat());
}

const REDIRECTS: &str = "
    0 SET {hello}a 1
    0 SET {foo}a 1
    0 GET {foo}a
    1 SET {foo}a 1
    1 GET {hello}a
    0 MGET {hello}a {foo}a
    0 MGET {hello}a {bar}a
    0 DEL {hello}none {hello}none2
    0 MSET {hello}a 1 {hello}b 2
    0 DBSIZE
    0 PING
    0 SELECT 1
    0 CLUSTER KEYSLOT {hello}a
    0 CLUSTER COUNTKEYSINSLOT 866
    0 CLUSTER GETKEYSINSLOT 866 0
    0 PUBLISH {foo}c hi
    0 SPUBLISH {foo}c hi
    0 SSUBSCRIBE {foo}c
    0 XREAD COUNT 1 STREAMS {hello}x {foo}x 0 0
    0 SORT {hello}l BY nosort
    0 SORT {hello}l BY nosort GET # =?> []
    0 SORT {hello}l BY {hello}* GET # GET {hello}x*->f =?> []
    0 SORT {hello}l BY {foo}* =?> (err) ERR BY option of SORT denied in Cluster mode when ...
    0 SORT {hello}l BY {hel*lo} =?> (err) ERR BY option of SORT denied in Cluster mode when ...
    0 SORT {hello}l LIMIT 0 1 GET # GET w_* =?> (err) ERR GET option of SORT denied ...
    0 SORT {hello}l STORE {foo}l
    0 GET
    0 NOSUCH {foo}a
    0 OBJECT ENCODING {foo}a
    0 EVALSHA 0000 1 {foo}a
    0 MIGRATE 127.0.0.1 <port1> {foo}a 0 100
";

const REPLICAS: &str = "
    0 WAIT 1 30000
    2 GET {hello}a
    2 SET {hello}a 2
    2 READONLY
    2 GET {hello}a
    2 GET {foo}a
    2 SET {hello}a 2
    2 EVAL 'return redis.call(\"GET\", KEYS[1])' 1 {hello}a
    2 EVAL_RO 'return redis.call(\"GET\", KEYS[1])' 1 {hello}a
    2 MULTI
    2 GET {hello}a
    2 EXEC
    2 MULTI
    2 SET {hello}a 3
    2 EXEC
    2 READWRITE
    2 GET {hello}a
    2 MULTI
    2 PING
    2 EXEC
    2 SSUBSCRIBE {hello}c
    2 SUNSUBSCRIBE {hello}c
";

const TRANSACTIONS: &str = "
    0 MULTI
    0 SET {hello}a 3
    0 SET {foo}a 3
    0 EXEC
    0 GET {hello}a
    0 MULTI
    0 SET {hello}a 4
    0 SET {bar}a 4
    0 EXEC
    0 GET {hello}a
    0 MULTI
    0 SET {hello}a 5
    0 INCR {hello}a
    0 PING
    0 EXEC
    0 WATCH {foo}a
    0 WATCH {hello}a
    0 UNWATCH
";

const SCRIPTS: &str = r##"
    0 EVAL "return redis.call('GET', KEYS[1])" 1 {hello}a
    0 EVAL "return redis.call('GET', KEYS[1])" 1 {foo}a
    0 EVAL "return 1" 2 {hello}a {foo}a
    0 EVAL "return redis.call('GET', '{foo}a')" 0
    0 EVAL "return redis.pcall('GET', '{foo}a')" 0
    0 EVAL "return redis.call('MGET', '{foo}a', '{hello}a')" 0
    0 EVAL "return redis.call('SET', '{hello}s', 1)" 0
    0 EVAL "redis.call('GET', '{hello}a') return redis.call('GET', '{bar}a')" 0
    0 EVAL "#!lua flags=allow-cross-slot-keys\nredis.call('GET', '{hello}a') return redis.call('GET', '{bar}a')" 0
    0 EVAL "#!lua\nredis.call('GET', '{hello}a') return redis.call('GET', '{bar}a')" 0
    0 EVAL "#!lua flags=no-cluster\nreturn 1" 0
    0 FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function(k) return redis.call('GET', k[1]) end)"
    0 FCALL f 1 {hello}a
    0 FCALL f 1 {foo}a
    0 EVAL "return redis.call('CLUSTER', 'KEYSLOT', 'a')" 0
"##;

/// Slot 866 moves from node 0 to node 1, by hand.
const OPEN_SLOTS: &str = "
    0b> BLPOP {hello}q 0
    0s SSUBSCRIBE {hello}c
    @until blocked_clients:1 0 INFO clients
    0 SET {hello}a 1
    1 CLUSTER SETSLOT 866 IMPORTING <id0>
    0 CLUSTER SETSLOT 866 MIGRATING <id1>
    0 GET {hello}a
    0 GET {hello}none
    0 SET {hello}none 1
    0 MGET {hello}a {hello}none
    0 MGET {hello}none {hello}none2
    0 EVAL 'return redis.call(\"GET\", KEYS[1])' 1 {hello}none
    0 MULTI
    0 GET {hello}a
    0 GET {hello}none =?> QUEUED
    0 EXEC =?> (err) TRYAGAIN Multiple keys request during rehashing of slot
    0 MULTI
    0 GET {hello}none =?> QUEUED
    0 EXEC =?> (err) ASK 866 127.0.0.1:<port1>
    1 GET {hello}none
    1 ASKING
    1 GET {hello}none
    1 GET {hello}none
    1 ASKING
    1 MGET {hello}a {hello}none
    1 ASKING
    1 SET {hello}new 1
    1 ASKING
    1 MULTI
    1 GET {hello}new
    1 EXEC
    1 ASKING
    1 EVAL 'return redis.call(\"GET\", KEYS[1])' 1 {hello}new
    1 MIGRATE 127.0.0.1 <port0> {hello}zzz 0 1000
    0 CLUSTER SETSLOT 866 NODE <id1>
    0 MIGRATE 127.0.0.1 <port1> '' 0 10000 KEYS {hello}a {hello}b {hello}s
    0 GET {hello}a
    0 CLUSTER COUNTKEYSINSLOT 866
    1 CLUSTER SETSLOT 866 NODE <id1>
    0 CLUSTER SETSLOT 866 NODE <id1>
    0b<
    0s<
    0 GET {hello}a
    1 GET {hello}a
    1 GET {hello}b
    @until <port1> 2 GET {hello}a
    2 GET {hello}a
";

const REFUSALS: &str = "
    0 REPLICAOF 127.0.0.1 1
    0 FAILOVER
    0 SWAPDB 0 1
    0 MOVE {bar}a 1
    0 COPY {bar}a {bar}b DB 1 =?> (err) ERR DB index is out of range
    0 CLUSTER ADDSLOTS 0
    0 CLUSTER ADDSLOTS 16384
    0 CLUSTER ADDSLOTS a
    0 CLUSTER ADDSLOTS 12000
    0 CLUSTER DELSLOTS 1 1
    0 CLUSTER ADDSLOTSRANGE 5 4
    0 CLUSTER ADDSLOTSRANGE 5
    0 CLUSTER SETSLOT 5 MIGRATING <id0> =?> (err) ERR Target node is myself
    0 CLUSTER SETSLOT 5 MIGRATING x
    0 CLUSTER SETSLOT 5 IMPORTING <id1>
    0 CLUSTER SETSLOT 12000 MIGRATING <id1>
    0 CLUSTER SETSLOT 5 MIGRATING <id2>
    0 CLUSTER SETSLOT 5 NODE x
    0 CLUSTER SETSLOT 5 NONSENSE
    0 CLUSTER SETSLOT 5 STABLE
    2 CLUSTER SETSLOT 5 STABLE
    0 CLUSTER COUNTKEYSINSLOT 16384
    0 CLUSTER GETKEYSINSLOT 0 -1
    0 CLUSTER MEET 127.0.0.1 0
    0 CLUSTER MEET 127.0.0.1 x
    0 CLUSTER MEET nowhere 1000
    0 CLUSTER FORGET <id0>
    0 CLUSTER FORGET x
    2 CLUSTER FORGET <id0>
    0 CLUSTER REPLICATE <id0>
    0 CLUSTER REPLICATE <id1>
    0 CLUSTER REPLICATE x
    1 CLUSTER REPLICATE <id2>
    0 CLUSTER REPLICAS <id2>
    0 CLUSTER REPLICAS x
    0 CLUSTER FAILOVER
    2 CLUSTER FAILOVER NONSENSE
    0 CLUSTER RESET
    0 CLUSTER FLUSHSLOTS
    0 CLUSTER SET-CONFIG-EPOCH 5
    0 CLUSTER SET-CONFIG-EPOCH -1
    0 CLUSTER COUNT-FAILURE-REPORTS x
    0 CLUSTER COUNT-FAILURE-REPORTS <id1>
    0 CLUSTER SAVECONFIG
    0 CLUSTER MYID
    0 CLUSTER NONSENSE
    0 CLUSTER
    0 CLUSTER SLOTS
";

const DOWN: &str = "
    1 SET {key}a 1
    1 CLUSTER DELSLOTS 12182
    1 CLUSTER DELSLOTS 12182
    @until cluster_state:fail 1 CLUSTER INFO
    1 GET {key}a
    1 SET {key}a 1
    1 SPUBLISH {key}a 1
    1 CONFIG SET cluster-allow-reads-when-down yes
    1 GET {key}a
    1 SET {key}a 1
    1 CONFIG SET cluster-require-full-coverage no
    @until cluster_state:ok 1 CLUSTER INFO
    1 GET {key}a
    1 SET {key}a 1
    1 GET {foo}a
";

#[test]
fn routing_and_permissions_look_at_the_right_database() {
    simulate!();
    let cluster = Cluster::start_with(&[&Program::Ochre; 2], 2, "cluster-databases 2\n");
    let source = &cluster.0[0];
    source.ok("SET {hello}a 1");
    source.ok(&format!("CLUSTER SETSLOT 866 MIGRATING {}", cluster.0[1].id()));
    // The key exists in database 0 only. In database 1 it must be created at the target.
    let mut client = source.client();
    for line in ["MULTI", "SELECT 1", "SET {hello}a 2"] {
        client.line(line);
    }
    assert!(client.shown("EXEC").contains("ASK 866"));

    source.ok("ACL SETUSER tenant on nopass +@all ~* db=1");
    assert_eq!(client.shown("AUTH tenant any"), "OK");
    assert!(client.shown("CLUSTER FLUSHSLOT 866").starts_with("(err) NOPERM"));
}

#[test]
fn blocked_clients_and_scripts_notice_a_key_by_key_migration() {
    simulate!();
    let cluster = Cluster::start(&[&Program::Ochre; 2], 2);
    let [source, target] = &cluster.0[..] else { unreachable!() };
    source.ok("XGROUP CREATE {hello}s g 0 MKSTREAM");
    source.ok("SET {hello}stays 1");
    let mut reader = source.client();
    reader.send(&words("XREADGROUP GROUP g c BLOCK 0 STREAMS {hello}s >"));
    crate::support::await_blocked(&mut source.client(), 1);
    target.ok(&format!("CLUSTER SETSLOT 866 IMPORTING {}", source.id()));
    source.ok(&format!("CLUSTER SETSLOT 866 MIGRATING {}", target.id()));
    let login = ochre_testkit::login(target.port());
    let login =
        login.map(|(user, password)| format!("AUTH2 {user} {password}")).unwrap_or_default();
    source.ok(&format!("MIGRATE 127.0.0.1 {} {{hello}}s 0 5000 {login}", target.port()));
    assert_eq!(show(&reader.reply()), format!("(err) ASK 866 127.0.0.1:{}", target.port()));

    let mut client = target.client();
    client.line("ASKING");
    let reply = client.shown(r#"EVAL "return redis.call('GET', '{hello}stays')" 1 {hello}s"#);
    assert!(reply.contains("non local key"), "{reply}");
}
