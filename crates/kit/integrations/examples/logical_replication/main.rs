//! Invalidation from PostgreSQL's logical replication, for rows that other programs change.
//!
//! `update` and the outbox need the writer's help. The database's own log has every change, also
//! those of a migration or of `psql`. Readers get the old value until the follower has seen the commit.
//!
//! The argument is a connection string, such as `"host=127.0.0.1 user=postgres dbname=scratch"`. The
//! server needs `wal_level = logical`. The example creates the table `users` and drops it again.

mod follow;

use std::sync::Arc;
use std::time::Duration;

use ochre_kit::{BoxError, Kit};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let address = std::env::args().nth(1).ok_or("usage: logical_replication CONNECTION-STRING")?;
    let (database, connection) = tokio_postgres::connect(&address, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    let database = Arc::new(database);
    let table = "CREATE TABLE users (id BIGINT PRIMARY KEY, name TEXT); INSERT INTO users VALUES (42, 'Ann')";
    database.batch_execute(table).await?;
    follow::create_slot(&database).await?;

    let source = database.clone();
    let load = move |id: i64| {
        let source = source.clone();
        async move {
            let row = source.query_opt("SELECT name FROM users WHERE id = $1", &[&id]).await?;
            Ok::<Option<String>, BoxError>(row.map(|row| row.get(0)))
        }
    };
    let users = Kit::embedded().await?.cache("user", load).build();
    println!("before the change: {:?}", users.get(&42).await?);
    database.batch_execute("UPDATE users SET name = 'Bea' WHERE id = 42").await?;
    println!("behind the cache's back: {:?}", users.get(&42).await?);
    // A service runs this loop for ever, under a lock.
    while follow::follow(&database, &users).await? == 0 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    println!("after the follower: {:?}", users.get(&42).await?);
    Ok(database.batch_execute("SELECT pg_drop_replication_slot('cache'); DROP TABLE users").await?)
}
