//! Python frameworks and a semantic search, unchanged from PyPI, on Ochre and on Redis Stack.

use ochre_conformance::libraries::{python_in, python_programs};
use ochre_testkit::{NO_PASSWORD, Server};

use super::STACK;

fn python(script: &str, ports: &[u16]) -> String {
    python_in(&python_programs("frameworks", "requirements-frameworks.txt"), script, ports)
}

fn servers() -> Option<[Server; 2]> {
    STACK.is_available().then(|| [Server::ochre(&NO_PASSWORD), Server::start(&STACK, &NO_PASSWORD)])
}

#[test]
fn langchain_redisvl_langgraph_and_redis_om_print_the_same() {
    let Some(servers) = servers() else { return };
    let [ours, theirs] = servers.each_ref().map(|it| python("frameworks.py", &[it.port()]));
    assert!(theirs.contains("== redis_om"));
    assert_eq!(ours, theirs);
}

#[test]
fn a_semantic_search_has_the_recall_of_the_reference() {
    let Some(servers) = servers() else { return };
    assert!(python("semantic.py", &servers.each_ref().map(Server::port)).contains("recall"));
}
