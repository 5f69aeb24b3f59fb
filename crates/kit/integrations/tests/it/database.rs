//! Caches in front of real databases, SQLite and PostgreSQL: R8.3 and R8.4.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ochre_kit::{BoxError, Cache, Kit};
use ochre_testkit::{TempDir, free_port};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{connect, follow, soon, start};

const TABLE: &str = "CREATE TABLE users (id BIGINT PRIMARY KEY, name TEXT NOT NULL)";
const INSERT: &str = "INSERT INTO users VALUES (1, 'Ann 0')";

/// A table of users in a real database, which counts its queries.
#[derive(Clone)]
struct Users {
    database: Database,
    queries: Arc<AtomicU64>,
}

#[derive(Clone)]
enum Database {
    Sqlite(Arc<Mutex<rusqlite::Connection>>),
    Postgres(Arc<tokio_postgres::Client>),
}

impl Users {
    fn new(database: Database) -> Users {
        Users { database, queries: Arc::default() }
    }

    fn sqlite() -> Users {
        let connection = rusqlite::Connection::open_in_memory().unwrap();
        connection.execute(TABLE, []).unwrap();
        connection.execute(INSERT, []).unwrap();
        Users::new(Database::Sqlite(Arc::new(Mutex::new(connection))))
    }

    async fn name(self, id: i64) -> Result<Option<String>, BoxError> {
        self.queries.fetch_add(1, Ordering::SeqCst);
        let query = "SELECT name FROM users WHERE id = $1";
        match self.database {
            Database::Sqlite(connection) => {
                let found = tokio::task::spawn_blocking(move || {
                    let connection = connection.lock().unwrap();
                    let mut query = connection.prepare(query)?;
                    query.query_map([id], |row| row.get(0))?.next().transpose()
                });
                Ok(found.await??)
            }
            Database::Postgres(client) => {
                Ok(client.query_opt(query, &[&id]).await?.map(|row| row.get(0)))
            }
        }
    }

    async fn rename(&self, id: i64, name: String) -> Result<(), BoxError> {
        let update = "UPDATE users SET name = $1 WHERE id = $2";
        match &self.database {
            Database::Sqlite(connection) => {
                connection.lock().unwrap().execute(update, rusqlite::params![name, id])?;
            }
            Database::Postgres(client) => drop(client.execute(update, &[&name, &id]).await?),
        }
        Ok(())
    }

    fn cache(&self, kit: &Kit) -> Cache<i64, String> {
        let users = self.clone();
        kit.cache("row", move |id: i64| users.clone().name(id)).build()
    }
}

/// Checks a cold read, then writes concurrent with readers in two processes.
async fn check(users: Users, kits: [Kit; 2]) {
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
        caches[1].update(&1, || users.rename(1, name.clone())).await.unwrap();
        assert_eq!(soon(caches[1].get(&1)).await.unwrap().as_deref(), Some(&name));
        reader.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_agrees_with_sqlite() {
    let (server, kit) = start().await;
    check(Users::sqlite(), [kit, connect(&server).await]).await;
}

/// A private PostgreSQL server, stopped on drop.
struct Postgres {
    process: Child,
    port: u16,
    _dir: TempDir,
}

impl Postgres {
    /// The newest installed version of a PostgreSQL program.
    fn program(name: &str) -> PathBuf {
        let installed = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
        let mut versions: Vec<PathBuf> = installed.map(|entry| entry.unwrap().path()).collect();
        versions.sort();
        let newest = versions.pop().expect("PostgreSQL is missing: install the package postgresql");
        newest.join("bin").join(name)
    }

    /// Builds a command for a PostgreSQL program, which refuses to run as root.
    fn command(program: &str) -> Command {
        let program = Postgres::program(program);
        let is_root = Command::new("id").arg("-u").output().unwrap().stdout == b"0\n";
        let mut command = Command::new(if is_root { "setpriv".into() } else { program.clone() });
        if is_root {
            command.args(["--reuid=nobody", "--regid=nogroup", "--clear-groups"]).arg(program);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    fn start() -> Postgres {
        let dir = TempDir::new("kit-postgres");
        let port = free_port();
        let open = Command::new("chmod").arg("777").arg(dir.path()).status();
        assert!(open.unwrap().success());
        let data = dir.join("data");
        let mut init = Postgres::command("initdb");
        let init = init.args(["--auth=trust", "--username=ochre", "--no-sync", "-D"]).arg(&data);
        assert!(init.status().unwrap().success(), "initdb fails");
        let mut server = Postgres::command("postgres");
        server.arg("-D").arg(&data).arg("-k").arg(dir.path()).args(["-c", "fsync=off"]);
        server.args(["-c", "wal_level=logical", "-h", "127.0.0.1", "-p", &port.to_string()]);
        Postgres { process: server.spawn().unwrap(), port, _dir: dir }
    }

    async fn connect(&self) -> tokio_postgres::Client {
        let address = format!("host=127.0.0.1 port={} user=ochre dbname=postgres", self.port);
        soon(async {
            loop {
                match tokio_postgres::connect(&address, tokio_postgres::NoTls).await {
                    Ok((client, connection)) => {
                        tokio::spawn(connection);
                        return client;
                    }
                    // PostgreSQL is still starting.
                    Err(_) => sleep(Duration::from_millis(20)).await,
                }
            }
        })
        .await
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // SIGQUIT stops PostgreSQL and its children immediately.
        drop(Command::new("kill").args(["-s", "QUIT", &self.process.id().to_string()]).status());
        drop(self.process.wait());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_agrees_with_postgresql() {
    let postgres = Postgres::start();
    let client = postgres.connect().await;
    client.batch_execute(&format!("{TABLE}; {INSERT}")).await.unwrap();
    let (server, kit) = start().await;
    check(Users::new(Database::Postgres(Arc::new(client))), [kit, connect(&server).await]).await;
}

#[tokio::test]
async fn logical_replication_invalidates_what_others_change() {
    let postgres = Postgres::start();
    let client = Arc::new(postgres.connect().await);
    client.batch_execute(&format!("{TABLE}; {INSERT}")).await.unwrap();
    follow::create_slot(&client).await.unwrap();
    let (_server, kit) = start().await;
    let cache = Users::new(Database::Postgres(client.clone())).cache(&kit);
    let names =
        async || [cache.get(&1).await, cache.get(&2).await].map(|name| name.unwrap().is_some());
    assert_eq!(names().await, [true, false]);
    client.batch_execute("UPDATE users SET id = 2").await.unwrap();
    assert_eq!(names().await, [true, false]);
    assert_eq!(follow::follow(&client, &cache).await.unwrap(), 2);
    assert_eq!(names().await, [false, true]);
    assert_eq!(follow::follow(&client, &cache).await.unwrap(), 0, "the slot has not advanced");
}
