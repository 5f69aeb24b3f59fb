//! Clients that check that replies, messages, invalidations and the elements for blocked clients
//! arrive exactly once and in order.

use super::actor::{Actor, Kind, Round};
use super::connection::{
    Connection, Failure, Outcome, accept, elements, ensure, no_effect, number, numbers, texts,
};
use super::data::{ACCOUNTS, BUSY_LOOP, SLOW_READ};
use ochre_testkit::Value;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};

/// Each row has a name, the mean pause in milliseconds, and one step for each thread.
pub(super) const CLIENTS: &[Kind] = &[
    Kind::new("queue", 2, &[push, move_token, pop, pop]).with_final_check(drain_queues),
    Kind::new("stream", 2, &[add_entry, read_group, read_group]).with_final_check(drain_stream),
    Kind::new("cache", 2, &[write_version, cache_by_key, cache_by_prefix]),
    Kind::new("pubsub", 2, &[publish, publish, listen]),
    Kind::new("unsubscribe", 2, &[publish_burst, unsubscribe]),
    Kind::new("farewell", 20, &[write_and_close]),
];

/// Number of keys that the `cache` clients use.
const CACHED_KEYS: usize = 6;

/// The records that these clients share.
#[derive(Default)]
pub(super) struct Records {
    queue: Tokens,
    stream: Tokens,
    /// The latest version of each cached key that was sent to the server.
    sent: [AtomicI64; CACHED_KEYS],
    /// The latest version of each cached key that the server acknowledged.
    acknowledged: [AtomicI64; CACHED_KEYS],
    is_subscribed: AtomicBool,
}

/// The number of times that each token was produced, minus the times that it was consumed.
#[derive(Default)]
struct Tokens(Mutex<BTreeMap<i64, i64>>);

impl Tokens {
    fn produced(&self, token: i64) {
        *self.0.lock().unwrap().entry(token).or_default() += 1;
    }

    fn consumed(&self, tokens: &[i64]) {
        let mut balances = self.0.lock().unwrap();
        for &token in tokens {
            *balances.entry(token).or_default() -= 1;
        }
    }

    fn check_each_consumed_once(&self) -> Outcome {
        let balances = self.0.lock().unwrap();
        let with_sign = |sign| -> Vec<_> {
            balances.iter().filter(|(_, n)| n.signum() == sign).map(|(t, _)| t).take(6).collect()
        };
        let lost = with_sign(1);
        let extra = with_sign(-1);
        ensure(lost.is_empty() && extra.is_empty(), || {
            format!("tokens were lost ({lost:?}) or consumed too often ({extra:?})")
        })
    }
}

/// Returns the next number of a sequence that starts at 1.
fn next_token(me: &mut Actor) -> i64 {
    let token = me.memory.entry("token".into()).or_default();
    *token += 1;
    *token
}

/// Runs `command key arguments` alone, in a slow transaction, or in a script that may be slow.
fn write_somehow(me: &mut Actor, c: &mut Connection, command: [&str; 3]) -> Outcome {
    let [name, key, arguments] = command;
    let reply = match me.below(4) {
        0 => {
            let script = format!("redis.call('{name}', KEYS[1], unpack(ARGV, 2)) {BUSY_LOOP}");
            c.call(&format!("EVAL \"{script}\" 1 {key} {} {arguments}", me.iterations()))
        }
        1 => c.exec(&[&command.join(" "), SLOW_READ]),
        _ => c.call(&command.join(" ")),
    };
    reply.map(drop)
}

/// Pushes a growing token to one of two queues.
fn push(me: &mut Actor, c: &mut Connection) -> Outcome {
    let queue = me.pick(&["queue:0", "queue:1"]);
    let token = next_token(me);
    write_somehow(me, c, ["RPUSH", queue, &token.to_string()])?;
    me.round.delivery.queue.produced(token);
    Ok(())
}

/// Waits for a token and moves it to a third queue. A kill must not lose the token.
fn move_token(me: &mut Actor, c: &mut Connection) -> Outcome {
    me.allow_kill(c)?;
    let reply = c.call(&format!("BLMOVE queue:{} queue:moved LEFT RIGHT 0.05", me.below(2)))?;
    if reply.is_null() { no_effect("the queue is empty") } else { Ok(()) }
}

/// Waits for tokens. Those of the first two queues arrive in order.
fn pop(me: &mut Actor, c: &mut Connection) -> Outcome {
    let command = me.pick(&[
        "BLPOP queue:0 queue:1 queue:moved 0.002",
        "BLPOP queue:0 queue:1 queue:moved 0.05",
        "BLMPOP 0.02 2 queue:moved queue:0 LEFT COUNT 3",
        "BLMPOP 0.02 2 queue:moved queue:1 LEFT COUNT 3",
    ]);
    let reply = c.call(command)?;
    let [queue, tokens] = elements(&reply) else { return no_effect("the queues are empty") };
    let queue = texts(queue).concat();
    let tokens = numbers(tokens)?;
    me.round.delivery.queue.consumed(&tokens);
    for token in tokens {
        let previous = me.memory.insert(queue.clone(), token).unwrap_or(0);
        let is_in_order = token > previous || queue == "queue:moved";
        ensure(is_in_order, || format!("{queue} returned {token} after {previous}"))?;
    }
    Ok(())
}

fn drain_queues(round: &Round, c: &mut Connection) -> Outcome {
    for queue in ["queue:0", "queue:1", "queue:moved"] {
        round.delivery.queue.consumed(&numbers(&c.call(&format!("LRANGE {queue} 0 -1"))?)?);
    }
    round.delivery.queue.check_each_consumed_once()
}

fn add_entry(me: &mut Actor, c: &mut Connection) -> Outcome {
    let token = next_token(me);
    write_somehow(me, c, ["XADD", "events", &format!("* token {token}")])?;
    me.round.delivery.stream.produced(token);
    Ok(())
}

/// Waits for entries as one of the consumers of a group, and acknowledges most of them.
fn read_group(me: &mut Actor, c: &mut Connection) -> Outcome {
    let timeout = me.pick(&[2, 50]);
    let options = format!("consumer-{} COUNT 3 BLOCK {timeout}", me.number);
    let ids = consume_entries(me.round, c, &options)?;
    if ids.is_empty() {
        return no_effect("the stream has no new entries");
    }
    if me.below(5) > 0 {
        c.call(&format!("XACK events g {}", ids.join(" ")))?;
    }
    Ok(())
}

/// Reads new entries, records their tokens, and returns their IDs.
fn consume_entries(round: &Round, c: &mut Connection, options: &str) -> Outcome<Vec<String>> {
    let command = format!("XREADGROUP GROUP g {options} STREAMS events >");
    let reply = c.pipeline(&[&command])?.remove(0);
    if reply.error().is_some_and(|error| error.starts_with(b"NOGROUP")) {
        return no_effect("a reload ended the wait");
    }
    // The stream's name is followed by the ID, field and value of each entry.
    let words = texts(&accept(&command, reply)?);
    let mut ids = Vec::new();
    for entry in words.get(1..).unwrap_or_default().as_chunks::<3>().0 {
        round.delivery.stream.consumed(&[number(&entry[2])?]);
        ids.push(entry[0].clone());
    }
    Ok(ids)
}

fn drain_stream(round: &Round, c: &mut Connection) -> Outcome {
    consume_entries(round, c, "last")?;
    round.delivery.stream.check_each_consumed_once()
}

/// Writes a growing version to one of the cached keys, sometimes with a short time to live.
fn write_version(me: &mut Actor, c: &mut Connection) -> Outcome {
    let index = me.below(CACHED_KEYS as u64) as usize;
    let version = next_token(me);
    let expiry = if me.below(4) == 0 { format!("PX {}", 1 + me.below(20)) } else { String::new() };
    me.round.delivery.sent[index].store(version, SeqCst);
    write_somehow(me, c, ["SET", &format!("version:{index}"), &format!("{version} {expiry}")])?;
    me.round.delivery.acknowledged[index].store(version, SeqCst);
    Ok(())
}

fn cache_by_key(me: &mut Actor, c: &mut Connection) -> Outcome {
    c.set_up(&["HELLO 3", "CLIENT TRACKING ON"])?;
    use_cache(me, c)
}

fn cache_by_prefix(me: &mut Actor, c: &mut Connection) -> Outcome {
    c.set_up(&["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX version:"])?;
    use_cache(me, c)
}

/// A version that was replaced before a PING is invalidated before the reply to that PING.
fn use_cache(me: &mut Actor, c: &mut Connection) -> Outcome {
    let records = &me.round.delivery;
    let index = me.below(CACHED_KEYS as u64) as usize;
    let key = format!("version:{index}");
    if !me.memory.contains_key(&key) {
        let get = format!("GET {key}");
        let reply = match me.below(3) {
            0 => elements(&c.exec(&[&get, SLOW_READ])?)[0].clone(),
            _ => c.call(&get)?,
        };
        apply_invalidations(me, c);
        // A missing key stands for any version that has been sent so far.
        let version = numbers(&reply)?.pop().unwrap_or_else(|| records.sent[index].load(SeqCst));
        me.memory.insert(key, version);
    }
    let acknowledged = records.acknowledged.each_ref().map(|version| version.load(SeqCst));
    c.call("PING")?;
    apply_invalidations(me, c);
    for (index, latest) in acknowledged.into_iter().enumerate() {
        let cached = me.memory.get(&format!("version:{index}")).copied().unwrap_or(latest);
        ensure(cached >= latest, || {
            format!("version:{index} is cached as {cached} after {latest} was acknowledged")
        })?;
    }
    Ok(())
}

fn apply_invalidations(me: &mut Actor, c: &mut Connection) {
    for push in c.pushes.drain(..) {
        match &texts(&push)[1..] {
            [] => me.memory.clear(),
            keys => me.memory.retain(|key, _| !keys.contains(key)),
        }
    }
}

/// Writes the next number and publishes it as `key=number`. A transaction or a script first
/// publishes `key` alone.
fn publish(me: &mut Actor, c: &mut Connection) -> Outcome {
    if !me.round.delivery.is_subscribed.load(SeqCst) {
        return no_effect("the listener has not subscribed");
    }
    let key = format!("published:{}", me.number);
    let n = me.memory.get(&key).unwrap_or(&0) + 1;
    let set = format!("SET {key} {n}");
    let publish = format!("PUBLISH news {key}={n}");
    match me.below(3) {
        0 => c.exec(&[&set, &format!("PUBLISH news {key}"), &publish])?,
        1 => c.call(&format!(
            "EVAL \"redis.call('set', KEYS[1], ARGV[2]) redis.call('publish', 'news', KEYS[1]) \
             {BUSY_LOOP} redis.call('publish', 'news', ARGV[3])\" 1 {key} {} {n} {key}={n}",
            me.iterations()
        ))?,
        _ => c.call(&set).and_then(|_| c.call(&publish))?,
    };
    me.memory.insert(key, n);
    Ok(())
}

/// Each number arrives once, in order, and after its write. No message arrives between the two
/// messages of one command.
fn listen(me: &mut Actor, c: &mut Connection) -> Outcome {
    c.set_up(&["HELLO 3"])?;
    if !me.round.delivery.is_subscribed.load(SeqCst) {
        c.send(&["SUBSCRIBE news"])?;
        accept("SUBSCRIBE", c.receive("SUBSCRIBE")?)?;
        me.round.delivery.is_subscribed.store(true, SeqCst);
    }
    c.pipeline(&["PING"])?;
    let payload = |push: &Value| texts(push).pop().unwrap_or_default();
    let mut messages = std::mem::take(&mut c.pushes).into_iter().map(|push| payload(&push));
    let mut latest = None;
    while let Some(mut message) = messages.next() {
        if !message.contains('=') {
            let second = match messages.next() {
                Some(second) => second,
                None => payload(&c.receive("the second PUBLISH of a command")?),
            };
            let is_pair = second.starts_with(&format!("{message}="));
            ensure(is_pair, || format!("{second} arrived between two messages of {message}"))?;
            message = second;
        }
        let (key, n) = message.split_once('=').unwrap();
        let n = number(n)?;
        let previous = me.memory.insert(key.into(), n).unwrap_or(0);
        ensure(n == previous + 1, || format!("{message} arrived after {previous}"))?;
        latest = Some((key.to_owned(), n));
    }
    let Some((key, n)) = latest else { return no_effect("no message has arrived") };
    let stored = me.second_connection(me.round.primary_port)?.call(&format!("GET {key}"))?;
    let stored = numbers(&stored)?.pop().unwrap_or(0);
    ensure(stored >= n, || format!("{key} is {stored} after the message {n} has arrived"))
}

fn publish_burst(_: &mut Actor, c: &mut Connection) -> Outcome {
    c.pipeline(&["PUBLISH bursts message"; 20]).map(drop)
}

/// A RESP2 connection that has unsubscribed gets no message in the place of a reply.
fn unsubscribe(_: &mut Actor, c: &mut Connection) -> Outcome {
    let confirmation = texts(&c.call("SUBSCRIBE bursts")?);
    let is_confirmed = confirmation == ["subscribe", "bursts", "1"];
    ensure(is_confirmed, || format!("SUBSCRIBE was answered with {confirmation:?}"))?;
    c.send(&["UNSUBSCRIBE"])?;
    while texts(&c.receive("UNSUBSCRIBE")?).first().is_some_and(|kind| kind == "message") {}
    let echo = texts(&c.call("ECHO text")?);
    ensure(echo == ["text"], || format!("ECHO after UNSUBSCRIBE was answered with {echo:?}"))
}

/// Sends a write and shuts down its half of the connection, as netcat does. The write is answered.
fn write_and_close(me: &mut Actor, _: &mut Connection) -> Outcome {
    // Redis drops a paused client that has closed its connection.
    let _no_pause = me.round.pause_lock.lock().unwrap();
    let command = format!("INCRBY account:{} 0", me.below(ACCOUNTS));
    let mut c = Connection::open(me.round.primary_port)?;
    c.send(&[&command])?;
    c.finish_sending();
    match c.receive(&command) {
        Err(Failure::Disconnected(_)) => Err(Failure::Violation(format!(
            "{command} got no reply after the client had finished sending"
        ))),
        reply => accept(&command, reply?).map(drop),
    }
}
