//! Episodes on an idle cluster: the steps of one rule, and nothing else. No later fault and no
//! client's traffic masks what they leave behind.

use norn_harness::failure::{CheckResult, Failure};

use norn_storage::{DiskRead as _, FileName, MemDisk};

use super::outage::converge;
use super::{Cluster, rules};
use crate::checkers::monitors::node::FileHistory;
use crate::run_plan::rules::{Action, draw_episodes};

/// Time for a lease of a rule to expire, and for a member to remove its files: the longest wait is
/// that for a silent snapshot transfer, up to 40 s, and then for its resumption, two minutes.
const CLEANUP_TIMEOUT_US: u64 = 165_000_000;
const POLL_INTERVAL_US: u64 = 250_000;
/// The highest `--max-snapshots` and `--max-wals` that a member has, and a WAL segment that the
/// checkpoint begins in.
const OLD_FILES_MAX: usize = 5 + 2;

/// Runs the episodes of a seed. Returns whether it has any.
pub(crate) async fn run_episodes(cluster: &mut impl Cluster) -> Result<bool, Failure> {
    let episodes = draw_episodes(cluster.options());
    let mut number = rules::FIRST_IDLE_STEP;

    for steps in &episodes {
        let Some(leader) = converge(cluster).await? else { break };

        let from_us = cluster.now_us();
        let mut until_us = 0;
        for step in steps {
            let due_us = from_us + step.after_us;
            cluster.run_for(due_us.saturating_sub(cluster.now_us())).await;

            number += 1;
            rules::execute_on_idle(cluster, *step, leader, number);

            let for_us = if let Action::Disrupt { for_us, .. } = step.action { for_us } else { 0 };
            until_us = until_us.max(cluster.now_us() + for_us + cluster.options().election_us());
        }

        cluster.run_for(until_us.saturating_sub(cluster.now_us())).await;
        converge(cluster).await?;
        wait_for_idle_leases_to_expire(cluster).await?;
    }

    Ok(!episodes.is_empty())
}

async fn wait_for_idle_leases_to_expire(cluster: &mut impl Cluster) -> CheckResult {
    wait_until_none(cluster, "A lease that is not renewed expires.", |cluster| {
        let is_left = |id: &i64| rules::IDLE_LEASES.contains(id);
        let lease = cluster.with_model(|model| model.leases.keys().copied().find(is_left));
        lease.map(|id| format!("lease {id}"))
    })
    .await
}

/// Checks that the members remove the files that they no longer need.
pub(crate) async fn check_files(cluster: &mut impl Cluster) -> CheckResult {
    wait_until_none(cluster, "An idle member leaves no files behind.", |cluster| {
        cluster.members().into_iter().find_map(|member| {
            let applied = member.status?.applied;
            let disk = cluster.disk(member.node).snapshot_image();
            let files = leftover_files(&disk, &cluster.file_history(member.node), applied);
            (!files.is_empty()).then(|| format!("n{}: {files:?}", member.node + 1))
        })
    })
    .await
}

async fn wait_until_none<C: Cluster>(
    cluster: &mut C,
    invariant: &'static str,
    find: impl Fn(&C) -> Option<String>,
) -> CheckResult {
    let until_us = cluster.now_us() + CLEANUP_TIMEOUT_US;
    while let Some(found) = find(cluster).filter(|_| !cluster.has_failed()) {
        if cluster.now_us() > until_us {
            return Err(Failure::new(invariant, found));
        }
        cluster.run_for(POLL_INTERVAL_US).await;
    }
    Ok(())
}

fn leftover_files(disk: &MemDisk, history: &FileHistory, applied: u64) -> Vec<String> {
    let [member, snap, wal, rev] = ["member", "member/snap", "member/wal", "member/rev"]
        .map(|dir| disk.list(&FileName::new(dir)).unwrap_or_default());
    let snapshots = count_old_files(&snap, ".snap", history.checkpoint);
    let segments = count_old_files(&wal, ".wal", history.checkpoint);

    let database_index = |name: &str| u64::from_str_radix(name.strip_suffix(".snap.db")?, 16).ok();
    let is_leftover = |name: &String| {
        name.starts_with("tmp")
            || name.starts_with("rev.")
            || history.received.contains(&FileName::new(format!("member/snap/{name}")))
            || database_index(name).is_some_and(|index| index <= applied)
            || (name.ends_with(".snap") && snapshots > OLD_FILES_MAX)
            || (name.ends_with(".wal") && segments > OLD_FILES_MAX)
    };

    [member, snap, wal, rev].into_iter().flatten().filter(is_leftover).collect()
}

/// Counts the snapshots or WAL segments that precede the first one at or after `checkpoint`.
fn count_old_files(names: &[String], suffix: &str, checkpoint: u64) -> usize {
    // Both kinds of file are named `<number>-<index>`.
    let indexes = names.iter().filter_map(|name| {
        let (_, index) = name.strip_suffix(suffix)?.split_once('-')?;
        u64::from_str_radix(index, 16).ok()
    });

    // A segment of overwritten entries may have a higher index than its successors. As in etcd, it
    // keeps them until a checkpoint has passed it.
    indexes.take_while(|index| *index < checkpoint).count()
}
