//! Reads the output of one unit of a peer's suite.

/// The name under which a unit fails if it hangs, or ends before its last test.
const UNFINISHED: &str = "(does not finish)";

/// The name under which a unit fails if one of its servers refuses to start.
const NOT_STARTED: &str = "(a server does not start)";

/// Failure texts that mean that a payload was refused, or caused no crash.
const REFUSALS: &[&str] = &[
    "ERR Bad data format",
    "count_log_message 0 \"ASSERTION FAILED\"] 1}",
    "count_log_message 0 \"listpack with dup elements\"] 1}",
    // The suite raises this when it looks up a server that it discarded after the refusal.
    "key \"pid\" not known in dictionary",
];

/// The results of one unit.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) passed: usize,
    /// Tests that a skip list names.
    pub(super) listed: usize,
    /// Tests, or groups of tests, that the suite leaves out because of their tags.
    pub(super) ignored: usize,
    /// Each failed test's name, and the first line of its error.
    pub(super) failures: Vec<(String, String)>,
}

impl Outcome {
    /// Reads the output of `test_helper.tcl`. For a test in `refused`, a refused payload is a pass.
    pub(super) fn of_test_helper(text: &str, refused: &[String]) -> Self {
        let mut outcome = Self::default();
        let lines: Vec<String> = text.lines().map(plain).collect();
        let mut trouble = "its output ends early";
        for (at, line) in lines.iter().enumerate() {
            if line.contains("The End") {
                // The remaining output repeats all failures.
                return outcome;
            } else if line.starts_with("[ok]: ") {
                outcome.passed += 1;
            } else if line.starts_with("[skip]: ") {
                outcome.listed += 1;
            } else if line.starts_with("[ignore]: ") {
                outcome.ignored += 1;
            } else if line.starts_with("[exception]") || line.starts_with("[TIMEOUT]") {
                trouble = line;
                break;
            } else if let Some(name) = line.strip_prefix("[err]: ") {
                let mut details = lines.iter().skip(at + 1).take(3);
                let was_refused = details.any(|line| REFUSALS.iter().any(|r| line.contains(r)));
                if was_refused && refused.iter().any(|known| name.starts_with(known.as_str())) {
                    outcome.passed += 1;
                } else if !(was_refused && name == "ta format") {
                    // "ta format" is the tail of an error message. The test's own line follows.
                    let name = name.rsplit_once(" in tests/").map_or(name, |(name, _)| name);
                    outcome.fail(name, lines.get(at + 1).map_or("", String::as_str));
                }
            }
        }
        outcome.fail(UNFINISHED, trouble);
        outcome
    }

    /// Reads the output of `run.tcl`: lines such as `22:38:53> NAME: OK` and `NAME: FAILED: reason`.
    ///
    /// A test may print whole lines between its name and its verdict.
    pub(super) fn of_instances(text: &str) -> Self {
        let mut outcome = Self::default();
        let mut running = None;
        for line in text.lines().map(plain) {
            if let Some((_, test)) = line.split_once("> ").filter(|(time, _)| is_time(time)) {
                running = Some(test.to_owned());
            }
            let Some(test) = &running else { continue };
            if let Some((_, error)) = line.split_once("FAILED") {
                outcome.fail(test.split_once(": FAILED").map_or(test, |(name, _)| name), error);
                running = None;
            } else if line.ends_with("OK") {
                outcome.passed += 1;
                running = None;
            }
        }
        if !text.contains("GOOD! No errors.") && outcome.failures.is_empty() {
            outcome.fail(UNFINISHED, "its output ends early");
        }
        outcome
    }

    fn fail(&mut self, name: &str, error: &str) {
        // The suite names this failure after a path that differs from run to run.
        let name = if name.starts_with("Can't start ") { NOT_STARTED } else { name.trim() };
        if !self.failures.iter().any(|(known, _)| known == name) {
            self.failures.push((name.to_owned(), error.chars().take(200).collect()));
        }
    }
}

/// Whether `text` has the form `22:38:53`.
fn is_time(text: &str) -> bool {
    text.len() == 8 && text.bytes().all(|byte| byte == b':' || byte.is_ascii_digit())
}

/// Strips terminal escape sequences from a line.
fn plain(line: &str) -> String {
    let mut out = String::new();
    let mut rest = line;
    while let Some((before, after)) = rest.split_once('\u{1b}') {
        out.push_str(before);
        rest = after.split_once('m').map_or("", |(_, rest)| rest);
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(outcome: &Outcome) -> Vec<&str> {
        outcome.failures.iter().map(|(name, _)| name.as_str()).collect()
    }

    #[test]
    fn a_unit_that_ends_early_has_failed() {
        let start = "[ok]: a (1 ms)\n[skip]: b\n[err]: c in tests/unit/x.tcl\nExpected 1\n";
        let whole = Outcome::of_test_helper(&format!("{start}  The End\n[err]: d\n"), &[]);
        assert_eq!((whole.passed, whole.listed, names(&whole)), (1, 1, vec!["c"]));
        let hung = Outcome::of_test_helper(&format!("{start}[TIMEOUT]: e\n  The End\n"), &[]);
        assert_eq!(names(&hung), ["c", UNFINISHED]);
        assert_eq!(names(&Outcome::of_instances("10:00:00> a: OK\n")), [UNFINISHED]);
        assert_eq!(names(&Outcome::of_instances("10:00:00> a: FAILED: no\n")), ["a"]);
        assert_eq!(Outcome::of_instances("10:00:00> a: WW\n>>> b\nWOK\n").passed, 1);
    }
}
