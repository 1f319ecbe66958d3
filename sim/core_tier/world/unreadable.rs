//! Disk read errors. The member must stop, or refuse to start, and name the file. Its machine then
//! gets a readable disk.

use norn_harness::failure::Failure;

use super::World;

/// Time until the machine is back.
const REPAIR_DOWNTIME_US: u64 = 100_000;

impl World {
    pub(super) fn inject_read_error(
        &mut self,
        node: usize,
        nth: u64,
        at_start: bool,
        down_us: u64,
    ) {
        if self.members[node].host.is_none() {
            return;
        }
        if at_start {
            self.members[node].boot_read = nth;
            self.crash(node, true, down_us);
        } else {
            self.members[node].disk.inner.fail_read(nth);
        }
    }

    /// Handles the error of a member that could not read its disk, and checks that it names the
    /// file.
    pub(super) fn on_read_error(&mut self, node: usize, reason: &str) {
        self.counts.unread += 1;
        let member = &self.members[node];
        let disk = &self.members[node].disk.inner;
        let file = disk.unreadable().map(|file| file.to_string()).unwrap_or_default();
        // The member may have failed for another reason first.
        let has_other_cause = member.is_rotten || member.may_fail || disk.is_limited();
        if !has_other_cause && !reason.contains(&file) {
            let detail = format!("n{}, of {file}: {reason}", node + 1);
            return self.fail(Failure::new("A disk error names the file.", detail));
        }
        self.crash(node, true, REPAIR_DOWNTIME_US);
    }
}
