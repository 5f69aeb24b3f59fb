//! A cache in front of a database: two levels, one load at a time, and never a stale value after an
//! update.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ochre_kit::{BoxError, Kit};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
struct User {
    name: String,
}

/// A stand-in for a database.
type Users = Arc<Mutex<HashMap<u64, User>>>;

async fn find(users: Users, id: u64) -> io::Result<Option<User>> {
    println!("  the database is asked for user {id}");
    tokio::time::sleep(Duration::from_millis(20)).await;
    Ok(users.lock().unwrap_or_else(PoisonError::into_inner).get(&id).cloned())
}

async fn rename(users: &Users, id: u64, name: &str) -> io::Result<()> {
    let user = User { name: name.to_owned() };
    users.lock().unwrap_or_else(PoisonError::into_inner).insert(id, user);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let kit = Kit::embedded().await?;
    let table = Users::default();
    rename(&table, 42, "Ann").await?;

    let source = table.clone();
    let users = kit.cache("user", move |id: u64| find(source.clone(), id)).build();

    println!("First read: {:?}", users.get(&42).await?);
    println!("Second read: {:?}", users.get(&42).await?);
    println!(
        "There is no user 7, which is cached, too: {:?} {:?}",
        users.get(&7).await?,
        users.get(&7).await?
    );

    users.update(&42, || rename(&table, 42, "Bea")).await?;
    println!("After the update nobody reads the old name: {:?}", users.get(&42).await?);
    println!("{:?}", users.stats());
    Ok(())
}
