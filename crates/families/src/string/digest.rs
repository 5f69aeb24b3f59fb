//! DIGEST: a fingerprint of a string, so that clients compare large values without sending them.
//!
//! The digest is XXH3 with 64 bits and seed 0, written as 16 lower-case hexadecimal digits, leading
//! zeros included. It is not cryptographic: collisions can be constructed. SET and DELEX compare by
//! it (IFDEQ, IFDNE), whatever the case of the digits.
//!
//! Cost: O(N) in the length of the string; nothing is stored. Source: documentation of Redis 8.4;
//! XXH3 as specified by xxHash 0.8.

use ochre_command::Ctx;
use ochre_command::outcome::Result;
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, KeyFlags, KeySpec};
use ochre_keyspace::db::TextBuffer;
use xxhash_rust::xxh3::xxh3_64;

/// Length of a digest, in hexadecimal digits.
pub(super) const LEN: usize = 16;

/// Specs of the commands in this file.
pub const COMMANDS: &[CommandSpec] =
    &[CommandSpec::new("digest", 2, Flags::READONLY.union(Flags::FAST), Group::String, digest)
        .keys(&[KeySpec::one(1, KeyFlags::RO.union(KeyFlags::ACCESS))])
        .extent(Extent::Whole)
        .docs(
            "8.4.0",
            "Returns the hash digest of a string, in hexadecimal.",
            "O(N) where N is the length of the string value.",
            "key",
        )];

/// The digest of a string, as text.
pub(super) fn of(text: &[u8]) -> [u8; LEN] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut rest = xxh3_64(text);
    let mut digits = [0; LEN];
    for digit in digits.iter_mut().rev() {
        *digit = DIGITS[(rest & 15) as usize];
        rest >>= 4;
    }
    digits
}

fn digest(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    match ctx.data.text(key)? {
        None => ctx.reply.null(),
        Some(text) => ctx.reply.bulk(of(text.bytes(&mut TextBuffer::default()))),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn known_strings_have_the_expected_digests() {
        // The empty string: XXH3's published vector. The others: Redis' documentation and issue
        // redis/redis#14496 (leading zeros).
        let zeros: &[u8] =
            b"v8lf0c11xh8ymlqztfd3eeq16kfn4sspw7fqmnuuq3k3t75em5wdizgcdw7uc26nnf961u2jkfzkjytls2\
kwlj7626sd";
        for (text, expected) in [
            (&b""[..], "2d06800538d394c2"),
            (b"Hello world", "b6acb9d84a38ff74"),
            (zeros, "00006c38adf31777"),
        ] {
            let mut bench = Bench::new();
            bench.run_args(&[b"SET", b"k", text]);
            assert_eq!(bench.run("DIGEST k"), format!("$16|{expected}|"));
        }
    }

    #[test]
    fn digest_works_on_every_string_encoding() {
        let mut bench = Bench::new();
        assert_eq!(bench.run("DIGEST none"), "$-1|");
        bench.run("SET n 12345");
        bench.run("SET r 123");
        bench.run("APPEND r 45");
        assert_eq!(bench.run("DIGEST n"), bench.run("DIGEST r"));
        bench.run_args(&[b"SET", b"large", &[b'x'; 40_000]]);
        assert_eq!(bench.run("DIGEST large").len(), 21);
        bench.run("ZADD z 1 a");
        assert!(bench.run("DIGEST z").starts_with("-WRONGTYPE"));
    }
}
