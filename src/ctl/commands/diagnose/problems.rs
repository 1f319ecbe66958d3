//! The problems that the checks can find, each with its remedy and its section of the manual.

use norn_membership::Remedy;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Problem {
    /// Scripts match it, so it must not change.
    pub code: &'static str,
    pub runbook: &'static str,
    /// The remedy in general terms. A finding may have one that fits the cluster.
    pub remedy: &'static str,
}

macro_rules! problems {
    ($($name:ident: $code:literal, $runbook:literal, $remedy:expr;)*) => {
        $(pub(super) const $name: Problem =
            Problem { code: $code, runbook: concat!("docs/", $runbook), remedy: $remedy };)*
        #[cfg(test)]
        pub(super) const ALL: &[Problem] = &[$($name),*];
    };
}

problems! {
    MEMBER_DOWN: "member-down", "operating/runbooks.md#a-member-is-down",
        "Read the end of its log, and start or restart it. Replace it only if its disk is lost, or \
         the log says so: if other disks were rolled back, it has the only copy of some writes.";
    CERTIFICATE_REFUSED: "certificate-refused", "operating/runbooks.md#a-certificate-expires",
        "Correct the certificate that the error names, the TLS flags, or the clock. No data is lost.";
    JOINING: "member-joining", "operating/runbooks.md#a-member-lags",
        "Wait until it has received the data.";
    TWO_CLUSTERS: "two-clusters", "operating/runbooks.md#two-clusters-have-met",
        Remedy::ChooseCluster.summary();
    UNREACHABLE: "endpoint-unreachable", "operating/runbooks.md#a-member-is-down",
        "Check that the process is running, and then the address and firewalls.";
    UNSTARTED: "member-unstarted", "reference/manual-membership.md#add-a-member",
        "Start the member, or remove it with `nornctl member remove`.";
    WAITING: "member-waiting", "operating/runbooks.md#members-wait",
        Remedy::Wait.summary();
    UNREADY: "member-unready", "operating/runbooks.md#a-member-lags",
        "Read the member's log, and check its disk and its connection to the leader.";
    FOREIGN: "foreign-member", "operating/runbooks.md#two-clusters-have-met",
        "Correct --endpoints. If the server should be a member, stop it and save its data first.";
    MISSING: "members-missing", "operating/runbooks.md#two-clusters-have-met",
        "Start the other listed members on empty directories. If they run, pass their endpoints too.";
    CLOCK: "clock-drift", "operating/runbooks.md#a-clock-is-wrong",
        "Synchronize the host's clock.";
    DISCONNECTED: "peers-disconnected", "operating/runbooks.md#there-is-no-leader",
        "Check the peer URLs, firewalls and peer certificates between these members.";
    NO_QUORUM: "no-quorum", "operating/lost-quorum.md#recover-a-cluster",
        Remedy::StartMembers.summary();
    NO_LEADER: "no-leader", "operating/runbooks.md#there-is-no-leader",
        Remedy::RepairConnections.summary();
    ELECTIONS: "frequent-elections", "operating/runbooks.md#writes-are-slow",
        "Unless restarts or move-leader explain them, check the disks, CPU limits and network.";
    LAG: "member-lags", "operating/runbooks.md#a-member-lags",
        "Check the member's disk, CPU and connection to the leader.";
    VERSIONS: "mixed-versions", "operating/cluster.md#rolling-upgrade",
        "Finish the upgrade or the migration, so that all members run the same build.";
    DOWNGRADE: "downgrade-enabled", "operating/cluster.md#downgrade",
        "Finish the downgrade, or run `nornctl downgrade cancel`.";
    NOSPACE: "alarm-nospace", "operating/runbooks.md#an-alarm-is-raised",
        "Free space on full disks. At the quota, delete keys, compact, defragment and disarm.";
    CORRUPT: "alarm-corrupt", "operating/runbooks.md#data-inconsistency",
        "Compare the hashes first: the alarm may name an intact member. Then disarm the alarm.";
    QUOTA: "quota-nearly-used", "operating/runbooks.md#find-what-fills-the-database",
        "Delete keys and compact, or raise --quota-backend-bytes.";
    FRAGMENTED: "needs-defrag", "operating/runbooks.md#an-alarm-is-raised",
        "Run `nornctl defrag` on one member at a time.";
    HISTORY: "history-not-compacted", "reference/configuration.md#compaction-and-checkpoints",
        "Run `nornctl compaction`, and set or shorten --auto-compaction-retention.";
    SLOW_DISK: "disk-slow", "operating/runbooks.md#writes-are-slow",
        "Move the data directory to a faster disk, or other workloads off this one.";
    FULL_DISK: "disk-full", "operating/runbooks.md#a-disk-is-full",
        "Free space on the member's disk, or enlarge it.";
    STALLED_DISK: "disk-stalled", "operating/runbooks.md#a-disk-is-stalled",
        "Check the disk's health and free space, and the kernel log.";
    DAMAGE: "disk-damaged", "operating/runbooks.md#check-for-corruption",
        "Check the disk's health, and replace the member.";
    EXPIRY: "certificate-expiry", "operating/runbooks.md#a-certificate-expires",
        "Issue a new certificate, and replace the file.";
    TLS_FILE: "tls-file-unusable", "operating/runbooks.md#a-certificate-expires",
        "Repair the file before the member restarts. Its log has the error.";
    HASHES: "hashes-differ", "operating/runbooks.md#data-inconsistency",
        Remedy::ChooseCluster.summary();
    LOST_WRITES: "writes-lost", "operating/runbooks.md#the-backup-is-unhealthy",
        "Unless that timeline is of another cluster, such as staging, stop all members. Pass a data \
         directory and the backup to `nornutl recover`, which shows the writes that each lacks.";
    LEFT_OUT: "writes-left-out", "reference/continuous-backup.md#old-timelines",
        "`nornbackup status` names them. Once you have put back what you need, delete the old timeline.";
    BACKUP_UNUSABLE: "backup-unusable", "operating/runbooks.md#the-backup-is-unhealthy",
        "Check --backup, and that `nornbackup follow` runs.";
    HEAVY_CLIENT: "heavy-client", "operating/runbooks.md#find-a-heavy-client",
        "Confirm it with `nornctl top --cluster`, then stop or fix the client.";
    LARGE_PREFIX: "large-prefix", "operating/runbooks.md#find-what-fills-the-database",
        "Measure it with `nornctl du`, then delete keys or raise --quota-backend-bytes.";
    KEY_LIMIT: "key-limit", "operating/runbooks.md#find-what-fills-the-database",
        "Find who creates the keys with `nornctl top --cluster`, then delete some or raise --max-keys-per-prefix.";
    UNMATCHED_KEY_LIMIT: "key-limit-unmatched", "reference/configuration.md#limits-on-keys",
        "Compare the pattern with `nornctl get --keys-only`: it begins like a key, and * is its only wildcard.";
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(page: &str) -> String {
        let path = format!("{}/../../{page}", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).unwrap()
    }

    #[test]
    fn every_runbook_exists() {
        for problem in ALL {
            let (page, anchor) = problem.runbook.split_once('#').unwrap();
            let is_linked = |line: &str| {
                let heading = line.strip_prefix('#').map(|rest| rest.trim_matches(['#', ' ']));
                heading.is_some_and(|heading| heading.to_lowercase().replace(' ', "-") == anchor)
            };
            assert!(read(page).lines().any(is_linked), "{}", problem.runbook);
        }
    }

    #[test]
    fn manual_lists_every_code() {
        let page = read("docs/reference/diagnose.md");
        for problem in ALL {
            assert!(page.contains(&format!("`{}`", problem.code)), "{}", problem.code);
        }
    }
}
