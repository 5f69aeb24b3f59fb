//! Cluster clients of four languages, unchanged: R7.1.

use std::collections::HashMap;

use ochre_testkit::Program;
use redis::cluster::ClusterClient;

use super::nodes::Cluster;
use ochre_conformance::libraries::{node_with, python_with};

fn with_cluster(body: impl FnOnce(&[u16])) {
    let cluster = Cluster::start(&[&Program::Ochre; 3], 3);
    body(&cluster.ports());
}

#[test]
#[ignore = "needs Python: cargo xtask ci tools"]
fn redis_py_works_in_a_cluster() {
    with_cluster(|ports| python_with("redis_py_cluster.py", ports));
}

#[test]
#[ignore = "needs Node.js: cargo xtask ci tools"]
fn ioredis_works_in_a_cluster() {
    with_cluster(|ports| node_with("ioredis_cluster.mjs", ports));
}

#[test]
#[ignore = "needs Node.js: cargo xtask ci tools"]
fn node_redis_works_in_a_cluster() {
    with_cluster(|ports| node_with("node_redis_cluster.mjs", ports));
}

#[test]
fn redis_rs_works_in_a_cluster() {
    with_cluster(|ports| {
        let urls: Vec<String> =
            ports.iter().map(|port| format!("redis://127.0.0.1:{port}")).collect();
        let mut con = ClusterClient::new(urls).unwrap().get_connection().unwrap();
        for n in 0..200 {
            let () = redis::cmd("SET").arg(format!("key:{n}")).arg(n).query(&mut con).unwrap();
        }
        let mut pipe = redis::cluster::cluster_pipe();
        for n in 0..200 {
            pipe.cmd("INCR").arg(format!("key:{n}"));
        }
        let counted: Vec<i64> = pipe.query(&mut con).unwrap();
        assert_eq!(counted, (1..=200).collect::<Vec<_>>());
        let fields: HashMap<String, i64> = {
            let () = redis::cmd("HSET").arg("h").arg("a").arg(1).query(&mut con).unwrap();
            redis::cmd("HGETALL").arg("h").query(&mut con).unwrap()
        };
        assert_eq!(fields["a"], 1);
    });
}
