//! The simulator itself: its seeds pass and repeat, and they find planted faults.

use std::process::Command;

use ochre_base::cases;
use ochre_simulator::planted;

/// The faults that the first tier tries. Few seeds find them.
const QUICK: usize = 3;

/// Returns whether all seeds have passed, and the output.
fn simulate(options: &str) -> (bool, String) {
    let mut simulator = Command::new(env!("CARGO_BIN_EXE_ochre-simulator"));
    let output = simulator.args(options.split(' ')).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    (output.status.success(), text.into_owned())
}

#[test]
fn seeds_pass_and_are_reproducible() {
    let (has_passed, text) = simulate(&format!("--from 0 --count {} --twice", cases::count(50)));
    assert!(has_passed, "{text}");
}

#[test]
fn seeds_on_kubernetes_pass_and_are_reproducible() {
    let (has_passed, text) =
        simulate(&format!("--kubernetes --from 18 --count {} --twice", cases::count(8)));
    assert!(has_passed, "{text}");
}

#[test]
fn seeds_with_group_peers_pass_and_are_reproducible() {
    let (has_passed, text) =
        simulate(&format!("--group-peers --from 0 --count {} --twice", cases::count(8)));
    assert!(has_passed, "{text}");
}

/// `OCHRE_PLANT=all` tries all of them.
#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn random_seeds_find_planted_faults() {
    let count = if std::env::var_os("OCHRE_PLANT").is_some() { usize::MAX } else { QUICK };
    for (fault, topology, rules, from) in planted::all().take(count) {
        let world = planted::setting_of(fault).option();
        let (_, text) = simulate(&format!(
            "--from {from} --count 3000 --topology {topology:?} --plant {fault}{world}"
        ));
        let failure = text.lines().find(|line| line.starts_with("seed ")).unwrap_or_default();
        println!("{fault}: {failure}");
        let rule = failure.split(": ").nth(1).unwrap_or_default();
        assert!(rules.contains(&rule), "{fault} was not found:\n{text}");
        let seed = failure.split([' ', ':']).nth(1).unwrap();
        let (has_passed, text) = simulate(&format!("--from {seed} --count 1{world}"));
        assert!(has_passed, "the seed fails without {fault} too:\n{text}");
    }
}
