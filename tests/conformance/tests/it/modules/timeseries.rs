//! Time series, compared with Redis Stack (RedisTimeSeries 1.12.2).
//!
//! The comparisons avoid input on which the reference crashes or gives wrong values: a TS.DEL that
//! empties the open bucket of a rule or meets a rule with `twa`, EMPTY in reverse, and `twa` with
//! filters. Pinned replies and the crate's own tests cover those.

use ochre_base::rng::Rng;
use ochre_testkit::line::{show, words};
use ochre_testkit::oracle::{Pair, Resp};
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, Value};

use crate::{PrintSeed, both_protocols, check_pinned, seed};

const STACK: Program = Program::Redis("redis-stack");
const DEBUG: &[&str] = &["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];

/// The first eight are also reducers.
const AGGREGATORS: [&str; 13] = [
    "sum", "avg", "min", "max", "range", "count", "var.p", "std.s", "std.p", "var.s", "first",
    "last", "twa",
];

#[test]
fn basic_commands_give_the_expected_replies() {
    check_pinned(
        Resp::Two,
        r#"
        TS.CREATE s LABELS room hall ==> OK
        TS.CREATE d LABELS room hall ==> OK
        TYPE s ==> TSDB-TYPE
        TS.CREATERULE s d AGGREGATION sum 10 ==> OK
        TS.MADD s 1 0.5 s 11 2 s 21 3 s 31 4 ==> [(int) 1, (int) 11, (int) 21, (int) 31]
        TS.RANGE d - 10 ==> [[(int) 0, 5E-1], [(int) 10, 2]]
        TS.GET d LATEST ==> [(int) 30, 4]
        TS.QUERYINDEX room=hall ==> ["d", "s"]
        TS.MRANGE 0 1 FILTER room=hall GROUPBY room REDUCE max ==> [["room=hall", [], [[(int) 0, 5E-1], [(int) 1, 5E-1]]]]
        # An earlier bucket opens again.
        TS.DEL s 15 + ==> (int) 2
        TS.RANGE d - + ==> [[(int) 0, 5E-1]]
        TS.ADD s 12 5 ==> (int) 12
        TS.GET d LATEST ==> [(int) 10, 7]
        TS.REVRANGE s 3 7 AGGREGATION twa 10 EMPTY ==> [[(int) 0, 1.1]]
        # A copy has no rules, and a deleted destination ends its rule.
        COPY s c ==> (int) 1
        TS.ADD c 50 1 ==> (int) 50
        TS.GET d ==> [(int) 0, 5E-1]
        DEL d ==> (int) 1
        TS.ADD d 1 1 ==> (int) 1
        TS.ADD s 50 1 ==> (int) 50
        TS.RANGE d - + LATEST ==> [[(int) 1, 1]]
        # The line of `twa` bridges deleted samples.
        TS.ADD w 0 0 ==> (int) 0
        TS.CREATE v ==> OK
        TS.CREATERULE w v AGGREGATION twa 10 ==> OK
        TS.MADD w 5 99 w 20 20 w 24 24 ==> [(int) 5, (int) 20, (int) 24]
        TS.DEL w 5 20 ==> (int) 2
        TS.RANGE v - + LATEST ==> [[(int) 0, 5], [(int) 20, 22]]
        # Expired samples do not come back.
        TS.ALTER s RETENTION 5 ==> OK
        TS.ALTER s RETENTION 0 LABELS room attic ==> OK
        TS.MRANGE - + FILTER room=attic ==> [["s", [], [[(int) 50, 1]]]]
        TS.INCRBY n 1 TIMESTAMP -1 ==> (err) ERR TSDB: invalid timestamp
        TS.INCRBY n 1 TIMESTAMP ==> (err) ERR wrong number of arguments for 'ts.incrby' command
        EXISTS n ==> (int) 0
        # Queries see one database, and need the right to read what they find.
        SELECT 1 ==> OK
        TS.QUERYINDEX room=attic ==> []
        SELECT 0 ==> OK
        ACL SETUSER reader on nopass +@all ~s ==> OK
        b: AUTH reader any ==> OK
        b: TS.QUERYINDEX room=attic ==> ["s"]
        b: TS.MGET FILTER room=hall ==> (err) NOPERM TSDB: no permission to read a key that matches the filter
        "#,
    );
}

/// Compares commands in both protocols. Semicolons separate them too.
fn compare(script: &str) {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    both_protocols(&mut pair, &script.replace("; ", "\n"), "");
    pair.finish();
}

#[test]
fn writes_match_redis_stack() {
    compare(
        r#"
        SET s x; TS.CREATE; TS.CREATE a; TS.CREATE a; TS.CREATE s; TS.GET a; TS.RANGE a - +
        OBJECT ENCODING a; TYPE a; ~size TS.INFO a; ~size TS.INFO a DEBUG; TS.INFO a b c
        TS.CREATE a RETENTION x; TS.CREATE b RETENTION -1; TS.CREATE b RETENTION
        TS.CREATE b CHUNK_SIZE x; TS.CREATE b CHUNK_SIZE 40; TS.CREATE b CHUNK_SIZE 49
        TS.CREATE b CHUNK_SIZE 1048584; TS.CREATE b ENCODING x; TS.CREATE b ENCODING
        TS.CREATE b DUPLICATE_POLICY x; TS.CREATE b DUPLICATE_POLICY; TS.CREATE b IGNORE 1
        TS.CREATE b IGNORE x 1; TS.CREATE b IGNORE 1 nan; TS.CREATE b IGNORE -1 1
        TS.CREATE b IGNORE 1 -1; TS.CREATE b LABELS a ""; TS.CREATE b LABELS "" a
        TS.CREATE b LABELS a b,c; TS.CREATE b LABELS a (b; TS.CREATE b RETENTION x LABELS a ""
        TS.CREATE b IGNORE x x DUPLICATE_POLICY x ENCODING x CHUNK_SIZE x
        TS.CREATE b junk LABELS a 1 a 2 RETENTION 5 odd; TS.MGET WITHLABELS FILTER a=2
        TS.CREATE c RETENTION 100 DUPLICATE_POLICY last IGNORE 5 1.5 UNCOMPRESSED
        TS.ADD c 10 1; TS.ADD c 15 2.5; TS.ADD c 16 2; TS.ADD c 15 2; TS.ADD c 17 2 ON_DUPLICATE sum
        TS.MADD c 18 2; TS.INCRBY c 1 TIMESTAMP 19; TS.ADD c 200 2; TS.ADD c 99 1; TS.ADD c 100 1
        TS.RANGE c - +; TS.ADD a 1; TS.ADD s 1 1; TS.ADD s x 1; TS.ADD a x x; TS.ADD a -1 1
        TS.ADD a 1 inf; TS.ADD a 1 1e400; TS.ADD a 1 1e-400; TS.ADD a 2 +1
        TS.ADD a 3 0x10; TS.ADD a 4 .5; TS.ADD a 4 5.; TS.ADD a 4 01; TS.ADD a 4 ""; TS.ADD a 4 -
        TS.ADD a 4 1e; TS.ADD a 4 1E+2x; TS.ADD a 5 -0; TS.ADD a 6 1e-310; TS.ADD a 7 -0.25
        TS.MADD a 8 1e15 a 9 1e16 a 10 12345678901234568 a 11 12345678901234570 a 12 1e300
        TS.ADD a +15 1; TS.ADD a 9223372036854775808 1; TS.ADD a 9 1; TS.ADD a 9 1 ON_DUPLICATE x
        TS.ADD a 9 1 ON_DUPLICATE; TS.ADD a 20 1 RETENTION x; TS.ADD n 1 1 RETENTION x; EXISTS n
        TS.ADD n 1 1 ON_DUPLICATE x; ~near 5000 TS.ADD n * 1; TS.MADD a 1 1 a
        TS.MADD no 1 1 s 1 1 a x 1 a -1 1 a 1 x a 9 1 a 30 1 no x x; TS.RANGE a - +
        TS.INCRBY a; TS.INCRBY s x; TS.INCRBY a x; TS.INCRBY a nan; TS.INCRBY a 1 TIMESTAMP x
        TS.INCRBY a 1 TIMESTAMP 5; TS.INCRBY a 0x10 TIMESTAMP 30; TS.DECRBY a +5 TIMESTAMP 31
        TS.DECRBY a inf TIMESTAMP 32; TS.RANGE a 30 +; TS.INCRBY i x RETENTION x
        ~near 5000 TS.INCRBY i 1; ~near 5000 TS.DECRBY i 1 TIMESTAMP *
        TS.MADD n 2 1e308 n 3 1.5e308; TS.RANGE n 2 3 AGGREGATION avg 10
        TS.ALTER no; TS.ALTER no RETENTION x; TS.ALTER s; TS.ALTER a; TS.ALTER a ENCODING x
        TS.ALTER b LABELS x y; TS.QUERYINDEX a=2; TS.QUERYINDEX x=y; TS.ALTER b LABELS
        TS.QUERYINDEX x=y; TS.DEL a 1; TS.DEL no 1 2; TS.DEL no x 2; TS.DEL s 1 2; TS.DEL a 1 -2
        TS.DEL a 5 1; TS.DEL a 3 9; TS.DEL a - +; TS.GET a; TS.INCRBY a 2 TIMESTAMP 1; TS.GET a
        TS.GET no x; TS.GET s; TS.GET a x; TS.GET a LATEST; TS.GET a LATEST x; TS.INFO no; TS.INFO s
        "#,
    );
}

#[test]
fn queries_match_redis_stack() {
    let ranges = "-; x x; - x; 20 10; - + junk; - + COUNT; - + COUNT x; - + COUNT 0; - + ALIGN 1; \
        - + ALIGN; - + ALIGN x; - + ALIGN start; - + EMPTY; - + AGGREGATION avg; \
        - + AGGREGATION x 0; - + AGGREGATION avg 0; - + AGGREGATION count 10 COUNT 2; \
        - + ALIGN start AGGREGATION sum 10; - + ALIGN + AGGREGATION sum 10; \
        1 49 ALIGN END AGGREGATION sum 10; 1 49 ALIGN - AGGREGATION sum 10; \
        - + EMPTY AGGREGATION sum 10; - + AGGREGATION sum 10 x EMPTY; \
        - + BUCKETTIMESTAMP + AGGREGATION sum 10; - + AGGREGATION sum 10 BUCKETTIMESTAMP; \
        - + AGGREGATION sum 10 BUCKETTIMESTAMP x; - + AGGREGATION sum 9 BUCKETTIMESTAMP mid EMPTY; \
        - + ALIGN 7 AGGREGATION sum 10 EMPTY BUCKETTIMESTAMP end; - + FILTER_BY_VALUE 1; \
        - + FILTER_BY_VALUE x 1; - + FILTER_BY_VALUE 1 x; - + FILTER_BY_VALUE -inf +2; \
        - + FILTER_BY_TS -1; - + FILTER_BY_TS 17 5 5 -1 12; - + FILTER_BY_TS x ALIGN x COUNT x";
    let filters = "x; t=; t!=x; t=x; t=(x,y); t=(); t=x v!=(); t=(x; t=(x,); =x; t==x; t=x=y; \
        t=x,y; t=x v=; t=x v!=; t=x u!=(1,3); t=x !=; t=x u!=1!2; T=x; t=(x)y";
    let groups = "GROUPBY; GROUPBY t; GROUPBY t x sum; GROUPBY t REDUCE x; GROUPBY t REDUCE twa; \
        GROUPBY t REDUCE sum x; GROUPBY v REDUCE SUM; GROUPBY T REDUCE sum; WITHLABELS";
    let labels = "WITHLABELS; SELECTED_LABELS; SELECTED_LABELS a WITHLABELS; \
        SELECTED_LABELS t U __source__ LATEST; SELECTED_LABELS u COUNT 1";
    let each = |form: &str, list: &str| {
        list.split("; ").map(|item| form.replace('%', item) + "\n").collect::<String>()
    };
    compare(
        &[
            "TS.CREATE a LABELS t x u 1; TS.MADD a 5 1 a 12 2 a 17 3 a 45 4; SET s x
            TS.CREATE b LABELS t x u 2 v 1; TS.MADD b 5 10 b 13 20; TS.CREATE c LABELS t y
            TS.RANGE no x x; TS.RANGE s - +; TS.MGET a b; TS.MGET a FILTER; TS.MRANGE - + a
            TS.MRANGE - + FILTER; TS.MRANGE x + FILTER x; TS.MRANGE - + FILTER GROUPBY t REDUCE sum
            TS.MRANGE - + GROUPBY t REDUCE sum FILTER t=x; MULTI; TS.MGET FILTER t=x; EXEC\n",
            &each("TS.RANGE a %; TS.MRANGE % FILTER t=x", ranges),
            &each("TS.QUERYINDEX %; TS.MGET FILTER %", filters),
            &each("TS.MREVRANGE - + FILTER t=x %", groups),
            &each("TS.MGET % FILTER t=(x,y); TS.MRANGE - + % FILTER t=(x,y)", labels),
            &each("TS.MRANGE - + % FILTER t=(x,y) GROUPBY t REDUCE Std.S", labels),
        ]
        .concat(),
    );
}

/// Rules in a transaction, in a script, and across renamed and deleted keys.
const RULES: &str = r#"
    TS.CREATE a LABELS k a; TS.CREATE d LABELS k d; TS.CREATE e LABELS k e; SET s x
    TS.CREATERULE a d AGGREGATION avg; TS.CREATERULE a d x avg 10; TS.CREATERULE a d AGGREGATION x 1
    TS.CREATERULE a d AGGREGATION x x; TS.CREATERULE a d AGGREGATION avg 0
    TS.CREATERULE a d AGGREGATION avg 1 -1; TS.CREATERULE a d AGGREGATION avg 1 1 1
    TS.CREATERULE no no AGGREGATION avg 1; TS.CREATERULE no d AGGREGATION avg 1
    TS.CREATERULE a no AGGREGATION avg 1; TS.CREATERULE a s AGGREGATION avg 1
    TS.CREATERULE a d AGGREGATION sum 10 13; TS.CREATERULE e d AGGREGATION avg 1
    TS.CREATERULE d no AGGREGATION avg 1; TS.CREATERULE e a AGGREGATION avg 1
    TS.DELETERULE no d; TS.DELETERULE a s; TS.DELETERULE s a; TS.DELETERULE d a
    MULTI; TS.CREATERULE a e AGGREGATION avg 7; TS.ADD a 1 1; TS.ADD a 15 2; TS.GET e LATEST; EXEC
    MULTI; TS.MADD a 25 3 a 2 4; TS.DEL a 15 15; EXEC; TS.MRANGE - + LATEST FILTER k=(a,d,e)
    EVAL "return redis.call('TS.ADD', KEYS[1], 35, 5)" 1 a
    EVAL "return redis.call('TS.INCRBY', 'a', 1, 'TIMESTAMP', 45)" 0
    RENAME a a2; TS.ADD a2 55 6; RENAME d d2; TS.ADD a2 65 7; TS.MGET LATEST FILTER k=(d,e)
    MULTI; RENAME a2 a; RENAME d2 d; TS.ADD a 75 8; EXEC; TS.MRANGE - + LATEST FILTER k=(a,d,e)
    TS.ALTER a RETENTION 25; TS.DEL a 0 5; TS.DEL a 52 52; TS.DEL a 65 65
    DEL e; TS.DELETERULE a e; TS.CREATE e LABELS k e; TS.ADD a 85 9; TS.RANGE e - + LATEST
    TS.CREATERULE a e AGGREGATION max 5; TS.DELETERULE a d; TS.MADD a 95 1 a 105 2
    TS.MRANGE - + LATEST FILTER k=(a,d,e)
"#;

#[test]
fn compaction_rules_match_redis_stack() {
    compare(&format!("{RULES} SET a x; TS.GET e LATEST; TS.CREATERULE d e AGGREGATION min 1"));
}

/// Random commands on three sources `s*`, their destinations `d*`, and two plain series `p*`.
struct Workload {
    rng: Rng,
    /// No sample is newer, and no deletion on a source reaches its newest sample.
    clock: u64,
}

impl Workload {
    fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed), clock: 100 }
    }

    fn pick<'a>(&mut self, items: &[&'a str]) -> &'a str {
        items[self.rng.below(items.len() as u64) as usize]
    }

    fn setup(&mut self) -> Vec<String> {
        let mut lines = vec![
            "TS.CREATE s0 CHUNK_SIZE 128 DUPLICATE_POLICY last LABELS all 1 g a".into(),
            "TS.CREATE s1 ENCODING uncompressed DUPLICATE_POLICY sum LABELS all 1 g a".into(),
            "TS.CREATE s2 RETENTION 300 DUPLICATE_POLICY min LABELS all 1 g b".into(),
            "TS.CREATE p0 DUPLICATE_POLICY last IGNORE 9 5 LABELS all 1 g b".into(),
            "TS.CREATE p1 IGNORE 9 5 LABELS all 1".into(),
        ];
        for (n, aggregator) in AGGREGATORS.iter().chain(&["twa"; 2]).enumerate() {
            let width = 5 + self.rng.below(40);
            let align = self.rng.below(50);
            lines.push(format!("TS.CREATE d{n} LABELS all 1 rule {n}"));
            let rule = format!("AGGREGATION {aggregator} {width} {align}");
            let source = if *aggregator == "twa" { 1 } else { n % 3 };
            lines.push(format!("TS.CREATERULE s{source} d{n} {rule}"));
        }
        lines
    }

    fn writes(&mut self) -> Vec<String> {
        let key = self.pick(&["s0", "s0", "s0", "s1", "s2", "p0", "p1"]);
        let value = (self.rng.below(200) as f64 - 50.0) / 10.0;
        let past = self.clock.saturating_sub(self.rng.below(400).pow(2) / 100);
        let step = self.rng.below(12);
        self.clock += step;
        let now = self.clock;
        vec![match self.rng.below(20) {
            0 if key != "s1" => {
                self.clock += 1;
                let end = now.min(past + self.rng.below(60));
                let newest = format!("TS.ADD {key} {} 1", now + 1);
                return vec![newest, format!("TS.DEL {key} {past} {end}")];
            }
            1 | 2 => format!("TS.ADD {key} {past} {value}"),
            3 => {
                let policy = self.pick(&["block", "first", "last", "min", "max", "sum"]);
                format!("TS.ADD {key} {past} {value} ON_DUPLICATE {policy}")
            }
            4 | 5 => format!("TS.MADD {key} {now} {value} s1 {now} 1 s0 {past} 2"),
            6 => format!("TS.{} {key} {value} TIMESTAMP {now}", self.pick(&["INCRBY", "DECRBY"])),
            _ => format!("TS.ADD {key} {now} {value}"),
        }]
    }

    fn read(&mut self) -> String {
        let from = 60 + self.rng.below(self.clock);
        let to = from + self.rng.below(40).pow(2);
        let reverse = self.pick(&["", "REV"]);
        let aggregator = self.pick(&AGGREGATORS);
        let times = format!("FILTER_BY_TS {} {} {}", from + 1, from + 9, from + 4);
        let filter = self.pick(&["", "", "", "FILTER_BY_VALUE 0 9", &times]);
        let filter = if aggregator == "twa" { "" } else { filter };
        let empty = if reverse.is_empty() { self.pick(&["", "EMPTY"]) } else { "" };
        let width = 1 + self.rng.below(50);
        let align = self.rng.below(99);
        let mark = self.pick(&["-", "+", "~"]);
        let buckets = format!(
            "ALIGN {align} AGGREGATION {aggregator} {width} BUCKETTIMESTAMP {mark} {empty}"
        );
        let buckets = self.pick(&["", &buckets, &buckets]);
        let latest = self.pick(&["", "LATEST"]);
        let count = self.pick(&["", "", "COUNT 3"]);
        // In reverse, the reference may return no buckets if the open one is after the range.
        let latest = if reverse.is_empty() || buckets.is_empty() { latest } else { "" };
        let range = format!("{from} {to} {latest} {filter} {count} {buckets}");
        let key = self.pick(&["s0", "s0", "s1", "s2", "p0", "p1", "d0", "d12"]);
        match self.rng.below(8) {
            0 => "TS.MGET LATEST FILTER all=1".into(),
            1 => format!("TS.M{reverse}RANGE {range} FILTER all=1 rule="),
            2 => {
                let reducer = self.pick(&AGGREGATORS[..8]);
                format!("TS.M{reverse}RANGE {range} FILTER all=1 GROUPBY g REDUCE {reducer}")
            }
            _ => format!("TS.{reverse}RANGE {key} {range}"),
        }
    }

    fn write_to(&mut self, count: usize, mut run: impl FnMut(&str)) {
        for line in (0..count).flat_map(|_| self.writes()) {
            run(&line);
        }
    }
}

/// All series with their samples, open buckets and settings. Sizes in memory are left out.
fn state(client: &mut Client) -> Vec<Value> {
    let mut state = Vec::new();
    let (Value::Array(keys) | Value::Set(keys)) = client.line("TS.QUERYINDEX all=1") else {
        panic!("no list of keys")
    };
    for key in keys {
        state.push(client.line(&format!("TS.RANGE {} - + LATEST", show(&key))));
        let mut fields = match client.line(&format!("TS.INFO {}", show(&key))) {
            Value::Map(pairs) => pairs.into_iter().map(|(name, it)| [name, it]).collect(),
            Value::Array(items) => items.as_chunks::<2>().0.to_vec(),
            other => panic!("{other:?}"),
        };
        fields.retain(|[name, _]| !["memoryUsage", "chunkCount"].contains(&show(name).as_str()));
        for [name, value] in &mut fields {
            // Redis Stack shows null for the default policy.
            if show(name) == "duplicatePolicy" && ["block", "(nil)"].contains(&show(value).as_str())
            {
                *value = Value::Null;
            }
        }
        state.extend(fields.concat());
    }
    state
}

fn assert_same_state(ours: &mut Client, theirs: &mut Client) {
    let ours = state(ours);
    let theirs = state(theirs);
    assert_eq!(ours.len(), theirs.len());
    for (ours, theirs) in ours.iter().zip(&theirs) {
        assert_eq!(show(ours), show(theirs));
    }
}

#[test]
fn random_commands_match_redis_stack() {
    let seed = PrintSeed(seed());
    let mut pair = crate::recorded_pair(&STACK, &[]);
    for (resp, more) in [(Resp::Two, 0), (Resp::Three, 1)] {
        pair.restart(resp, "random");
        let mut work = Workload::new(seed.0.wrapping_add(more));
        pair.script(&work.setup().join("\n"));
        for _ in 0..600 {
            work.write_to(2, |line| pair.run(&words(line), &[]));
            pair.run(&words(&work.read()), &[]);
        }
        let (ours, theirs) = pair.client("a");
        assert_same_state(ours, theirs);
    }
    pair.finish();
}

fn restore(from: &mut Client, to: &mut Client, key: &str) {
    let Value::Bulk(payload) = from.cmd(&["DUMP", key]) else { panic!("no payload for {key}") };
    let reply = to.cmd(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"]);
    assert_eq!(show(&reply), "OK", "{key}");
}

/// The reference leaves rules out of its payloads. Its files have them: see the test of replicas.
#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn payloads_cross_in_both_directions() {
    let pair = &mut Pair::start(&STACK, &[]);
    let (ours, theirs) = pair.client("a");
    let mut work = Workload::new(seed());
    let setup = work.setup();
    setup.iter().for_each(|line| _ = ours.line(line));
    work.write_to(1500, |line| _ = ours.line(line));
    let keys = Vec::from_iter(setup.iter().filter_map(|it| it.strip_prefix("TS.CREATE ")));
    let keys = Vec::from_iter(keys.iter().filter_map(|it| it.split(' ').next()));
    for key in &keys {
        restore(ours, theirs, key);
    }
    for key in &keys {
        let range = format!("TS.RANGE {key} - +");
        assert_eq!(ours.line(&range), theirs.line(&range), "{key}");
    }
    work.write_to(500, |line| _ = theirs.line(line));
    for key in &keys {
        restore(theirs, ours, key);
    }
    let all = "TS.MRANGE - + WITHLABELS FILTER all=1";
    assert_eq!(ours.line(all), theirs.line(all));
}

/// Writes before and after a replica joins, so that both a file and the stream carry rules.
fn replicate(primary: &Server, replica: &Server) -> (Client, Client) {
    let mut writer = primary.client();
    let mut reader = replica.client();
    let mut work = Workload::new(seed());
    work.setup().iter().for_each(|line| _ = writer.line(line));
    writer.line("TS.CREATE empty LABELS all 1");
    work.write_to(1500, |line| _ = writer.line(line));
    reader.line(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    let is_up = |reader: &mut Client| reader.info("replication", "master_link_status") == "up";
    wait_until("the link to the primary", || is_up(&mut reader));
    work.write_to(500, |line| _ = writer.line(line));
    let more = "TS.ALTER a LABELS all 1; TS.ALTER d LABELS all 1; TS.ALTER e LABELS all 1
        TS.ADD empty 1 1; TS.ADD a * 1; TS.MADD p1 * 1 no 1 1 p1 -1 1";
    let script = format!("{RULES}{more}").replace("; ", "\n");
    script.lines().filter(|line| !line.trim().is_empty()).for_each(|line| _ = writer.line(line));
    assert_eq!(writer.integer("WAIT 1 10000"), 1);
    (writer, reader)
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn series_replicate_to_and_from_redis_stack() {
    let ours = Server::ochre(DEBUG);
    let theirs = Server::start(&STACK, DEBUG);
    let (mut writer, mut reader) = replicate(&ours, &theirs);
    writer.line("TS.INCRBY now 1 LABELS all 1");
    writer.line("TS.DECRBY now 2 RETENTION 9 TIMESTAMP *");
    assert_eq!(writer.integer("WAIT 1 10000"), 1);
    assert_same_state(&mut writer, &mut reader);

    let ours = Server::ochre(DEBUG);
    let theirs = Server::start(&STACK, DEBUG);
    let (mut writer, mut reader) = replicate(&theirs, &ours);
    assert_same_state(&mut reader, &mut writer);
}

#[test]
fn a_replica_and_the_append_only_file_reach_the_same_digest() {
    let primary = Server::ochre(&[DEBUG, &["--appendonly", "yes"]].concat());
    let replica = Server::ochre(DEBUG);
    let (mut writer, mut reader) = replicate(&primary, &replica);
    // RESTORE keeps a rule, whichever end comes first.
    let before = state(&mut writer);
    for key in &["s0", "d0", "d1", "s1"] {
        restore(&mut reader, &mut writer, key);
    }
    assert_eq!(format!("{:?}", state(&mut writer)), format!("{before:?}"));
    for line in ["TS.INCRBY s0 1", "TS.DECRBY s1 1 TIMESTAMP *", "DEL d2", "TS.ADD s2 * 1"] {
        writer.line(line);
    }
    assert_eq!(writer.integer("WAIT 1 10000"), 1);
    let digest = writer.shown("DEBUG DIGEST");
    assert_eq!(reader.shown("DEBUG DIGEST"), digest);

    // The replica would resynchronize after DEBUG LOADAOF, and its snapshot would fail DEBUG RELOAD.
    drop(replica);
    for line in ["DEBUG LOADAOF", "DEBUG RELOAD"] {
        assert_eq!(writer.shown(line), "OK");
        assert_eq!(writer.shown("DEBUG DIGEST"), digest, "{line}");
    }
}

/// The rule is not there when the transaction or script takes its locks.
#[test]
fn a_restored_rule_works_within_the_same_transaction_or_script() {
    const SCRIPT: &str = "redis.call('RESTORE', KEYS[1], 0, ARGV[1]) \
        redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('TS.ADD', KEYS[2], 10, 0)";
    let server = Server::ochre(&[]);
    let mut client = server.client();
    for n in 0..10 {
        let [old, new, sums] = ["old", "new", "sums"].map(|name| format!("{name}{n}"));
        client.line(&format!("TS.CREATE {sums}"));
        client.line(&format!("TS.CREATE {old}"));
        client.line(&format!("TS.CREATERULE {old} {sums} AGGREGATION sum 10"));
        client.line(&format!("TS.ADD {old} 1 7"));
        let payload = client.cmd(&["DUMP", &old]).bytes().unwrap().to_vec();
        client.cmd(&["DEL", &old]);
        if n % 2 == 0 {
            client.cmd(&[
                b"EVAL",
                SCRIPT.as_bytes(),
                b"2",
                old.as_bytes(),
                new.as_bytes(),
                &payload,
            ]);
        } else {
            client.line("MULTI");
            client.cmd(&[b"RESTORE", old.as_bytes(), b"0", &payload]);
            client.cmd(&["RENAME", &old, &new]);
            client.cmd(&["TS.ADD", &new, "10", "0"]);
            client.line("EXEC");
        }
        assert_eq!(client.shown(&format!("TS.GET {sums}")), "[(int) 0, 7]", "{n}");
    }
}

#[test]
fn the_servers_defaults_apply_and_a_replay_does_not_depend_on_them() {
    let module = ["--loadmodule", "redistimeseries.so", "DUPLICATE_POLICY", "sum"];
    let server = Server::ochre(&[DEBUG, &["--appendonly", "yes"], &module].concat());
    let mut client = server.client();
    for line in [
        "TS.ADD all 1 1",
        "CONFIG SET ts-encoding uncompressed",
        "TS.CREATE bare COMPRESSED",
        "CONFIG SET ts-retention-policy 10",
        "TS.CREATE short LABELS a b",
        "TS.INCRBY own 1 TIMESTAMP 1 DUPLICATE_POLICY max",
        "TS.MADD all 1 2 short 1 1 own 1 5 all 50 1 short 50 1",
        "TS.ADD short 50 3",
    ] {
        assert_eq!(client.line(line).error(), None, "{line}");
    }
    let samples = |client: &mut Client| {
        ["all", "short", "own"].map(|key| client.shown(&format!("TS.RANGE {key} - +")))
    };
    let expected = ["[[(int) 1, 3], [(int) 50, 1]]", "[[(int) 50, 4]]", "[[(int) 1, 5]]"];
    assert_eq!(samples(&mut client), expected);
    assert!(client.shown("TS.INFO short").contains("uncompressed"));
    assert!(!client.shown("TS.INFO bare").contains("uncompressed"));
    client.line("CONFIG SET ts-retention-policy 1 ts-duplicate-policy block");
    assert_eq!(client.shown("CONFIG SET ts-chunk-size-bytes 128"), "OK");
    let digest = client.shown("DEBUG DIGEST");
    assert_eq!(client.shown("DEBUG LOADAOF"), "OK");
    assert_eq!(
        (samples(&mut client), client.shown("DEBUG DIGEST")),
        (expected.map(Into::into), digest)
    );
}

#[test]
fn a_replay_with_another_duplicate_policy_ignores_no_stored_sample() {
    let server = Server::ochre(&[DEBUG, &["--appendonly", "yes"]].concat());
    let mut client = server.client();
    client.line("TS.ADD s 1 1 IGNORE 5 5");
    client.line("TS.ADD s 2 1");
    client.line("CONFIG SET ts-duplicate-policy last");
    assert_eq!(client.shown("DEBUG LOADAOF"), "OK");
    assert_eq!(client.shown("TS.GET s"), "[(int) 2, 1]");
}

/// Redis Stack would crash on such a rule in its own type.
#[test]
fn a_rule_that_counts_nan_is_saved_under_another_type_name() {
    let server = Server::ochre(DEBUG);
    let mut client = server.client();
    let type_id = |client: &mut Client| client.line("DUMP s").bytes().unwrap()[..10].to_vec();
    client.line("TS.CREATE s");
    client.line("TS.CREATE d");
    let portable = type_id(&mut client);
    for aggregator in ["countNaN", "countAll"] {
        client.line(&format!("TS.CREATERULE s d AGGREGATION {aggregator} 10"));
        assert_eq!(client.shown("DEBUG RELOAD"), "OK");
        assert_ne!(type_id(&mut client), portable);
        assert_eq!(client.shown("TYPE s"), "TSDB-TYPE");
        assert_eq!(client.shown("TS.DELETERULE s d"), "OK");
        assert_eq!(type_id(&mut client), portable);
    }
}

/// No reference here has these: the replies follow the documentation of Redis 8.8.
#[test]
fn nan_and_several_aggregators_follow_the_documentation() {
    check_pinned(
        Resp::Two,
        r#"
        TS.CREATE s LABELS l v ==> OK
        TS.CREATE d ==> OK
        TS.CREATERULE s d AGGREGATION avg 10 ==> OK
        TS.MADD s 1 1 s 2 NaN s 3 3 s 11 nan s 21 5 ==> [(int) 1, (int) 2, (int) 3, (int) 11, (int) 21]
        TS.RANGE s 2 3 ==> [[(int) 2, NaN], [(int) 3, 3]]
        TS.RANGE d - + ==> [[(int) 0, 2]]
        TS.RANGE s - + AGGREGATION count 10 ==> [[(int) 0, 2], [(int) 20, 1]]
        TS.RANGE s - 19 AGGREGATION max,countNaN,countAll 10 ==> [[(int) 0, 3, 1, 3], [(int) 10, NaN, 1, 1]]
        TS.MREVRANGE - + COUNT 1 AGGREGATION min,sum 10 FILTER l=v ==> [["s", [], [[(int) 20, 5, 5]]]]
        TS.MRANGE - + AGGREGATION min,sum 10 FILTER l=v GROUPBY l REDUCE max ==> (err) ERR TSDB: GROUPBY is not allowed when multiple aggregators are specified
        TS.ADD s 2 7 ON_DUPLICATE SUM ==> (err) ERR TSDB: Error at upsert, the duplicate policy cannot combine NaN with a number
        TS.ADD s 22 NaN ==> (int) 22
        TS.INCRBY s 1 ==> (err) ERR TSDB: cannot increment/decrement NaN value
        # Empty buckets end at the outermost numbers, even with a filter.
        TS.RANGE s 21 + COUNT 3 AGGREGATION twa 1 EMPTY ==> [[(int) 21, 5]]
        TS.CREATE f ==> OK
        TS.MADD f 15 1 f 25 1 f 35 1 ==> [(int) 15, (int) 25, (int) 35]
        TS.RANGE f - + FILTER_BY_TS 25 COUNT 9 AGGREGATION twa 10 EMPTY ==> [[(int) 10, 1], [(int) 20, 1], [(int) 30, 1]]
        "#,
    );
}

/// RedisTimeSeries ignores all but the first 128.
#[test]
fn every_timestamp_of_a_filter_counts() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    client.line("TS.ADD series 200 1");
    let times = String::from_iter((1..=200).map(|time| format!(" {time}")));
    assert_eq!(
        client.shown(&format!("TS.RANGE series - + FILTER_BY_TS{times}")),
        "[[(int) 200, 1]]"
    );
}
