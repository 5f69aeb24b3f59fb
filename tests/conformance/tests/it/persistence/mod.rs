//! Data on disk: snapshots, the append-only file, loading, crashes, recovery and backups.

mod aof_files;
mod backups;
mod buckets;
mod check_tools;
mod cold_disk;
mod cold_leader;
mod cold_stalls;
mod crash;
mod damage;
mod disk_faults;
mod disk_full;
mod failing_disk;
mod formats;
mod full_cache;
pub(crate) mod ignored_files;
pub(crate) mod loading;
mod machine;
mod power_cut;
mod recovery;
mod restart;
mod safety_copies;
pub(crate) mod save_format;
mod snapshot;
mod trial;
pub(crate) mod undo;
