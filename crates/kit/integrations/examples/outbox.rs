//! The outbox pattern: durable invalidations, written in the database's own transaction.
//!
//! `update` removes old values as soon as the server can be reached. If the writing process dies
//! before that, the old value lives until it expires. Where that is too long, the write inserts an
//! outbox record in the same transaction; a task reads the records and invalidates their keys. A
//! retry queue on the cache's server would be no help: that server is what failed.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ochre_kit::{BoxError, Cache, Kit};
use rusqlite::{Connection, OptionalExtension};

/// An in-memory SQLite database. A real one needs `spawn_blocking` or an async client.
#[derive(Clone)]
struct Database(Arc<Mutex<Connection>>);

impl Database {
    fn new() -> rusqlite::Result<Database> {
        let connection = Connection::open_in_memory()?;
        connection.execute_batch(
            "CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT);
             CREATE TABLE outbox (note INTEGER PRIMARY KEY, user INTEGER);
             INSERT INTO users VALUES (42, 'Ann')",
        )?;
        Ok(Database(Arc::new(Mutex::new(connection))))
    }

    fn connection(&self) -> MutexGuard<'_, Connection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn name(&self, id: i64) -> rusqlite::Result<Option<String>> {
        let query = "SELECT name FROM users WHERE id = ?";
        self.connection().query_row(query, [id], |row| row.get(0)).optional()
    }

    /// Updates the row and inserts an outbox record in one transaction.
    fn rename(&self, id: i64, name: &str) -> rusqlite::Result<()> {
        let mut connection = self.connection();
        let transaction = connection.transaction()?;
        transaction.execute("UPDATE users SET name = ? WHERE id = ?", (name, id))?;
        transaction.execute("INSERT INTO outbox (user) VALUES (?)", [id])?;
        transaction.commit()
    }

    fn first_note(&self) -> rusqlite::Result<Option<(i64, i64)>> {
        let query = "SELECT note, user FROM outbox ORDER BY note LIMIT 1";
        self.connection().query_row(query, [], |row| Ok((row.get(0)?, row.get(1)?))).optional()
    }

    fn remove_note(&self, note: i64) -> rusqlite::Result<usize> {
        self.connection().execute("DELETE FROM outbox WHERE note = ?", [note])
    }
}

/// Invalidates the keys in the outbox. Any number of processes may run this, because processing a
/// record twice is harmless.
async fn work_off(database: Database, cache: Cache<i64, String>) -> rusqlite::Result<()> {
    loop {
        match database.first_note()? {
            Some((note, user)) => match cache.invalidate(&user).await {
                Ok(()) => drop(database.remove_note(note)?),
                Err(error) => println!("The note stays: {error}"),
            },
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let kit = Kit::embedded().await?;
    let database = Database::new()?;
    let source = database.clone();
    let load = move |id: i64| {
        let name = source.name(id);
        async move { name }
    };
    let names = kit.cache("name", load).build();
    println!("Before: {:?}", names.get(&42).await?);

    // The transaction of a process that dies right afterwards.
    database.rename(42, "Bea")?;
    println!("Nobody has told the cache: {:?}", names.get(&42).await?);

    tokio::spawn(work_off(database.clone(), names.clone()));
    while database.first_note()?.is_some() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    println!("After the outbox was worked off: {:?}", names.get(&42).await?);
    Ok(())
}
