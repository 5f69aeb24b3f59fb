//! Large arguments, which are read into their final place, among other commands and features.

use ochre_base::rng::Rng;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Server, Value, push_command};

/// Bytes that look like the protocol, so that a wrong offset shows.
fn value(rng: &mut Rng, len: usize) -> Vec<u8> {
    (0..len).map(|_| b"$*0123\r\n"[rng.below(8) as usize]).collect()
}

fn get(client: &mut Client, key: &[u8]) -> Option<Vec<u8>> {
    client.cmd(&[b"GET", key]).bytes().map(<[u8]>::to_vec)
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn arguments_arrive_whole_however_the_stream_is_cut() {
    const LENGTHS: [usize; 8] = [0, 9, 5000, 32_767, 32_768, 65_536, 70_001, 400_000];
    let server = Server::ochre(&[]);
    let mut client = server.client();
    let mut rng = Rng::new(1);
    for _ in 0..60 {
        let [key, first, second] = [(); 3].map(|()| {
            let len = LENGTHS[rng.below(8) as usize];
            value(&mut rng, len)
        });
        let mut stream = Vec::new();
        push_command(&mut stream, &[&b"SET"[..], b"a", &first, b"EX", b"900"]);
        push_command(&mut stream, &[&b"APPEND"[..], b"a", &second]);
        stream.extend_from_slice(b"\r\nMULTI\r\n");
        push_command(&mut stream, &[&b"SET"[..], b"b", &second]);
        stream.extend_from_slice(b"EXEC\r\n");
        push_command(&mut stream, &[&b"MSET"[..], &key, &first, b"c", &second]);
        let mut rest = &stream[..];
        while !rest.is_empty() {
            // Many cuts are close to the end of an argument.
            let boundary = rest.windows(3).position(|it| it == b"\r\nE").unwrap_or(0);
            let len = [rng.below(4) as usize + boundary, rng.below(90_000) as usize];
            let (part, after) = rest.split_at(len[rng.below(2) as usize].clamp(1, rest.len()));
            client.send_raw(part);
            rest = after;
        }
        for _ in 0..6 {
            assert_eq!(client.reply().error(), None);
        }
        assert!(get(&mut client, b"a") == Some([&first[..], &second].concat()));
        assert!(get(&mut client, b"b") == Some(second.clone()));
        assert!(get(&mut client, &key) == Some(first));
        assert!(get(&mut client, b"c") == Some(second));
        assert!(client.integer("TTL a") > 0);
    }
}

#[test]
fn a_command_with_a_large_argument_waits_in_a_pause_and_is_replicated() {
    let primary = Server::ochre(&["--repl-diskless-sync-delay", "0"]);
    let replica = Server::ochre(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    let mut admin = primary.client();
    let mut writer = primary.client();
    wait_until("the link is up", || {
        replica.client().info("replication", "master_link_status") == "up"
    });
    let mut rng = Rng::new(2);
    let first = value(&mut rng, 300_000);
    let second = value(&mut rng, 40_000);
    admin.line("CLIENT PAUSE 600000 WRITE");
    writer.send(&[&b"SET"[..], b"a", &first]);
    wait_until("the writer waits", || admin.info("clients", "blocked_clients") == "1");
    writer.send(&[&b"SET"[..], b"b", &second]);
    admin.line("CLIENT UNPAUSE");
    assert_eq!([writer.reply(), writer.reply()].map(|it| it.error().is_none()), [true; 2]);
    assert_eq!(writer.line("WAIT 1 0"), Value::Integer(1));
    for server in [&primary, &replica] {
        assert!(get(&mut server.client(), b"a") == Some(first.clone()));
        assert!(get(&mut server.client(), b"b") == Some(second.clone()));
    }
}

#[test]
fn a_pipeline_of_arguments_just_below_the_limit_of_the_query_buffer_is_served() {
    let server = Server::ochre(&["--client-query-buffer-limit", "1mb"]);
    let mut client = server.client();
    let mut stream = Vec::new();
    for _ in 0..3 {
        push_command(&mut stream, &[&b"SET"[..], b"a", &vec![b'x'; 1_040_000]]);
    }
    client.send_raw(&stream);
    for _ in 0..3 {
        assert_eq!(client.reply().error(), None);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_large_string_is_not_copied() {
    /// The server allocates an argument of this length at once.
    const LEN: usize = 8 << 20;
    let server = Server::ochre(&[]);
    let peak_bytes = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        1024 * peak.trim().strip_suffix(" kB").unwrap().parse::<usize>().unwrap()
    };
    let mut client = server.client();
    client.cmd(&[&b"SET"[..], b"warm", &vec![b'x'; 100_000]]);
    let before = peak_bytes();
    client.cmd(&[&b"SET"[..], b"a", &vec![b'x'; LEN]]);
    assert_eq!(get(&mut client, b"a").map(|it| it.len()), Some(LEN));
    let growth = peak_bytes() - before;
    assert!(growth < LEN * 7 / 4, "resident memory has grown by {growth} bytes");
}
