//! The limits of Linux's control groups, in both versions.
//!
//! A group's usage includes the page cache and the program's code, which the kernel drops before it
//! kills. So this module adds up only the fields of `memory.stat` that it cannot drop.
//!
//! Source: the kernel's `admin-guide/cgroup-v2` and `admin-guide/cgroup-v1/memory`.

use std::path::Path;

use super::GroupMemory;

/// Version 1 shows no limit as a number just below 2^63.
const NO_LIMIT: u64 = 1 << 62;
/// Version 1 does not tell how much of the kernel's memory is a cache, so no more than such a part of the limit counts.
const KERNEL_SHARE: u64 = 16;

/// The files of one version.
struct Version {
    /// The text before the group's path in `/proc/self/cgroup`.
    marker: &'static str,
    root: &'static str,
    /// The files with a limit. Above `memory.high` the kernel does not kill, but it stalls the group.
    limit_files: &'static [&'static str],
    /// The fields of `memory.stat` whose memory the kernel cannot reclaim.
    unreclaimable: &'static [&'static str],
    /// The file with the kernel's own memory for the group, such as page tables and sockets, if those fields lack it.
    kernel_file: Option<&'static str>,
}

const VERSIONS: [Version; 2] = [
    Version {
        marker: "0::",
        root: "/sys/fs/cgroup",
        limit_files: &["memory.max", "memory.high"],
        unreclaimable: &[
            "anon",
            "shmem",
            "sock",
            "kernel_stack",
            "pagetables",
            "slab_unreclaimable",
        ],
        kernel_file: None,
    },
    Version {
        marker: ":memory:",
        root: "/sys/fs/cgroup/memory",
        limit_files: &["memory.limit_in_bytes"],
        unreclaimable: &["total_rss", "total_shmem"],
        kernel_file: Some("memory.kmem.usage_in_bytes"),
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
        let mut is_innermost = true;
        for directory in directories(&memberships, version.marker) {
            let file = |name| read(&format!("{}{}", version.root, directory.join(name).display()));
            let texts = Vec::from_iter(version.limit_files.iter().copied().filter_map(file));
            let own = texts.iter().filter_map(|text| parse_limit(text)).min();
            if texts.is_empty() || !(std::mem::take(&mut is_innermost) || own.is_some()) {
                continue;
            }

            // A container cannot see the groups above its own, but version 1 tells it their limit.
            let stat = file("memory.stat").unwrap_or_default();
            let inherited =
                stat.lines().find_map(|it| it.strip_prefix("hierarchical_memory_limit "));
            let limit = own.into_iter().chain(inherited.and_then(parse_limit)).min();
            let Some(limit) = limit else { continue };

            let kernel = version.kernel_file.and_then(file).and_then(|it| it.trim().parse().ok());
            let kernel = kernel.unwrap_or(0).min(limit / KERNEL_SHARE) as usize;
            groups.push(GroupMemory {
                limit: usize::try_from(limit).unwrap_or(usize::MAX),
                unreclaimable: sum_of(&stat, version.unreclaimable).saturating_add(kernel),
            });
        }
    }
    groups
}

/// The lowest CPU quota of the groups around this process, in percent of one CPU.
pub(super) fn cpu_quota(read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let memberships = read("/proc/self/cgroup").unwrap_or_default();
    let percent =
        |quota: &str, period: &str| (100 * parse_limit(quota)?).checked_div(parse_limit(period)?);

    let of_version_2 = directories(&memberships, "0::").filter_map(|directory| {
        let text = read(&format!("/sys/fs/cgroup{}", directory.join("cpu.max").display()))?;
        text.split_once(' ').and_then(|(quota, period)| percent(quota, period))
    });
    let marker = if memberships.contains(":cpu:") { ":cpu:" } else { ":cpu,cpuacct:" };
    let of_version_1 = directories(&memberships, marker).filter_map(|directory| {
        let file = |name| read(&format!("/sys/fs/cgroup/cpu{}", directory.join(name).display()));
        percent(&file("cpu.cfs_quota_us")?, &file("cpu.cfs_period_us")?)
    });
    of_version_2.chain(of_version_1).min()
}

/// This process's group in one hierarchy, and the groups above it.
fn directories<'a>(memberships: &'a str, marker: &str) -> std::path::Ancestors<'a> {
    let own = memberships.lines().find_map(|line| Some(line.split_once(marker)?.1));
    Path::new(own.unwrap_or("/")).ancestors()
}

fn parse_limit(text: &str) -> Option<u64> {
    text.trim().parse().ok().filter(|limit| *limit < NO_LIMIT)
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

    #[test]
    fn version_1_has_the_limit_of_a_group_that_the_container_cannot_see() {
        let files = [
            ("/proc/self/cgroup", "4:memory:/ecs/task/container\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            (
                "/sys/fs/cgroup/memory/memory.stat",
                "hierarchical_memory_limit 268435456\ntotal_rss 7\n",
            ),
        ];
        assert_eq!(groups(&files), [(256 << 20, 7)]);
    }

    #[test]
    fn version_1_counts_the_kernels_memory_up_to_a_share() {
        let mut files = [
            ("/proc/self/cgroup", "4:memory:/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "16000\n"),
            ("/sys/fs/cgroup/memory/memory.stat", "total_rss 7\n"),
            ("/sys/fs/cgroup/memory/memory.kmem.usage_in_bytes", "400\n"),
        ];
        assert_eq!(groups(&files), [(16000, 407)]);

        files[3].1 = "9000\n";
        assert_eq!(groups(&files), [(16000, 1007)]);
    }

    #[test]
    fn version_2_counts_the_limit_at_which_the_kernel_stalls() {
        let files = [
            ("/proc/self/cgroup", "0::/\n"),
            ("/sys/fs/cgroup/memory.max", "max\n"),
            ("/sys/fs/cgroup/memory.high", "1048576\n"),
        ];
        assert_eq!(groups(&files), [(1 << 20, 0)]);
    }

    #[test]
    fn both_versions_give_the_lowest_cpu_quota() {
        let quota = |files: &[(&str, &str)]| {
            cpu_quota(|path| Some(files.iter().find(|it| it.0 == path)?.1.to_owned()))
        };
        let version_2 = [
            ("/proc/self/cgroup", "0::/pod/ochre\n"),
            ("/sys/fs/cgroup/pod/ochre/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/pod/cpu.max", "50000 100000\n"),
        ];
        assert_eq!((quota(&version_2), quota(&version_2[..2])), (Some(50), None));

        let mut version_1 = [
            ("/proc/self/cgroup", "3:cpu,cpuacct:/docker/ab12\n"),
            ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
            ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "150000\n"),
        ];
        assert_eq!(quota(&version_1), Some(150));
        version_1[2].1 = "-1\n";
        assert_eq!(quota(&version_1), None);
    }
}
