//! Fuzzes the bus codec and a cluster node with untrusted messages.

use ochre_base::clock::{Now, SteadyTime, Ticks, UnixTime};
use ochre_cluster::wire::Message;
use ochre_cluster::{Config, Input, Machine};

const FILE: &str = "\
78fa5d0412d8d52c0374d989ad7794e58015eaf1 127.0.0.1:22003@32003 master - 0 0 2 connected 0-5000
b47f88489104007273c4910a9e778ebd1b3d9ba6 127.0.0.1:22001@32001 myself,master - 0 0 1 connected 5001-16383
vars currentEpoch 2 lastVoteEpoch 1
";

/// Feeds the input to the bus codec and to a cluster node.
pub fn check(data: &[u8]) {
    if let Ok(message) = Message::parse(data) {
        assert_eq!(Message::parse(&message.encode()).as_ref(), Ok(&message));
    }
    let now = Now {
        unix_ms: UnixTime::from_millis(1_797_000_000_000),
        steady_ms: SteadyTime::from_millis(1_797_000_000_000),
        unix_us: 0,
        ticks: Ticks::from_nanos(9_000_000_000),
    };
    let mut machine = Machine::new(Config::default(), Some(FILE), 1, now).expect("a valid file");
    let ip = [10, 0, 0, 7].into();
    machine.handle(now, Input::Opened { link: 2, local: ip, peer: ip });
    machine.handle(now, Input::Received { link: 2, bytes: data });
    machine.handle(now, Input::Tick);
}
