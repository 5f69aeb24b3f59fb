//! Transparent huge pages: fewer TLB misses, enabled only while they waste little memory.
//!
//! Off unless `huge-pages yes`. The first access to a huge page stalls while the kernel finds and
//! zeroes 2 MB, which causes latency spikes as the data grows.
//!
//! The allocator requests huge pages for all mappings ([`crate::process::allocator`]). Snapshots do not
//! fork, so Redis' copy-on-write cost does not apply. However, after a mass deletion `khugepaged`
//! collapses sparse ranges and RSS grows back. RSS is therefore compared with used memory several
//! times a second. Huge pages are disabled for the process while RSS is much higher, or while the
//! data set is small.
//!
//! Failure: if the kernel lacks huge pages or the system call, nothing changes.

use ochre_os::platform;

/// Fixed allowance for RSS above used memory: code, buffers and stacks.
const SLACK: u64 = 24 << 20;
/// Minimum used memory for huge pages. Below it, partly filled pages waste a noticeable share.
const LEAST: u64 = 256 << 20;

/// Tracks whether transparent huge pages are enabled for the process.
#[derive(Debug)]
pub(crate) struct HugePages {
    wanted: bool,
}

impl HugePages {
    /// Starts with huge pages disabled. Other threads may already exist.
    pub(crate) fn begin() -> Self {
        choose(false);
        Self { wanted: false }
    }

    /// Enables or disables huge pages based on memory use. `allowed` is the `huge-pages` directive.
    pub(crate) fn poll(&mut self, allowed: bool, used: u64, resident: u64) {
        let wanted = allowed && is_wanted(self.wanted, used, resident);
        if wanted != self.wanted {
            self.wanted = wanted;
            choose(wanted);
        }
    }
}

fn choose(wanted: bool) {
    // The setting is process-wide.
    if !crate::process::instance::owns_process() {
        return;
    }
    if platform::allow_huge_pages(wanted).is_err() {
        crate::process::log::debug(
            "Cannot apply huge-pages: the kernel does not support the per-process setting",
        );
    }
}

/// Whether to use huge pages: off when RSS exceeds used memory by a quarter plus the slack, on
/// again below half that margin.
fn is_wanted(now: bool, used: u64, resident: u64) -> bool {
    let most = if now { used + used / 4 + SLACK } else { used + used / 8 + SLACK / 2 };
    let least = if now { LEAST / 2 } else { LEAST };
    used >= least && resident <= most
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1 << 30;

    #[test]
    fn huge_pages_are_off_while_memory_is_sparse() {
        assert!(is_wanted(true, GB, GB + GB / 8));
        assert!(!is_wanted(true, GB / 2, GB));
        // Hysteresis: no change between the two bounds.
        let between = GB + GB / 8 + SLACK;
        assert!(is_wanted(true, GB, between));
        assert!(!is_wanted(false, GB, between));
        assert!(is_wanted(false, GB, GB));
    }

    #[test]
    fn huge_pages_are_off_in_a_small_process() {
        assert!(!is_wanted(false, LEAST - 1, LEAST));
        assert!(is_wanted(false, LEAST, LEAST + SLACK / 4));
        assert!(is_wanted(true, LEAST - 1, LEAST));
        assert!(!is_wanted(true, LEAST / 4, LEAST));
    }
}
