//! `src/commands.txt` is generated from the server. `cargo xtask codegen` writes it.
#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

use ochre_cli::connection::string;
use ochre_cli::table::{Directive, Table};
use ochre_config::directive::Status;
use ochre_config::table::TABLE;
use ochre_server::Ochre;
use ochre_testkit::Client;

/// Finds the words that make the server hide a part of a command, by trying its own rule.
fn secret(name: &str, candidates: &[&str]) -> String {
    let registry = ochre_engine::commands::table::standard();
    let row = registry.by_full_name(name.replace(' ', "|").as_bytes());
    let Some(redact) = row.and_then(|row| row.spec.redact) else { return String::new() };
    let hides = |word: &&str| {
        let mut args = [word.as_bytes(); 12];
        redact(&mut args);
        args != [word.as_bytes(); 12]
    };
    if hides(&"x") {
        "*".into()
    } else {
        Vec::from_iter(candidates.iter().copied().filter(hides)).join(" ")
    }
}

fn table() -> Table {
    let server = Ochre::start().unwrap();
    let mut table = Table::default();
    let mut client = Client::connect(server.port().unwrap());
    table.add_docs(&client.line("COMMAND DOCS"));
    table.categories = client.line("ACL CAT").items().unwrap().iter().map(string).collect();
    let mut candidates = vec!["auth", "auth2"];
    for directive in &TABLE {
        let missing = if let Status::Later(feature) = directive.status { feature } else { "" };
        let default = if missing.is_empty() { "" } else { directive.default };
        for name in directive.names() {
            table.directives.insert(
                name.into(),
                Directive { default: default.into(), missing_feature: missing.into() },
            );
            candidates.push(name);
        }
    }
    for (name, command) in &mut table.commands {
        command.secret = secret(name, &candidates);
    }
    table
}

#[test]
fn the_clients_table_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/commands.txt");
    let table = table();
    if std::env::var_os("OCHRE_UPDATE_DOCS").is_some() {
        std::fs::write(path, table.to_text()).unwrap();
    }
    let found = Table::parse(&std::fs::read_to_string(path).unwrap());
    assert!(found == table, "commands.txt is out of date: cargo xtask codegen writes it");
}
