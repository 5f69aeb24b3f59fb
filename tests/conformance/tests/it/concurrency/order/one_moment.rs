//! A command sees one time and one verdict on memory: R2.4, G2.

use ochre_testkit::Value;

use super::{clients, load, pipeline, rounds, server};
use crate::at_once;
use crate::support::strings_of;

/// Lua code that sets `now` to the microseconds of TIME, as text.
const NOW: &str = "local time = redis.call('time') \
                   local now = time[1] .. string.format('%06d', tonumber(time[2]))";

/// R2.4, G2: consecutive scripts see different microseconds, so a rate limiter can use them as
/// members.
#[test]
fn a_sliding_window_admits_exactly_its_limit() {
    let server = server("1", &[]);
    let [mut client] = clients(&server);
    let limiter = format!(
        "{NOW} if redis.call('zcard', KEYS[1]) >= 100 then return 0 end \
         redis.call('zadd', KEYS[1], now, now) return 1"
    );
    let request = format!("EVALSHA {} 1 window", load(&mut client, &limiter));
    let replies = pipeline(&mut client, &[request.as_str(); 300]);
    let admitted: i64 = replies.iter().map(|reply| reply.integer().unwrap()).sum();
    assert_eq!(admitted, 100);
}

/// R2.4, G2: of two scripts on one key, the later one never has the earlier time.
#[test]
fn time_never_goes_back_for_the_scripts_of_one_key() {
    let server = server("4", &[]);
    let [mut client] = clients(&server);
    let script = format!("{NOW} return redis.call('rpush', KEYS[1], now)");
    let request = format!("EVALSHA {} 1 times", load(&mut client, &script));
    at_once(
        4,
        || server.client(),
        |_, mut client| {
            for _ in rounds(30) {
                pipeline(&mut client, &[request.as_str(); 100]);
            }
        },
    );
    let times = strings_of(&client.line("LRANGE times 0 -1"));
    let times: Vec<i64> = times.iter().map(|time| time.parse().unwrap()).collect();
    let step = times.windows(2).map(|pair| pair[1] - pair[0]).min().unwrap();
    assert!(step >= 0, "time went back by {} microseconds", -step);
}

/// R2.4, G2: a script in a transaction does not get OOM for the memory that an earlier command of
/// the transaction took.
#[test]
fn a_transaction_in_a_full_cache_runs_completely() {
    let server = server("1", &["--maxmemory-policy", "allkeys-lru"]);
    let [mut client] = clients(&server);
    let script = load(&mut client, "return redis.call('set', KEYS[1], 'x')");
    for number in 0..200 {
        client.line(&format!("SET old{number} <x*20000>"));
    }
    let used = client.info("memory", "used_memory");
    assert_eq!(client.shown(&format!("CONFIG SET maxmemory {used}")), "OK");
    for round in 0..100 {
        client.line("MULTI");
        client.line(&format!("SET new{round} <x*100000>"));
        client.line(&format!("EVALSHA {script} 1 small{round}"));
        let reply = client.line("EXEC");
        // A transaction may be refused, but only as a whole.
        if reply.error().is_none() {
            let ok = Value::Status(b"OK".to_vec());
            let shown = ochre_testkit::line::show(&reply);
            assert!(reply == Value::Array(vec![ok; 2]), "round {round}: {shown}");
        }
    }
    assert_ne!(client.info("stats", "evicted_keys"), "0");
}
