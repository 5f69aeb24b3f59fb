//! Conditional writes of strings: SET with a comparison, DELIFEQ, DELEX, DIGEST, MSETEX, INCREX.
//!
//! The commands of Valkey are compared with Valkey 9.1. Those of Redis 8.4 and later are pinned to
//! their documentation, because no peer of the tests has them.

use ochre_testkit::Program;
use ochre_testkit::oracle::Resp;

use crate::{check_pinned, check_with};

#[test]
fn set_ifeq_and_delifeq_act_only_on_an_equal_value() {
    check_with(
        &Program::Valkey9,
        r#"
        SET k v IFEQ v
        EXISTS k
        SET k v
        SET k w IFEQ v
        SET k x IFEQ v
        GET k
        SET k x IFEQ v GET
        SET k x IFEQ w GET
        GET k
        SET k x IFEQ x NX
        SET k x IFEQ x XX
        SET k x IFEQ
        SET k y IFEQ x EX 100
        ~near 2 TTL k
        SET k 5 IFEQ y KEEPTTL
        ~near 2 TTL k
        SET k 6 IFEQ 5
        TTL k
        RPUSH l 1
        SET l v IFEQ v
        SET l v IFEQ v GET
        DELIFEQ k 5
        DELIFEQ k 6
        EXISTS k
        DELIFEQ k 6
        DELIFEQ l 1
        DELIFEQ k
        "#,
    );
}

#[test]
fn msetex_sets_several_keys_with_one_ttl() {
    check_with(
        &Program::Valkey9,
        r#"
        MSETEX 2 a 1 b 2
        MGET a b
        TTL a
        MSETEX 2 a 1 b 2 EX 100
        ~near 2 TTL a
        MSETEX 1 a 2 KEEPTTL
        ~near 2 TTL a
        MSETEX 2 a 1 c 2 NX
        EXISTS c
        MSETEX 2 a 1 c 2 XX
        EXISTS c
        MSETEX 1 a 5 XX PX 100000
        ~near 2000 PTTL a
        MSETEX 1 a 5 EXAT 4102444800
        EXPIRETIME a
        ~code MSETEX 0 a 1
        ~code MSETEX x a 1
        ~code MSETEX 2 a 1
        ~code MSETEX 1 a 1 EX 0
        ~code MSETEX 1 a 1 EX x
        ~code MSETEX 1 a 1 NX XX
        ~code MSETEX 1 a 1 foo
        ~code MSETEX
        "#,
    );
}

#[test]
fn set_has_the_comparisons_of_redis_8_4() {
    check_pinned(
        Resp::Two,
        r#"
        SET key1 "Hello world"
        DIGEST key1 ==> "b6acb9d84a38ff74"
        DIGEST none ==> (nil)
        RPUSH l 1
        DIGEST l ==> (err) WRONGTYPE Operation against a key holding the wrong kind of value
        DIGEST ==> (err) ERR wrong number of arguments for 'digest' command
        SET key1 a IFNE "Hello world" ==> (nil)
        SET key1 a IFDNE b6acb9d84a38ff74 ==> (nil)
        SET key1 a IFDEQ 0000000000000000 ==> (nil)
        SET key1 a IFDEQ B6ACB9D84A38FF74 GET ==> "Hello world"
        SET key1 b IFDNE 0000000000000000 EX 100 ==> OK
        TTL key1 ==> (int) 100
        SET key1 c IFNE x KEEPTTL ==> OK
        SET none a IFEQ a ==> (nil)
        SET none a IFDEQ 0000000000000000 ==> (nil)
        SET made a IFNE a ==> OK
        SET made2 a IFDNE 0000000000000000 GET ==> (nil)
        EXISTS none made made2 ==> (int) 2
        SET k a IFDEQ 12 ==> (err) ERR must be exactly 16 hexadecimal characters
        SET k a IFNE b NX ==> (err) ERR syntax error
        SET k a IFDEQ ==> (err) ERR syntax error
        SET l a IFNE b ==> (err) WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
}

#[test]
fn delex_deletes_only_if_its_condition_holds() {
    check_pinned(
        Resp::Two,
        r#"
        MSET a 1 b 2 c 3
        SET d "Hello world"
        RPUSH l 1
        DELEX none ==> (int) 0
        DELEX none IFNE 1 ==> (int) 0
        DELEX a IFEQ 2 ==> (int) 0
        DELEX a IFEQ 1 ==> (int) 1
        DELEX b IFNE 2 ==> (int) 0
        DELEX b IFNE 1 ==> (int) 1
        DELEX d IFDNE b6acb9d84a38ff74 ==> (int) 0
        DELEX d IFDEQ B6acb9d84a38ff74 ==> (int) 1
        DELEX c IFDNE b6acb9d84a38ff74 ==> (int) 1
        DELEX l IFEQ 1 ==> (err) ERR Key should be of string type if conditions are specified
        DELEX l IFDEQ 1 ==> (err) ERR must be exactly 16 hexadecimal characters
        DELEX l IFEQ ==> (err) ERR wrong number of arguments for 'delex' command
        DELEX l ==> (int) 1
        DBSIZE ==> (int) 0
        "#,
    );
}

#[test]
fn increx_counts_within_its_bounds() {
    check_pinned(
        Resp::Two,
        r#"
        INCREX k ==> [(int) 1, (int) 1]
        INCREX k BYINT 98 EX 100 ENX ==> [(int) 99, (int) 98]
        TTL k ==> (int) 100
        INCREX k BYINT 5 UBOUND 100 ==> [(int) 99, (int) 0]
        INCREX k BYINT 5 UBOUND 100 SATURATE EX 9 ENX ==> [(int) 100, (int) 1]
        TTL k ==> (int) 100
        INCREX k BYINT -50 LBOUND 60 ==> [(int) 100, (int) 0]
        INCREX k BYINT -50 LBOUND 60 SATURATE PERSIST ==> [(int) 60, (int) -40]
        TTL k ==> (int) -1
        INCREX none UBOUND 0 ==> [(int) 0, (int) 0]
        EXISTS none ==> (int) 0
        INCREX k BYFLOAT 0.25 ==> ["60.25", "0.25"]
        INCREX k BYFLOAT 0.5 UBOUND 60.5 ==> ["60.25", "0"]
        INCREX k BYFLOAT 0.5 UBOUND 60.5 SATURATE ==> ["60.5", "0.25"]
        INCREX k ==> (err) ERR value is not an integer or out of range
        INCREX k ENX ==> (err) ERR ENX flag requires an expiration
        INCREX k PERSIST EX 1 ==> (err) ERR syntax error
        INCREX k EX 0 ==> (err) ERR invalid expire time in 'increx' command
        GET k ==> "60.5"
        "#,
    );
    check_pinned(
        Resp::Three,
        r#"
        INCREX k BYFLOAT 1.5 ==> [(double) 1.5, (double) 1.5]
        INCREX k BYFLOAT 1 UBOUND 2 ==> [(double) 1.5, (double) 0.0]
        INCREX n BYINT 2 ==> [(int) 2, (int) 2]
        "#,
    );
}
