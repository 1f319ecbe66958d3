//! Whether the cluster has every write of its continuous backup.

use crate::commands::diagnose::observed::{Cluster, Timeline, Unavailable};
use crate::commands::diagnose::problems;
use crate::commands::diagnose::report::Outcome;
use crate::commands::diagnose::report::Severity::{Critical, Warning};

pub(super) fn backup(cluster: &Cluster, out: &mut Outcome) {
    let timelines = match &cluster.backup {
        Some(Ok(timelines)) => timelines,
        Some(Err(reason)) => {
            let summary = format!("cannot read the backup: {reason}");
            return out.find(Warning, &problems::BACKUP_UNUSABLE, summary);
        }
        None => return,
    };

    // The backup was listed before the samples, so only a leader that has lost writes is behind it.
    let leader = cluster.serving().find(|member| member.second.is_leader());
    let Some(leader) = leader.and_then(|leader| leader.second.header()) else {
        return out.skip(None, &Unavailable::new("no leader has told its revision"));
    };

    let is_own = |timeline: &Timeline| timeline.cluster_id == leader.cluster_id;
    let current = || timelines.iter().filter(|timeline| timeline.is_current);
    let followed = current().rfind(|timeline| is_own(timeline)).map(|timeline| timeline.number);

    for &Timeline { number, revision, left_out, is_contradicted, .. } in current() {
        let is_abandoned = followed.is_some_and(|followed| followed != number);

        if revision > leader.revision || is_contradicted || is_abandoned {
            let summary = format!(
                "the cluster does not continue timeline {number} of the backup, which ends at \
                 revision {revision}. The cluster is at revision {}",
                leader.revision
            );
            out.find(Critical, &problems::LOST_WRITES, summary);
        } else if followed.is_some() && left_out > 0 {
            let summary = format!(
                "the last recovery has left out revisions that the backup has, at least {left_out}"
            );
            out.find(Warning, &problems::LEFT_OUT, summary);
        }
    }

    if out.findings.is_empty() && followed.is_none() {
        let summary = format!("no current timeline is of cluster {:x}", leader.cluster_id);
        out.find(Warning, &problems::BACKUP_UNUSABLE, summary);
    }
}
