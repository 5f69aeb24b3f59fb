//! ACL rules: their syntax, and how the server shows them.

use crate::peers::personality::same;
use crate::redis7_pair;

#[test]
fn rules_are_parsed_and_printed_as_in_redis_and_valkey() {
    same(
        &[],
        r#"
        ACL WHOAMI
        ACL USERS
        # There are more here: those of the sketches.
        ~kind ACL CAT
        ACL CAT nosuch
        ACL CAT a b
        ACL GETUSER default
        ACL LIST
        ACL GETUSER none
        ACL SETUSER u
        ACL GETUSER u
        ACL SETUSER u on >pw >pw #34344e4d60c2b6d639b7bd22e18f2b0b91bc34bf0ac5f9952744435093cfb4e6
        ACL GETUSER u
        ACL SETUSER u <pw !34344e4d60c2b6d639b7bd22e18f2b0b91bc34bf0ac5f9952744435093cfb4e6
        ACL GETUSER u
        ACL SETUSER u <pw
        ACL SETUSER u #abc
        ACL SETUSER u !zz
        ACL SETUSER u nopass
        ACL SETUSER u >x resetpass
        ACL SETUSER u ON NOPASS
        ACL SETUSER u sanitize-payload
        ACL GETUSER u
        ACL SETUSER u skip-sanitize-payload
        ACL LIST
        ACL SETUSER u reset
        ACL LIST
        !ACL SETUSER u reset +@all -@string +incr -debug +debug|digest
        !ACL GETUSER u
        !ACL SETUSER u reset +@string -@all +get +@read -get +get -@read +@read
        !ACL GETUSER u
        !ACL SETUSER u reset +get|a +get|B -get +get|C +debug|A +debug|b +debug|a
        !ACL GETUSER u
        !ACL SETUSER u reset +@Read -@WRITE +GET +get +set +get
        !ACL GETUSER u
        !ACL SETUSER u reset +@read +get|a +@read +config|get +config -config|set -config
        !ACL GETUSER u
        !ACL SETUSER u reset +SELECT|0 +CLIENT|ID
        !ACL GETUSER u
        ACL SETUSER u reset +get|a|b
        ACL SETUSER u +config|get|a
        ACL SETUSER u +config|asdf
        ACL SETUSER u -config|asdf
        ACL SETUSER u -get|k
        ACL SETUSER u +nosuch
        ACL SETUSER u -nosuch
        ACL SETUSER u +@nosuch
        ACL SETUSER u +debug|
        ACL SETUSER u +|x
        ACL SETUSER u +
        ACL SETUSER u -
        ACL SETUSER u ""
        ACL SETUSER u nosuch
        ACL SETUSER u reset %R~r %W~w ~a %R~a %r~b %W~b
        ACL GETUSER u
        ACL SETUSER u %
        ACL SETUSER u %R
        ACL SETUSER u %RX~a
        ACL SETUSER u %~a
        ACL SETUSER u %RR~a
        ACL SETUSER u "~a b"
        ACL SETUSER u "~a\x00b"
        ACL SETUSER u ~*
        ACL SETUSER u ~x
        ACL SETUSER u %R~x
        ACL SETUSER u resetkeys ~ &a &b* &a
        ACL GETUSER u
        ACL SETUSER u &*
        ACL SETUSER u "&a b"
        ACL LIST
        ACL SETUSER u (
        ACL SETUSER u ()x
        ACL SETUSER u )
        ACL SETUSER u (~a +get b)
        ACL SETUSER u (on)
        ACL SETUSER u (>p)
        ACL SETUSER u (+nosuch)
        ACL SETUSER u (allkeys ~x)
        ACL SETUSER u (~a +get) "( +set  ~x   )" (allchannels allcommands allkeys) (+get|x) (~) "(&b &c)" ()
        ACL GETUSER u
        ACL LIST
        ACL SETUSER u clearselectors
        ACL GETUSER u
        ACL SETUSER "a b"
        ACL SETUSER "a\x00b"
        ACL SETUSER ""
        ACL USERS
        ACL DELUSER none default
        ACL DELUSER none "" u
        ACL DELUSER
        ACL
        ACL FOO
        ACL HELP x
        ACL GENPASS 0
        ACL GENPASS 4097
        ACL GENPASS x
        ACL GENPASS 1 2
        ACL LOAD
        ACL SAVE
        ACL LOG 1 2
        ACL LOG x
        ACL LOG -1
        CONFIG SET acl-pubsub-default allchannels
        ACL SETUSER c
        ACL GETUSER c
        ACL SETUSER c &x
        ACL SETUSER c (+get)
        ACL LIST
        "#,
    );
}

#[test]
fn secrets_are_not_shown() {
    let mut pair = redis7_pair(&["--slowlog-log-slower-than", "0"]);
    pair.script(
        r#"
        ACL SETUSER u >secret
        ~any ACL GETUSER u
        CONFIG SET requirepass secret
        CONFIG SET requirepass ""
        ACL DELUSER u
        "#,
    );
    for client in [0, 1] {
        let (ours, theirs) = pair.client("a");
        let log = if client == 0 { ours } else { theirs }.shown("SLOWLOG GET -1");
        assert!(!log.contains("secret"), "{log}");
        assert!(log.contains(r#"["ACL", "SETUSER", "(redacted)", "(redacted)"]"#), "{log}");
        assert!(log.contains(r#"["CONFIG", "SET", "requirepass", "(redacted)"]"#), "{log}");
    }
    pair.finish();
}
