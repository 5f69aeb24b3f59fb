//! Tests of the typed settings.

use super::*;
use crate::get_set::SetContext;
use crate::store::Environment;

#[test]
fn defaults_match_redis() {
    let surroundings = Environment { cores: 20, dir: PathBuf::from("/srv") };
    let settings = Settings::of(&Config::new(&surroundings));
    assert_eq!(settings.port, 6379);
    assert_eq!(settings.bind, ["*", "-::*"]);
    assert_eq!(settings.io_threads, 16);
    assert_eq!(settings.dir, PathBuf::from("/srv"));
    assert_eq!(settings.maxmemory_policy, EvictionPolicy::NoEviction);
    assert_eq!(settings.slowlog, CommandLog { threshold: Some(10_000), entries_max: 128 });
    assert_eq!(settings.output_limits[crate::special::CLASS_REPLICA].hard_bytes, 256 << 20);
    assert_eq!(settings.encodings.list_size, -2);
    assert_eq!(settings.unixsocket, None);
}

#[test]
fn changes_reach_the_next_snapshot() {
    let surroundings = Environment { cores: 2, dir: PathBuf::from("/") };
    let mut config = Config::new(&surroundings);
    let words = [
        "slowlog-log-slower-than",
        "-1",
        "maxmemory",
        "1gb",
        "maxmemory-policy",
        "allkeys-lfu",
        "shutdown-on-sigint",
        "save now",
        "maxmemory-clients",
        "5%",
    ];
    config.set(&words, SetContext { local_client: true, loading: false }).unwrap();
    let settings = Settings::of(&config);
    assert_eq!(settings.slowlog.threshold, None);
    assert_eq!(settings.maxmemory, 1 << 30);
    assert_eq!(settings.maxmemory_policy, EvictionPolicy::AllkeysLfu);
    assert!(settings.shutdown_on_sigint.save() && settings.shutdown_on_sigint.now());
    assert!(!settings.shutdown_on_sigint.no_save() && !settings.shutdown_on_sigint.force());
    assert_eq!(settings.maxmemory_clients, Share::Percent(5));
    assert_eq!(settings.client_memory_max(), Some((1 << 30) / 20));
}
