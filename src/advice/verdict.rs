//! Whether a member with data serves. The server asks nothing else, before its start and while it
//! runs.

use crate::lineage::Successor;
use crate::new_cluster::{Obstacle, find_obstacle, has_quorum_without_force, has_undecided_peer};
use crate::situation::{Activity, Situation};
use crate::succession::find_successor;

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// It starts, or keeps running.
    Serve,
    /// It serves nothing, and queries its peers again.
    Wait,
    /// It was to start a new cluster, and never does so without another request of its operator.
    GiveUp,
    /// It stops for good, because this cluster has taken the place of its own.
    Stop(Successor),
}

/// Decides whether a member serves. One without usable data always waits.
pub fn decide(situation: &Situation) -> Verdict {
    let Some(own) = situation.own.data() else { return Verdict::Wait };

    match own.activity {
        Activity::Running => {
            let successor = find_successor(situation, situation.has_bootstrapped_alone);
            successor.map_or(Verdict::Serve, Verdict::Stop)
        }
        Activity::Unchecked | Activity::Confirming => decide_for_new_cluster(situation),
        Activity::Expired | Activity::Removed | Activity::Superseded => Verdict::Wait,
    }
}

fn decide_for_new_cluster(situation: &Situation) -> Verdict {
    if has_quorum_without_force(situation) {
        return Verdict::GiveUp;
    }

    match find_obstacle(situation) {
        // Waiting for such a peer to go away would turn its next outage into a loss of data.
        Some(Obstacle::Available(_) | Obstacle::NewerData(_)) => Verdict::GiveUp,
        Some(Obstacle::Rival(_)) => Verdict::Wait,
        None if has_undecided_peer(situation) => Verdict::Wait,
        None => Verdict::Serve,
    }
}
