//! Whether a member serves, waits or stops. The server asks nothing else, before its start and
//! while it runs.

use norn_knobs::sometimes;

use crate::new_cluster::{Obstacle, find_obstacle, has_quorum_without_force, has_undecided_peer};
use crate::situation::{Activity, Data, Directory, Mode, Situation};
use crate::succession::find_successor;
use crate::verdict::Verdict;
use crate::{entry, first_start};

/// Decides what a member does next.
pub fn decide(situation: &Situation) -> Verdict {
    if let Some(own) = &situation.first_start {
        return first_start::decide(situation, own);
    }

    match &situation.own.directory {
        Directory::Empty { member } if situation.mode != Mode::Manual => {
            entry::next_step(situation, *member).map_or(Verdict::Wait, Verdict::Enter)
        }
        Directory::Data(own) => decide_with_data(situation, own),
        _ => Verdict::Wait,
    }
}

fn decide_with_data(situation: &Situation, own: &Data) -> Verdict {
    match own.activity {
        Activity::Running if situation.awaits_first_leader => {
            entry::decide_before_first_leader(situation, own)
        }
        Activity::Running => find_successor(situation).map_or(Verdict::Serve, Verdict::Stop),
        Activity::Unchecked | Activity::Confirming => decide_for_new_cluster(situation),
        Activity::Expired | Activity::Removed | Activity::Superseded => Verdict::Wait,
    }
}

fn decide_for_new_cluster(situation: &Situation) -> Verdict {
    if has_quorum_without_force(situation) {
        sometimes!("a forced member has a quorum without the force");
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
