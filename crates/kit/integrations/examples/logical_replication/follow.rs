//! Turns the changes of the table `users` into invalidations.
//!
//! A replication slot keeps every committed change until it is confirmed. The follower peeks at the
//! changes, invalidates their keys, and only then advances the slot. So a crash repeats some
//! invalidations, and loses none. One follower at a time can use a slot.

use ochre_kit::{BoxError, Cache};
use tokio_postgres::Client;

/// Creates PostgreSQL's replication slot, unless it exists. The slot records changes from now on.
/// An unused slot makes PostgreSQL keep its log forever: drop it, or set `max_slot_wal_keep_size`.
pub(crate) async fn create_slot(database: &Client) -> Result<(), BoxError> {
    let create = "SELECT pg_create_logical_replication_slot('cache', 'test_decoding')
                  WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = 'cache')";
    Ok(database.batch_execute(create).await?)
}

/// Handles the next transactions. Returns the number of keys that it has invalidated.
pub(crate) async fn follow(
    database: &Client,
    cache: &Cache<i64, String>,
) -> Result<usize, BoxError> {
    let peek = "SELECT lsn::text, data FROM pg_logical_slot_peek_changes('cache', NULL, 1000)";
    let changes = database.query(peek, &[]).await?;
    let mut count = 0;
    for change in &changes {
        for id in changed_ids(change.get(1))? {
            cache.invalidate(&id).await?;
            count += 1;
        }
    }
    if let Some(commit) = changes.last() {
        let advance = "SELECT pg_replication_slot_advance('cache', $1::text::pg_lsn)";
        database.execute(advance, &[&commit.get::<_, &str>(0)]).await?;
    }
    Ok(count)
}

/// Parses a line such as `table public.users: UPDATE: id[bigint]:42 name[text]:'Bea'`. An update of
/// the id names the old and the new one. A name that looks like an id costs one needless load.
fn changed_ids(change: &str) -> Result<Vec<i64>, BoxError> {
    let Some(row) = change.strip_prefix("table public.users: ") else { return Ok(Vec::new()) };
    if row.starts_with("TRUNCATE") {
        return Err(
            "the table was truncated: give the cache a new name, and create the slot again".into(),
        );
    }
    let ids = row.split(' ').filter_map(|word| word.strip_prefix("id[bigint]:")?.parse().ok());
    Ok(ids.collect())
}
