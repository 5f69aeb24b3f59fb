//! The operator's way out of a synchronous group that has lost its majority: R5.11.

use ochre_testkit::Server;
use ochre_testkit::raw::wait_until;

use crate::{CLI, address, cli, command, run};

fn server(more: &[&str]) -> Server {
    let options = ["--min-sync-replicas", "1", "--repl-diskless-sync-delay", "0"];
    Server::ochre(&[&options[..], more].concat())
}

#[test]
fn the_doctor_names_the_missing_members_and_one_command_starts_the_group_again() {
    let primary = server(&[]);
    let replica = |()| server(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    let restart = |replicas: &[Server; 2], answer: &[u8]| {
        let survivors = [&replicas[0], &primary, &replicas[1]].map(address).join(",");
        run(&mut command(CLI, &format!("--restart-group {survivors}")), answer)
    };
    let old = [(); 2].map(replica);
    wait_until("the group serves", || primary.client().shown("SET precious v") == "OK");
    restart(&old, b"yes\n").ends(1, &["needs no restart"]);

    let missing = address(&old[0]);
    drop(old);
    primary.client().line("CONFIG SET sync-timeout 100");
    let new = [(); 2].map(replica);
    wait_until("the doctor knows", || {
        let advice = cli(&primary, "--doctor").output;
        advice.contains("--restart-group") && advice.contains(&missing)
    });
    for replica in &new {
        wait_until("it has the data", || {
            replica.client().info("replication", "master_link_status") == "up"
        });
    }
    restart(&new, b"no\n").ends(1, &["are lost, if there are any", "Nothing was changed"]);
    primary.client().line("CONFIG SET sync-timeout 60000");
    restart(&new, b"yes\n").ends(0, &["leads a new group"]);
    assert_eq!(primary.client().shown("GET precious"), "\"v\"");
}
