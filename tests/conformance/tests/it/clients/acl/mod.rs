//! ACL tests against Redis 7.0, Redis 8 and Valkey. With the matching `compat`, Ochre's replies
//! must be identical. A leading `!` skips Redis 7.0, which orders rules differently and has fewer
//! fields.

mod files;
mod leaks;
mod permissions;
mod rules;
