//! The smaller new commands and options on core types.

use ochre_testkit::Server;
use ochre_testkit::line::{show, words};

use super::{check, check_alone};
use crate::support::await_blocked;

#[test]
fn members_move_between_sorted_sets() {
    check_alone(
        r#"
        ZADD from 1 a 2 b 3 c 4 d 5 e 6 f
        ZADD to 9 a 9 f
        ZMOVE from to MIN ==> [["a", "1"]]
        ZMOVE from to MAX COUNT 0 ==> (err) ERR count should be greater than 0
        ZMOVE from to BYSCORE (2 4 ==> [["c", "3"], ["d", "4"]]
        ZMOVE from from MIN ==> (nil-array)
        ZMOVEMEMBER from to NX MEMBERS 4 f e e none ==> [["e", "5"]]
        ZMOVEMEMBER from to MEMBERS 2 b f XX ==> [["f", "6"]]
        SET text 1
        ZMOVE from text MIN ==> (err) WRONGTYPE Operation against a key holding the wrong kind of value
        BZMOVE from to MAX 0 COUNT 9 ==> [["b", "2"]]
        BZMOVE from to MAX 0.001 ==> (nil-array)
        ZRANGE to 0 -1 ==> ["a", "b", "c", "d", "e", "f"]
        "#,
    );
}

#[test]
fn bzmove_takes_what_arrives() {
    let server = Server::ochre(&[]);
    let (mut client, mut waiter) = (server.client(), server.client());
    waiter.send(&words("BZMOVE from to MIN 0 COUNT 5"));
    await_blocked(&mut client, 1);
    check(&mut client, "ZADD from 2 b 1 a\nEXISTS from ==> (int) 0\nZCARD to ==> (int) 2");
    assert_eq!(show(&waiter.reply()), r#"[["a", "1"], ["b", "2"]]"#);
}

#[test]
fn maxcount_and_maxsize_limit_a_read_of_several_streams() {
    check_alone(
        r#"
        XADD a 1 f 1
        XADD a 2 f 2
        XADD b 1 f 1
        XADD b 2 f 2
        XGROUP CREATE a g 0
        XGROUP CREATE b g 0
        XREAD COUNT 1 MAXCOUNT 1 STREAMS a b 0 0 ==> [["a", [["1-0", ["f", "1"]]]]]
        XREAD MAXSIZE 1 STREAMS a b 2 0 ==> [["b", [["1-0", ["f", "1"]]]]]
        XREAD COUNT 2 MAXCOUNT 1 STREAMS a 0 ==> (err) ERR MAXCOUNT must be greater than or equal to COUNT
        XREADGROUP GROUP g c MAXCOUNT 3 STREAMS a b > >
        XPENDING b g ==> [(int) 1, "1-0", "1-0", [["c", "1"]]]
        XREADGROUP GROUP g c MAXSIZE 1 STREAMS a b 0 0 ==> [["a", [["1-0", ["f", "1"]]]]]
        "#,
    );
}

#[test]
fn himport_uses_the_fieldsets_of_its_connection() {
    let server = Server::ochre(&[]);
    check(
        &mut server.client(),
        r#"
        HSET h old 1
        HIMPORT PREPARE user name name ==> (err) ERR duplicate field name in fieldset
        HIMPORT PREPARE user name age
        HIMPORT SET h user ann ==> (err) ERR value count does not match fieldset field count
        HIMPORT SET h user ann 30
        HGETALL h ==> ["name", "ann", "age", "30"]
        HIMPORT PREPARE other f
        HIMPORT DISCARD other ==> (int) 1
        RESET
        AUTH sesame
        HIMPORT DISCARDALL ==> (int) 0
        HIMPORT PREPARE user name
        "#,
    );
    check(&mut server.client(), "HIMPORT SET h user bob ==> (err) ERR no such fieldset");
}

#[test]
fn bitrangeintarray_lists_offsets() {
    check_alone(
        r#"
        SET b "\x81\x81\x81\x81"
        BITRANGEINTARRAY b -99 0 ==> [(int) 0, (int) 7]
        BITRANGEINTARRAY b -1 -2 ==> []
        BITRANGEINTARRAY b 30 1000 BIT ==> [(int) 31]
        BITRANGEINTARRAY b 0 -1 BIT LIMIT 1 ZEROS ==> [(int) 1]
        BITRANGEINTARRAY b 1 -1 LIMIT 1 ==> [(int) 8, (int) 15]
        BITRANGEINTARRAY b 0 -1 LIMIT -1 ==> (err) ERR LIMIT can't be negative
        BITRANGEINTARRAY none 0 -1 ZEROS ==> []
        "#,
    );
}

#[test]
fn valkeys_new_options_work() {
    check_alone(
        r#"
        SET k 1
        MULTI
        INCR k
        EXEC IFEQ k 1 IFNE none 1 NX none XX k ==> [(int) 2]
        MULTI
        INCR k
        EXEC IFEQ k 1 ==> (nil-array)
        MULTI
        INCR k
        EXEC IFEQ k ==> (err) EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command
        EXEC ==> (err) ERR EXEC without MULTI
        SISMEMBER none a XX ==> (int) -1
        ZRANGE none 0 -1 XX ==> (nil-array)
        ZADD z 1 a
        ZRANGEBYSCORE z 5 6 XX ==> []
        COPY z k DB 1
        MOVE k 1 ==> (int) 0
        MOVE k 1 REPLACE ==> (int) 1
        SELECT 1
        GET k ==> "2"
        "#,
    );
}

#[test]
fn an_increment_can_depend_on_whether_the_key_exists() {
    check_alone(
        r#"
        INCREX k XX EX 100 ==> [(int) 0, (int) 0]
        INCREX k XX BYFLOAT 1.5 UBOUND -1 SATURATE ==> ["0", "0"]
        EXISTS k ==> (int) 0
        INCREX k NX BYINT 5 ==> [(int) 5, (int) 5]
        INCREX k NX EX 100 ==> [(int) 5, (int) 0]
        TTL k ==> (int) -1
        INCREX k XX BYFLOAT 1.5 ==> ["6.5", "1.5"]
        INCREX k NX BYFLOAT 1 ==> ["6.5", "0"]
        INCREX k NX XX ==> (err) ERR syntax error
        "#,
    );
}

#[test]
fn the_settings_and_rules_of_newer_servers_are_accepted() {
    check_alone(
        r#"
        CONFIG SET commandlog-reply-larger-than 10mb commandlog-request-larger-than -1 ==> OK
        CONFIG GET commandlog-reply-larger-than ==> ["commandlog-reply-larger-than", "10485760"]
        ACL SETUSER u +@all -@PathHash -phset -backup +backup|status ==> OK
        ACL SETUSER u -@pathhashes ==> (err) ERR Error in ACL SETUSER modifier '-@pathhashes': Unknown command or category name in ACL
        "#,
    );
}
