//! KEYS visits the shards one by one, and still sees each moving key exactly once.

use std::sync::atomic::{AtomicBool, Ordering};

use ochre_testkit::generator::Connection;
use ochre_testkit::{Server, line};

use crate::at_once;

#[test]
fn keys_lists_a_moving_key_under_exactly_one_name() {
    for there_and_back in [
        "RENAME moving:a moving:b;RENAME moving:b moving:a",
        "RPOPLPUSH moving:a moving:b;RPOPLPUSH moving:b moving:a",
        "MULTI;DEL moving:a;SET moving:b 1;EXEC;MULTI;DEL moving:b;SET moving:a 1;EXEC",
    ] {
        let server = Server::ochre(&["--io-threads", "2", "--io-threads-shuffle", "yes"]);
        let mut client = server.client();
        client.cmd(&["EVAL", "for n = 1, 2000 do redis.call('SET', n, n) end", "0"]);
        client.line("RPUSH moving:a element");
        let moves = Vec::from_iter(there_and_back.split(';').map(line::words));

        let is_over = AtomicBool::new(false);
        let wrong_replies = at_once(
            2,
            || server.client(),
            |index, mut client| {
                while index == 0 && !is_over.load(Ordering::Relaxed) {
                    client.pipeline(&moves);
                }
                let replies = (0..index * 200).map(|_| client.line("KEYS moving:*"));
                let wrong = replies.filter(|it| it.items().map(<[_]>::len) != Some(1)).count();
                is_over.store(true, Ordering::Relaxed);
                wrong
            },
        );
        assert_eq!(wrong_replies, [0, 0], "{there_and_back}");
    }
}
