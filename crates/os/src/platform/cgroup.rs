//! The memory limits of Linux's control groups, in both versions.
//!
//! A group's usage includes the page cache and the program's code, which the kernel drops before it
//! kills. So this module adds up only the fields of `memory.stat` that it cannot drop.
//!
//! Source: the kernel's `admin-guide/cgroup-v2` and `admin-guide/cgroup-v1/memory`.

use std::path::Path;

use super::GroupMemory;

/// Version 1 shows no limit as a number just below 2^63.
const NO_LIMIT: u64 = 1 << 62;

/// The files of one version.
struct Version {
    /// The text before the group's path in `/proc/self/cgroup`.
    marker: &'static str,
    root: &'static str,
    limit_file: &'static str,
    /// The fields of `memory.stat` whose memory the kernel cannot reclaim.
    unreclaimable: &'static [&'static str],
}

const VERSIONS: [Version; 2] = [
    Version {
        marker: "0::",
        root: "/sys/fs/cgroup",
        limit_file: "memory.max",
        unreclaimable: &[
            "anon",
            "shmem",
            "sock",
            "kernel_stack",
            "pagetables",
            "slab_unreclaimable",
        ],
    },
    Version {
        marker: ":memory:",
        root: "/sys/fs/cgroup/memory",
        limit_file: "memory.limit_in_bytes",
        unreclaimable: &["total_rss", "total_shmem"],
    },
];

/// The groups around this process that have a limit. `read` returns the text of a file.
///
/// All ancestors are tried, because each may have a limit, and because a container sees its own
/// group as the root.
pub(super) fn limited_groups(read: impl Fn(&str) -> Option<String>) -> Vec<GroupMemory> {
    let memberships = read("/proc/self/cgroup").unwrap_or_default();
    let mut groups = Vec::new();

    for version in &VERSIONS {
        let own = memberships.lines().find_map(|line| Some(line.split_once(version.marker)?.1));
        for directory in Path::new(own.unwrap_or("/")).ancestors() {
            let file = |name| read(&format!("{}{}", version.root, directory.join(name).display()));

            let limit = file(version.limit_file).and_then(|text| text.trim().parse().ok());
            let Some(limit) = limit.filter(|limit: &u64| *limit < NO_LIMIT) else { continue };

            let stat = file("memory.stat").unwrap_or_default();
            groups.push(GroupMemory {
                limit: usize::try_from(limit).unwrap_or(usize::MAX),
                unreclaimable: sum_of(&stat, version.unreclaimable),
            });
        }
    }
    groups
}

/// The sum of some fields of a `memory.stat`.
fn sum_of(stat: &str, names: &[&str]) -> usize {
    let fields = stat.lines().filter_map(|line| line.split_once(' '));
    let chosen = fields.filter(|(name, _)| names.contains(name));
    chosen.filter_map(|(_, bytes)| bytes.parse().ok()).fold(0, usize::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(files: &[(&str, &str)]) -> Vec<(usize, usize)> {
        let read = |path: &str| Some(files.iter().find(|it| it.0 == path)?.1.to_owned());
        limited_groups(read).iter().map(|it| (it.limit, it.unreclaimable)).collect()
    }

    #[test]
    fn version_2_gives_the_limits_of_all_enclosing_groups() {
        let stat = "anon 40000000\nfile 30000000\nkernel 900000\nkernel_stack 100000\n\
                    pagetables 200000\nsock 3000\nshmem 50\nfile_mapped 20000000\nanon_thp 2097152\n\
                    active_anon 4096\nslab_reclaimable 500000\nslab_unreclaimable 600\n";
        let files = [
            ("/proc/self/cgroup", "0::/kubepods/pod1/ochre\n"),
            ("/sys/fs/cgroup/kubepods/pod1/ochre/memory.max", "81788928\n"),
            ("/sys/fs/cgroup/kubepods/pod1/ochre/memory.stat", stat),
            ("/sys/fs/cgroup/kubepods/pod1/memory.max", "max\n"),
            ("/sys/fs/cgroup/kubepods/memory.max", "4294967296\n"),
        ];
        assert_eq!(groups(&files), [(81_788_928, 40_303_650), (4 << 30, 0)]);
    }

    #[test]
    fn version_1_finds_a_containers_group_at_the_root() {
        let stat = "cache 1501913088\nrss 348618752\nshmem 0\ntotal_cache 1501913088\n\
                    total_rss 348618752\ntotal_rss_huge 6291456\ntotal_shmem 4096\n";
        let mut files = [
            ("/proc/self/cgroup", "5:devices:/\n4:memory:/docker/ab12\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.stat", stat),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "2147483648\n"),
        ];
        assert_eq!(groups(&files), [(2 << 30, 348_622_848)]);

        files[2].1 = "9223372036854771712\n";
        assert_eq!(groups(&files), []);
    }
}
