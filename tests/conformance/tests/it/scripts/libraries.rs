//! Compares each library function, operator and metamethod with Redis on generated arguments.
//!
//! `libraries/calls.txt` has the values and the calls. Results are compared, and so are tables that a
//! call has changed. Of an error, only the fact is compared. Each call runs here both in a script and
//! in a function, because Luau takes other paths for the two.

use std::collections::BTreeMap;
use std::path::Path;

use ochre_base::rng::Rng;
use ochre_testkit::line::show;
use ochre_testkit::oracle::Pair;

use super::{real_redis_pair, redis_pair};

const PARAMETERS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Reads a file beside the tests of scripts.
pub(super) fn read(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/scripts");
    std::fs::read_to_string(directory.join(name)).unwrap()
}

pub(super) fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}

struct Generator<'a> {
    /// The Lua expressions of each kind of value.
    kinds: BTreeMap<&'a str, Vec<&'a str>>,
    rng: Rng,
}

impl Generator<'_> {
    /// A value of a kind. Each `$kind` in it is replaced, too.
    fn value(&mut self, kind: &str) -> String {
        let mut parts = pick(&mut self.rng, &self.kinds[kind]).split('$');
        let mut value = parts.next().unwrap().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_lowercase());
            value += &self.value(&part[..part.len() - rest.len()]);
            value += rest;
        }
        value
    }

    /// A statement that tries `expression`. Some arguments are missing, or of another kind.
    fn call(&mut self, kinds: &str, expression: &str) -> String {
        let mut kinds: Vec<_> = kinds.split_whitespace().collect();
        while self.rng.below(5) == 0 {
            kinds.pop();
        }

        let expression = expression.replace('@', &PARAMETERS[..kinds.len()].join(", "));
        let mut call = format!("try(function({}) return {expression} end", PARAMETERS.join(","));
        for kind in kinds {
            let kind = match kind.strip_suffix('!') {
                Some(exact) => exact,
                None if self.rng.below(10) == 0 => "any",
                None => kind,
            };
            call += ", ";
            call += &self.value(kind);
        }
        call + ")"
    }
}

/// Runs the calls on both servers. Returns the first few differences.
fn differences(pair: &mut Pair, calls: &[String]) -> Vec<String> {
    let script = format!("{}{}\nreturn results", read("libraries/try.lua"), calls.join("\n"));
    let library = format!("#!lua name=l\nredis.register_function('f', function() {script} end)");

    let (ours, theirs) = pair.client("a");
    let expected = theirs.cmd(&["EVAL", &script, "0"]);
    let expected = expected.items().unwrap_or_else(|| panic!("{}: {}", calls[0], show(&expected)));
    assert_eq!(show(&ours.cmd(&["FUNCTION", "LOAD", "REPLACE", &library])), "\"l\"");

    let mut found = Vec::new();
    for command in [["EVAL", &script, "0"], ["FCALL", "f", "0"]] {
        let reply = ours.cmd(&command);
        let results = reply.items().unwrap_or_else(|| panic!("{}: {}", calls[0], show(&reply)));
        assert_eq!(results.len(), calls.len());

        for ((call, ours), theirs) in calls.iter().zip(results).zip(expected) {
            if ours != theirs && found.len() < 4 {
                let [ours, theirs] = [ours, theirs].map(show);
                found.push(format!("{} {call}\n  ours:   {ours}\n  theirs: {theirs}", command[0]));
            }
        }
    }
    found
}

/// Tries each line of `calls.txt` with `count` lists of arguments.
fn compare(mut pair: Pair, count: usize) {
    let seed = crate::seed();
    let _print = crate::PrintSeed(seed);
    let text = read("libraries/calls.txt");
    let mut generator = Generator { kinds: BTreeMap::new(), rng: Rng::new(seed) };

    let mut found = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some((kinds, expression)) = line.split_once(" => ") {
            let calls = Vec::from_iter((0..count).map(|_| generator.call(kinds, expression)));
            found.extend(differences(&mut pair, &calls));
        } else {
            let (kind, values) = line.split_once(": ").unwrap();
            generator.kinds.entry(kind).or_default().extend(values.split(" | "));
        }
    }

    assert!(found.is_empty(), "{}", found.join("\n"));
    pair.finish();
}

#[test]
fn generated_calls_match_redis() {
    compare(redis_pair(&[]), 50);
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn many_generated_calls_match_redis() {
    compare(real_redis_pair(), 1000);
}

#[test]
fn every_function_of_redis_has_generated_calls() {
    let script = "local names = {}
        for name, value in pairs(_G) do
          if type(value) == 'function' then names[#names + 1] = name end
          for member, value in pairs(type(value) == 'table' and value ~= _G and value or {}) do
            if type(value) == 'function' then names[#names + 1] = name .. '.' .. member end
          end
        end
        return names";
    let mut pair = redis_pair(&[]);
    let names = pair.client("a").1.cmd(&["EVAL", script, "0"]);
    pair.finish();

    let calls = read("libraries/calls.txt");
    let words = Vec::from_iter(calls.split([' ', '(', ',']).map(str::as_bytes));
    for name in names.items().unwrap() {
        assert!(words.contains(&name.bytes().unwrap()), "calls.txt lacks {}", show(name));
    }
}
