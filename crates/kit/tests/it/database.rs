//! Caches in front of a table in memory. `ochre-kit-integrations` has the tests with real databases.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ochre_kit::{Cache, Kit};
use tokio::task::{JoinSet, yield_now};

use crate::{connect, soon, start};

/// A table of one user, which counts its queries.
#[derive(Clone)]
pub(crate) struct Users {
    name: Arc<Mutex<String>>,
    queries: Arc<AtomicU64>,
}

impl Users {
    pub(crate) fn new() -> Users {
        Users { name: Arc::new(Mutex::new("Ann 0".to_owned())), queries: Arc::default() }
    }

    async fn name(self) -> io::Result<Option<String>> {
        self.queries.fetch_add(1, Ordering::SeqCst);
        let name = self.name.lock().unwrap().clone();
        // A write may come between a query and its result.
        yield_now().await;
        Ok(Some(name))
    }

    async fn rename(&self, name: String) -> io::Result<()> {
        *self.name.lock().unwrap() = name;
        Ok(())
    }

    fn cache(&self, kit: &Kit) -> Cache<i64, String> {
        let users = self.clone();
        kit.cache("row", move |_: i64| users.clone().name()).build()
    }
}

/// Checks a cold read, then writes concurrent with readers in two processes.
pub(crate) async fn check(users: Users, kits: [Kit; 2]) {
    let caches = kits.map(|kit| users.cache(&kit));
    let mut readers = JoinSet::new();
    for reader in 0..10_000 {
        let cache = caches[reader % 2].clone();
        readers.spawn(async move { cache.get(&1).await });
    }
    while let Some(read) = soon(readers.join_next()).await {
        assert_eq!(read.unwrap().unwrap().as_deref().map(String::as_str), Some("Ann 0"));
    }
    assert_eq!(users.queries.load(Ordering::SeqCst), 1);

    for number in 1..200 {
        let reader = tokio::spawn({
            let cache = caches[0].clone();
            async move { cache.get(&1).await }
        });
        let name = format!("Ann {number}");
        caches[1].update(&1, || users.rename(name.clone())).await.unwrap();
        assert_eq!(soon(caches[1].get(&1)).await.unwrap().as_deref(), Some(&name));
        reader.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_agrees_with_its_table() {
    let (server, kit) = start().await;
    check(Users::new(), [kit, connect(&server).await]).await;
}
