//! A search index in use: it can be changed, it delays no other, and it is not lost in silence.

use std::process::Command;

use ochre_testkit::raw::wait_until;
use ochre_testkit::{Client, Program, Server, TempDir, Value};

use super::STACK;
use crate::persistence::undo::job;
use crate::support::{strings_of, text_of};

/// So many documents take far longer to index than a command takes.
const DOCUMENTS: i64 = 20_000;

fn run(client: &mut Client, commands: &str) {
    for command in commands.split(';') {
        let reply = client.line(command);
        assert!(reply.error().is_none(), "{command}: {}", text_of(&reply));
    }
}

/// Writes the hashes `prefix1` and so on.
fn fill(client: &mut Client, prefix: &str, count: i64) {
    let script = "for n = 1, tonumber(ARGV[2]) do
        redis.call('HSET', ARGV[1] .. n, 'text', 'one two three four five w' .. n, 'kind', n % 2) end";
    assert_eq!(client.cmd(&["EVAL", script, "0", prefix, &count.to_string()]).error(), None);
}

fn total(reply: &Value) -> i64 {
    reply.items().unwrap_or_else(|| panic!("{}", text_of(reply)))[0].integer().unwrap()
}

fn info_field(info: &Value, name: &str) -> String {
    let mut pairs = info.items().unwrap().chunks(2);
    text_of(&pairs.find(|pair| text_of(&pair[0]) == name).unwrap()[1])
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn queries_on_the_old_fields_do_not_wait_for_a_change_of_the_index() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    fill(&mut client, "d:", DOCUMENTS);
    run(&mut client, "FT.CREATE i SCHEMA text TEXT;FT.SEARCH i two");
    for change in ["FT.SYNUPDATE i numbers two deux", "FT.ALTER i SCHEMA ADD kind TAG"] {
        // No background thread can scan during the transaction, so only the query could have.
        run(
            &mut client,
            &format!("MULTI;{change};FT.SEARCH i two RETURN 1 kind TIMEOUT 0;FT.INFO i"),
        );
        let replies = client.line("EXEC");
        let [_, found, info] = replies.items().unwrap() else { panic!("{}", text_of(&replies)) };
        assert_eq!(total(found), DOCUMENTS);
        assert_eq!(info_field(info, "indexing"), "Integer(1)", "{change}");
    }
    assert_eq!(total(&client.line("FT.SEARCH i @kind:{1} LIMIT 0 0")), DOCUMENTS / 2);
    assert_eq!(total(&client.line("FT.SEARCH i deux LIMIT 0 0 TIMEOUT 0")), DOCUMENTS);
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_transaction_or_script_waits_for_an_index_before_it_takes_its_locks() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    fill(&mut client, "d:", DOCUMENTS);
    let script = "return redis.call('ft.search', ARGV[1], '*', 'LIMIT', 0, 0)";
    let sha = text_of(&client.cmd(&["SCRIPT", "LOAD", script]));
    let library = "#!lua name=l\nredis.register_function('count', function(_, args) return redis.call(unpack(args)) end)";
    client.cmd(&["FUNCTION", "LOAD", library]);
    for (name, commands) in [
        ("exec", "MULTI;FT.SEARCH i * LIMIT 0 0;EXEC"),
        ("evalsha", &format!("EVALSHA {sha} 0 i")),
        ("exec", &format!("MULTI;EVALSHA {sha} 0 i;EXEC")),
        ("fcall", "FCALL count 0 FT.SEARCH i * LIMIT 0 0"),
    ] {
        run(&mut client, "CONFIG RESETSTAT;FT.CREATE i SCHEMA text TEXT");
        let last = commands.split(';').map(|command| client.shown(command)).last().unwrap();
        assert!(last.contains(&format!("[(int) {DOCUMENTS}]")), "{commands}: {last}");
        let counts = client.info("commandstats", &format!("cmdstat_{name}"));
        let locked_us: f64 =
            counts.split(',').find_map(|it| it.strip_prefix("usec=")).unwrap().parse().unwrap();
        let indexing_ms: f64 =
            info_field(&client.line("FT.INFO i"), "total_indexing_time").parse().unwrap();
        assert!(
            locked_us / 1000.0 < indexing_ms / 4.0,
            "{commands}: {locked_us} us of {indexing_ms} ms"
        );
        run(&mut client, "FT.DROPINDEX i");
    }
}

/// Sends more queries than may run at a time, and returns their clients.
fn send_queries(server: &Server, line: &str) -> Vec<Client> {
    let mut clients = Vec::from_iter((0..20).map(|_| server.client()));
    for client in &mut clients {
        client.send(&Vec::from_iter(line.split(' ')));
    }
    clients
}

fn await_command(client: &mut Client, name: &str) {
    wait_until("it runs", || {
        text_of(&client.line("CLIENT LIST")).contains(&format!("cmd={name} "))
    });
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_slow_script_on_an_indexed_hash_delays_only_the_queries_of_its_index() {
    let server = Server::ochre(&["--busy-reply-threshold", "0"]);
    let mut client = server.client();
    run(
        &mut client,
        "FT.CREATE a PREFIX 1 a: SCHEMA text TEXT;FT.CREATE b PREFIX 1 b: SCHEMA text TEXT",
    );
    fill(&mut client, "a:", 1);
    // These are in every shard.
    fill(&mut client, "b:", DOCUMENTS);
    let mut scripted = server.client();
    let script = "redis.call('HGET', KEYS[1], 'text') \
        repeat until redis.call('PUBSUB', 'NUMSUB', 'end')[2] > 0";
    scripted.send(&["EVAL", script, "1", "a:1"]);
    await_command(&mut client, "eval");
    let all = format!("FT.SEARCH b * RETURN 1 kind LIMIT 0 {DOCUMENTS} TIMEOUT 0");
    assert_eq!(total(&client.line(&all)), DOCUMENTS);
    let waiting = send_queries(&server, "FT.SEARCH a two TIMEOUT 0");
    assert_eq!(total(&client.line(&all)), DOCUMENTS);
    run(&mut client, "SUBSCRIBE end");
    assert!(scripted.reply().is_null());
    for mut other in waiting {
        assert_eq!(total(&other.reply()), 1);
    }
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_slow_query_and_a_write_delay_no_other_index() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    run(&mut client, "FT.CREATE a SCHEMA text TEXT;FT.CREATE b SCHEMA kind TAG");
    client.cmd(&["HSET", "long", "text", &format!("last {}", "word ".repeat(1_000_000))]);
    run(&mut client, "FT.SEARCH a * LIMIT 0 0");
    let mut slow = server.client();
    let id = slow.integer("CLIENT ID");
    // Each of the million places is tried as the start of this phrase.
    slow.send(&["FT.SEARCH", "a", &format!("\"{}last\"", "word ".repeat(200)), "TIMEOUT", "0"]);
    wait_until("it runs", || client.info("search", "search_total_queries_processed") == "2");
    run(&mut client, "HSET d text two kind 1");
    let waiting = send_queries(&server, "FT.SEARCH a two");
    assert_eq!(total(&client.line("FT.SEARCH b @kind:{1}")), 1);
    assert!(
        slow.reply_within(std::time::Duration::from_millis(1)).unwrap().is_none(),
        "it has ended"
    );
    run(&mut client, &format!("CLIENT KILL ID {id}"));
    for mut other in waiting {
        assert_eq!(total(&other.reply()), 1);
    }
}

#[test]
fn a_timeout_is_counted_and_named_in_the_reply() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    run(&mut client, "FT.CREATE i SCHEMA text TEXT");
    client.cmd(&["HSET", "long", "text", &format!("last {}", "word ".repeat(100_000))]);
    let phrase = format!("'\"{}last\"' TIMEOUT 1", "word ".repeat(200));
    for query in [format!("FT.SEARCH i {phrase}"), format!("FT.AGGREGATE i {phrase} GROUPBY 0")] {
        assert_eq!(client.shown(&query), "(err) Timeout limit was reached");
    }

    client.ok("CONFIG SET search-on-timeout return");
    assert!(client.shown(&format!("FT.PROFILE i SEARCH QUERY {phrase}")).contains("Timeout limit"));
    client.line("HELLO 3");
    for command in ["FT.SEARCH", "FT.AGGREGATE"] {
        assert!(client.shown(&format!("{command} i {phrase}")).contains("Timeout limit"));
    }
    assert_eq!(client.info("search", "search_query_timeouts"), "5");
    assert_eq!(client.info("modules", "search_number_of_indexes"), "1");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn a_long_list_of_tags_is_answered_within_the_time_limit() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    run(&mut client, "FT.CREATE i SCHEMA text TAG SEPARATOR ' '");
    fill(&mut client, "d:", DOCUMENTS);
    let tags = Vec::from_iter((1..=DOCUMENTS).map(|n| format!("w{n}"))).join("|");
    let found = client.cmd(&["FT.SEARCH", "i", &format!("@text:{{{tags}}}"), "TIMEOUT", "2000"]);
    assert_eq!(total(&found), DOCUMENTS);
}

#[test]
fn ft_info_has_the_fields_of_redisearch_in_their_order() {
    let names = "index_name index_options index_definition attributes num_docs max_doc_id num_terms num_records \
        inverted_sz_mb vector_index_sz_mb total_inverted_index_blocks offset_vectors_sz_mb doc_table_size_mb \
        sortable_values_size_mb key_table_size_mb tag_overhead_sz_mb text_overhead_sz_mb total_index_memory_sz_mb \
        geoshapes_sz_mb records_per_doc_avg bytes_per_record_avg offsets_per_term_avg offset_bits_per_record_avg \
        hash_indexing_failures total_indexing_time indexing percent_indexed number_of_uses cleaning gc_stats \
        cursor_stats stopwords_list dialect_stats Index Errors field statistics";
    for program in &Program::ochre_and(&[STACK]) {
        let server = Server::start(program, &[]);
        let mut client = server.client();
        run(&mut client, "FT.CREATE i STOPWORDS 1 x SCHEMA text TEXT");
        let info = client.line("FT.INFO i");
        let found = Vec::from_iter(info.items().unwrap().iter().step_by(2).map(text_of)).join(" ");
        assert_eq!(found.trim_end_matches(" unlinked_vectors"), names);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
fn a_file_with_an_index_that_cannot_be_loaded_is_refused_unless_it_may_be_skipped() {
    let dir = TempDir::new("unloadable");
    let mut server = dir.server(&["--rdbchecksum", "no", "--rdbcompression", "no"]);
    run(
        &mut server.client(),
        "FT.CREATE good SCHEMA t TEXT;FT.CREATE bad LANGUAGE german SCHEMA t TEXT;SET k v;SAVE",
    );
    server.kill();
    let mut file = std::fs::read(dir.join("dump.rdb")).unwrap();
    let at = file.windows(6).position(|word| word == b"german").unwrap();
    file[at..at + 6].copy_from_slice(b"elvish");
    std::fs::write(dir.join("dump.rdb"), file).unwrap();

    let reason = "the search index 'bad' (Invalid language)";
    let mut start = Command::new("timeout");
    start.arg("30").arg(Program::Ochre.find().unwrap()).args([
        "--port",
        "0",
        "--unixsocket",
        "socket",
    ]);
    let refused = start.current_dir(dir.path()).output().unwrap();
    let log = String::from_utf8_lossy(&refused.stdout);
    assert!(refused.status.code() == Some(1) && log.contains(reason), "{log}");
    let server = dir.server(&["--unknown-module-data", "skip"]);
    assert!(server.log().contains(reason), "{}", server.log());
    assert_eq!(server.client().shown("FT._LIST"), "[good]");
}

#[test]
fn undoing_a_flush_brings_the_definitions_back_and_keeps_later_ones() {
    let dir = TempDir::new("undo-indexes");
    let server = dir.server(&["--appendonly", "yes"]);
    let mut client = server.client();
    run(
        &mut client,
        "HSET d t fox;FT.CREATE i SKIPINITIALSCAN SCHEMA t TEXT;FT.SYNUPDATE i animals fox wolf;FT.ALIASADD a i;\
        FT.DICTADD names reynard;FT.CREATE later SCHEMA t TEXT;FT.SYNUPDATE later animals fox wolf;\
        FT.CREATE short TEMPORARY 1000 SCHEMA t TEXT;FLUSHALL;FT.CREATE later SCHEMA t TAG",
    );
    assert_eq!(job(&mut client, "PREVIEW"), ([1, 0, 0], String::new()));
    assert_eq!(client.shown("FT._LIST"), "[later]");
    assert_eq!(job(&mut client, "START"), ([1, 0, 0], String::new()));
    assert_eq!(client.shown("FT._LIST"), "[i, later]");
    assert_eq!(total(&client.line("FT.SEARCH a wolf")), 1);
    assert_eq!(strings_of(&client.line("FT.DICTDUMP names")), ["reynard"]);
    assert_eq!(client.shown("FT.SYNDUMP later"), "[]");
}

#[test]
#[ignore = "slow: cargo xtask ci slow"]
fn dropping_an_index_during_its_change_deletes_all_of_its_documents() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    fill(&mut client, "d:", DOCUMENTS);
    run(&mut client, "FT.CREATE i SKIPINITIALSCAN SCHEMA text TEXT");
    run(&mut client, "MULTI;FT.ALTER i SCHEMA ADD kind TAG;FT.DROPINDEX i DD;EXEC");
    assert_eq!(client.integer("DBSIZE"), 0);
}

#[test]
fn an_added_field_may_have_the_name_of_an_option() {
    for program in &Program::ochre_and(&[STACK]) {
        let dir = TempDir::new("weight");
        let mut server = dir.run(program, &[]);
        let mut client = server.client();
        run(
            &mut client,
            "FT.CREATE i SCHEMA t TEXT;FT.ALTER i SCHEMA ADD weight NUMERIC;HSET d weight 5",
        );
        assert!(client.line("FT.ALTER i SCHEMA ADD SORTABLE").error().is_some());
        run(&mut client, "SAVE");
        server.kill();
        let server = dir.server(&[]);
        assert_eq!(total(&server.client().line("FT.SEARCH i '@weight:[5 5]'")), 1);
    }
}

#[test]
fn a_cursor_fills_its_limit_although_documents_are_deleted() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    fill(&mut client, "d:", 3000);
    run(&mut client, "FT.CREATE i SCHEMA text TEXT");
    let first = client.line("FT.AGGREGATE i * LOAD 1 kind LIMIT 0 2000 WITHCURSOR COUNT 1");
    let cursor = first.items().unwrap()[1].integer().unwrap();
    client.line("EVAL \"for n = 6, 3000, 6 do redis.call('DEL', 'd:' .. n) end\" 0");
    let rest = client.line(&format!("FT.CURSOR READ i {cursor} COUNT 5000"));
    let rows = &rest.items().unwrap()[0].items().unwrap()[1..];
    assert_eq!(rows.len(), 1999);
}

#[test]
fn a_reducer_without_numbers_answers_as_in_the_version_of_compat() {
    for (compat, expected) in [("redis-8", "s nan lo inf hi -inf"), ("redis-7.2", "s 0 lo 0 hi 0")]
    {
        let server = Server::ochre(&["--compat", compat]);
        let mut client = server.client();
        run(&mut client, "FT.CREATE i SCHEMA t TEXT n NUMERIC;HSET d t x");
        let reducers = "REDUCE SUM 1 @n AS s REDUCE MIN 1 @n AS lo REDUCE MAX 1 @n AS hi";
        let reply = client.line(&format!("FT.AGGREGATE i * GROUPBY 0 {reducers}"));
        assert_eq!(text_of(&reply.items().unwrap()[1]), expected);
    }
}

#[test]
fn a_change_without_a_scan_applies_only_to_later_writes() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    pair.script(
        "HSET older text word kind a
        FT.CREATE i SKIPINITIALSCAN SCHEMA text TEXT
        HSET before text word kind a
        FT.ALTER i SKIPINITIALSCAN SCHEMA ADD kind TAG
        HSET after text word kind a
        FT.SEARCH i word LIMIT 0 0
        FT.SEARCH i @kind:{a} NOCONTENT
        FT.DROPINDEX i DD
        KEYS *",
    );
    pair.finish();
}

#[test]
fn an_aggregation_returns_no_more_rows_than_configured() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    pair.script(
        "FT.CREATE i SCHEMA n NUMERIC SORTABLE
        HSET a n 1
        HSET b n 2
        HSET c n 3
        FT.CONFIG SET MAXAGGREGATERESULTS 2
        FT.AGGREGATE i * SORTBY 1 @n
        FT.AGGREGATE i * SORTBY 1 @n MAX 3
        FT.AGGREGATE i * LIMIT 0 3
        ~size FT.AGGREGATE i * GROUPBY 1 @n
        ~size FT.AGGREGATE i * LOAD 1 n
        FT.AGGREGATE i * SORTBY 1 @n WITHCURSOR COUNT 5",
    );
    pair.finish();
}

#[test]
fn a_directive_that_changes_results_works_or_is_refused() {
    let server = Server::ochre(&[]);
    let mut client = server.client();
    run(&mut client, "FT.CREATE i SCHEMA text TEXT;HSET a text 'one two';HSET b text 'one one'");
    for (scorer, _) in ochre_base::module_settings::SCORERS {
        client.ok(&format!("CONFIG SET search-default-scorer {scorer}"));
        let named = client.shown(&format!("FT.SEARCH i one WITHSCORES SCORER {scorer}"));
        assert_eq!(client.shown("FT.SEARCH i one WITHSCORES"), named, "{scorer}");
    }

    run(&mut client, "FT.SEARCH i one EXPANDER DEFAULT;CONFIG SET locale-collate C");
    assert!(client.line("FT.SEARCH i one EXPANDER OTHER").error().is_some());

    client.ok("CONFIG SET search-cursor-max-idle 1");
    let page = client.line("FT.AGGREGATE i * WITHCURSOR COUNT 1");
    assert_ne!(page.items().unwrap()[1].integer(), Some(0));
    wait_until("the cursor has expired", || {
        client.line("FT.AGGREGATE i *");
        client.info("search", "search_global_total") == "0"
    });

    for setting in [
        "search-default-scorer other",
        "search-min-stem-len 2",
        "search-min-phonetic-term-len 2",
        "search-multi-text-slop 1",
        "search-friso-ini friso.ini",
        "search-ext-load extension.so",
        "locale-collate en_US.UTF-8",
    ] {
        assert!(client.line(&format!("CONFIG SET {setting}")).error().is_some(), "{setting}");
    }
}

#[test]
fn an_index_without_frequencies_counts_each_word_once() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    pair.script(
        "FT.CREATE i NOFREQS SCHEMA text TEXT
        HSET a text 'one one one one two'
        HSET b text 'one one two'
        FT.SEARCH i one NOCONTENT WITHSCORES SCORER TFIDF
        FT.SEARCH i one NOCONTENT WITHSCORES SCORER DISMAX",
    );
    pair.finish();
}

#[test]
fn an_index_without_fields_finds_a_word_in_any_field() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    pair.script(
        "FT.CREATE i NOFIELDS SCHEMA title TEXT body TEXT
        HSET d title fox body dog
        FT.SEARCH i @title:dog NOCONTENT
        FT.SEARCH i @title:do* NOCONTENT
        FT.SEARCH i -@title:dog NOCONTENT
        FT.SEARCH i dog INFIELDS 1 title NOCONTENT",
    );
    pair.finish();
}

#[test]
fn an_expander_adds_only_its_own_forms_of_a_word() {
    let mut pair = crate::recorded_pair(&STACK, &[]);
    pair.script(
        "FT.CREATE i SCHEMA text TEXT PHONETIC dm:en n NUMERIC SORTABLE
        FT.SYNUPDATE i group running jogging
        HSET stem text runs n 1
        HSET synonym text jogging n 2
        HSET sound text runing n 3
        FT.SEARCH i running NOCONTENT SORTBY n EXPANDER DEFAULT
        FT.SEARCH i running NOCONTENT EXPANDER SYNONYM
        FT.SEARCH i running NOCONTENT EXPANDER SBSTEM
        FT.SEARCH i running NOCONTENT EXPANDER PHONETIC",
    );
    pair.finish();
}
