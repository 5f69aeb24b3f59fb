//! Power cuts while a server or a sentinel stores its settings, its users or a vote.

use ochre_disk::testing::{Operation, TestDisk};
use ochre_testkit::{Client, free_port};

use crate::persistence::machine::{Machine, fail};
use crate::persistence::trial::{Observer, Trial};

/// Starts a server on a configuration file with this text.
fn configured(text: &str, options: &str, observer: Observer) -> Trial {
    let machine = Machine::new(&format!("{{dir}}/conf {options}"));
    let mut image = machine.empty_image();
    image.put(&machine.dir.join("conf"), text.as_bytes());
    image.put(&machine.dir.join("users"), b"");
    Trial::on(image, machine, observer)
}

#[test]
fn config_rewrite_and_acl_save_are_durable() {
    let mut trial = configured("timeout 100\n", "--aclfile {dir}/users", |client| {
        client.shown("CONFIG GET timeout") + &client.shown("ACL USERS")
    });
    trial.run("CONFIG SET timeout 200").run("CONFIG REWRITE").confirmed();
    trial.run("ACL SETUSER ann").run("ACL SAVE").confirmed().cut_everywhere();
}

#[test]
fn a_server_remembers_that_it_has_joined_or_left_a_group() {
    let mut trial = Trial::observing("", |client| client.shown("PING"));
    for (replicas, is_member) in [(1, true), (0, false)] {
        trial.run(&format!("CONFIG SET min-sync-replicas {replicas}"));
        for outcome in trial.disk.image().power_cuts() {
            let has_mark = outcome.image.files().any(|(path, _)| path.ends_with("sync.on"));
            assert_eq!(has_mark, is_member, "{}", outcome.description);
        }
    }
}

/// Asks a sentinel for its vote in epoch 7. The candidate's ID repeats `letter`.
fn is_granted(client: &mut Client, letter: &str) -> bool {
    let address = client.line("SENTINEL GET-MASTER-ADDR-BY-NAME m");
    let port = crate::support::text_of(&address.items().unwrap()[1]);
    let candidate = letter.repeat(40);
    let request = format!("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 {port} 7 {candidate}");
    client.shown(&request).contains(&candidate)
}

fn sentinel() -> Trial {
    let text = format!("sentinel monitor m 127.0.0.1 {} 2\n", free_port());
    configured(&text, "--sentinel", |client| client.shown("SENTINEL CONFIG GET announce-port"))
}

/// Has the sentinel vote. After any power cut, it must refuse a second candidate.
fn vote_and_cut(trial: &mut Trial) {
    assert!(is_granted(trial.client(), "a"));
    let outcomes = trial.disk.image().power_cuts();
    trial.cut_everywhere();
    for outcome in outcomes {
        let mut life = trial.machine.start(&TestDisk::new(outcome.image), "");
        assert!(!is_granted(&mut life.client, "b"), "{}", outcome.description);
    }
}

#[test]
fn a_sentinel_remembers_its_settings_and_its_vote() {
    vote_and_cut(sentinel().run("SENTINEL CONFIG SET announce-port 7").confirmed());
}

#[test]
fn a_sentinel_announces_no_vote_that_it_could_not_store() {
    let mut trial = sentinel();
    fail(&trial.disk, |call| call.operation == Operation::Sync);
    for _ in 0..2 {
        assert!(!is_granted(trial.client(), "a"));
    }
    fail(&trial.disk, |_| false);
    vote_and_cut(&mut trial);
}
