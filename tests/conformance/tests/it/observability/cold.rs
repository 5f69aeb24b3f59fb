//! The doctor's findings on `maxdisk`.

use super::findings;
use crate::keys::cold::Cold;
use crate::support::reply_text;

#[test]
fn the_doctor_names_the_latest_reader_in_place() {
    let Cold { client, .. } = &mut Cold::start("--maxmemory 1gb --maxdisk 16mb");
    client.ok("DEBUG COLD ALWAYS");
    client.ok("MSET a 1 w_x 2");
    client.line("RPUSH list x");

    let script = "for i = 1, 1000 do redis.call('GET', 'a') end";
    let sha = reply_text(client, &["SCRIPT", "LOAD", script]);
    client.line(&format!("EVALSHA {sha} 0"));
    let named = format!("script {sha}");
    assert!(findings(client).contains(&named));

    client.line("SORT list BY w_*");
    assert_eq!(client.info("cold", "cold_last_in_place"), "sort");

    // Neither a command nor a script with a declared key reads in place.
    client.line("GET a");
    client.line(r#"EVAL "return redis.call('GET', KEYS[1])" 1 a"#);
    assert_eq!(client.info("cold", "cold_last_in_place"), "sort");
}
