//! Compares the replies of two servers that store their values in different forms.

use ochre_testkit::generator::table::Row;
use ochre_testkit::generator::{self, Command, Connection, SHORT_TTL};
use ochre_testkit::{Client, Value, line, time};

/// Two servers that get the same commands.
pub(super) struct Twins {
    pub(super) clients: [Client; 2],
    pub(super) compares: bool,
}

impl Twins {
    /// Takes the clients of two servers with the same `hash-seed`.
    pub(super) fn new(mut clients: [Client; 2]) -> Self {
        // A hash whose fields have all expired exists until active expiry finds it, as in Redis.
        clients.iter_mut().for_each(|it| it.ok("DEBUG SET-ACTIVE-EXPIRE 0"));
        Self { clients, compares: false }
    }

    /// Compares all further replies. The fixtures with a short TTL expire first, and those of limiters, which are
    /// times, get one value.
    pub(super) fn begin_comparison(&mut self) {
        const LEVEL: &str = "for db = 0, 1 do redis.call('SELECT', db) \
            for _, key in ipairs(redis.call('KEYS', '{*')) do \
              local value = redis.pcall('GET', key) \
              if type(value) == 'string' and #value == 19 and value:sub(-6) == '000000' then redis.call('SET', key, 7) end \
            end end";

        time::sleep(SHORT_TTL);
        self.compares = true;
        assert!(self.pipeline(&[vec!["EVAL".into(), LEVEL.into(), "0".into()]])[0].is_null());
    }

    /// The commands of some groups whose replies depend neither on chance nor on the time.
    pub(super) fn rows(&mut self, groups: &[&str]) -> Vec<Row> {
        let mut rows = generator::rows(self);
        rows.retain(|row| {
            let varies = row.flags.contains("nondeterministic")
                || row.name.contains("expiretime")
                || row.name.contains("throttle")
                || matches!(&*row.name, "httl" | "hpttl" | "sttl" | "spttl")
                // An element's deadline may pass between the two servers.
                || matches!(&*row.name, "hexpireat" | "hpexpireat" | "hgetex" | "hsetex")
                || matches!(&*row.name, "sexpireat" | "spexpireat" | "saddex");
            groups.contains(&group_of(row)) && !varies && !generator::is_global(row)
        });
        assert!(groups.iter().all(|group| rows.iter().any(|row| group_of(row) == *group)));
        rows
    }
}

/// A command's group. The modules share one, so their commands go by their prefix.
fn group_of(row: &Row) -> &str {
    row.name.split_once('.').map_or(&row.group, |(module, _)| module)
}

impl Connection for Twins {
    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        let [ours, theirs] = self.clients.each_mut().map(|it| it.pipeline(commands));
        let text = String::from_utf8_lossy(&commands.concat().join(&b' ')).to_lowercase();
        // The payloads of other types have times in them.
        let is_payload = text.starts_with("dump") && ours[0].bytes().is_some_and(|it| it[0] != 0);
        if self.compares && text != "time" && !is_payload {
            let shown = |replies: &[Value]| Vec::from_iter(replies.iter().map(line::show));
            assert!(ours == theirs, "{text}\n{:?}\n{:?}", shown(&ours), shown(&theirs));
        }

        // The fixture of the next key may write this one. Both servers must find it expired.
        if !self.compares && text.contains("pexpire ") {
            time::sleep(SHORT_TTL);
        }
        ours
    }
}
