//! Compares the client's output and exit code with redis-cli's, against one server.

use std::path::Path;

use ochre_testkit::server::peer_binary;
use ochre_testkit::{Server, TempDir};

use crate::{CLI, command, run};

const DATA: &str = r#"FLUSHALL
    MSET text "two words\n\"\\ \x00\x7f\xff\xe4\xb8\xad" empty "" number 7
    RPUSH list a b c d e f g h i j k
    HSET hash name Ann age 30
    SADD set 1 2 3
    ZADD zset 1.5 a 2 b inf c
    XADD stream 1-1 f v g w"#;

const FORMATS: [&str; 9] = [
    "",
    "--no-raw",
    "--csv",
    "--json",
    "--quoted-json",
    "-3",
    "-3 --no-raw",
    "-3 --csv",
    "-2 --json",
];

const COMMANDS: &str = r#"ping
    get text
    get empty
    get missing
    incrby number -9
    set a b
    mget text missing number
    lrange list 0 -1
    lrange missing 0 -1
    hgetall hash
    hgetall missing
    smembers set
    smembers missing
    zscore zset a
    zrange zset 0 -1 withscores
    xrange stream - +
    blpop missing 0.001
    lpush text a
    nonsense a b
    get
    eval "return {1,{2,{},'a'},{err='bad'},{ok='fine'},true,false}" 0
    eval "redis.setresp(3); return {true,{double=3.25},{map={a={1}}},{set={b=1}}}" 0
    eval "redis.setresp(3); return {verbatim_string={format='txt',string='a b'}}" 0
    cluster info"#;

/// Command lines, and their input after ` < `.
const OTHERS: &str = r#"-r 3 incr number
    -r 2 -i 0.01 -d , -D ; mget number missing
    -r 0 ping
    -n 2 dbsize
    -e get number
    -e nonsense
    -a wrong --no-auth-warning ping
    -a sesame ping
    --user default --pass sesame --no-auth-warning acl whoami
    -x set a < "from a pipe\n"
    -X tag mget tag number < text
    -X tag mget number < text
    -x -X tag get
    --quoted-input get '"te\x78t"'
    --quoted-input get '"open'
    --scan --pattern "li*"
    --scan --no-raw --quoted-pattern '"ha\x73*"'
    --pipe < "set a 1\r\nnonsense\r\n*1\r\n$4\r\nping\r\n"
    --eval missing.lua
    --eval SCRIPT a b , c
    --nonsense
    -u http://host ping
    -s /missing ping
    -p 1 ping
    -c get number
    --raw < "get number\n\n2 incr number\n0 get a\nget \"open\nget number"
    --no-raw < "multi\nset a 1\nlpush a 1\nexec\nselect 1\nget a\nquit\nping\n"
    --csv < "hello 9\nget 'a b'\nexit\n"
    --cluster nonsense
    --cluster check"#;

/// Lines for which Redis 7.0's client differs from later ones.
const NEWER: &str = r#"--name worker client getname
    -t 5 ping
    -t x ping
    -2 -3 ping
    -e < "get number\nnonsense\nping\n"
    -3 --no-raw xread streams stream 0
    -3 --no-raw xinfo groups stream
    --bigkeys --pattern "li*"
    --memkeys --pattern hash
    --hotkeys --pattern nothing
    --keystats --pattern text
    --scan --count 1 --pattern "z*""#;

fn compare(peer: &Path, more: &str) {
    let server = Server::ochre(&[]);
    let dir = TempDir::new("cli-same");
    let ours = dir.join("redis-cli");
    let script = dir.join("script.lua");
    std::os::unix::fs::symlink(CLI, &ours).unwrap();
    std::fs::write(&script, "return {KEYS, ARGV}").unwrap();
    let formatted = FORMATS
        .iter()
        .flat_map(|format| COMMANDS.lines().map(move |line| format!("{format} {line}")));
    let lines =
        Vec::from_iter(formatted.chain(OTHERS.lines().chain(more.lines()).map(String::from)));
    assert!(lines.len() > 200);
    let mut client = server.client();
    let mut differences = Vec::new();
    for line in lines {
        let (words, input) = line.split_once(" < ").unwrap_or((&line, "''"));
        let words =
            format!("-p {} {}", server.port(), words.replace("SCRIPT", script.to_str().unwrap()));
        let [theirs, ours] = [peer, &ours].map(|program| {
            for line in DATA.lines() {
                client.line(line);
            }
            run(&mut command(program, &words), &ochre_testkit::line::words(input)[0])
        });
        if ours != theirs {
            differences.push(format!("{line}\n  ours:   {ours:?}\n  theirs: {theirs:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_output_equals_that_of_redis_cli_7() {
    compare(&peer_binary("redis-cli").unwrap(), "");
}

#[test]
#[ignore = "needs a peer: cargo xtask ci peers"]
fn the_output_equals_that_of_redis_cli_8_8() {
    compare(&peer_binary("redis88-cli").unwrap(), NEWER);
}

#[test]
fn the_version_has_the_form_of_the_name_that_the_client_runs_under() {
    use std::os::unix::process::CommandExt;

    for (name, version) in [("redis-cli", "8.8.0"), ("valkey-cli", "9.1.2")] {
        let ran = run(command(CLI, "--version").arg0(name), b"");
        assert_eq!(ran.output, format!("{name} {version}\n"));
    }
}
