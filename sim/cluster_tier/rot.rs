//! Bit rot.
//!
//! As in the core tier: at most one member per run, with at least three voters, and only a corrupt
//! WAL is a reason to replace it.

use norn_harness::fault_log::{MachineFault, OPEN_ENDED};
use norn_harness::record::EventKind;

use norn_server::platform::runtime::simulated as world;

use super::state::State;
use crate::machine::damage;
use crate::run_plan::profile::Profile;

const VOTERS_MIN: usize = 3;

/// Whether this member's disk may be corrupted now: the others must be able to continue without it.
pub(super) fn may_rot(state: &State, node: usize) -> bool {
    (is_bearable(state) || state.options.profile == Profile::Ruin) && world::is_running(node)
}

/// Whether the cluster can do without one more member's data.
pub(super) fn is_bearable(state: &State) -> bool {
    let members = state.members.borrow();
    let voters = members.iter().filter(|member| member.is_member && !member.is_learner).count();

    voters >= VOTERS_MIN && !members.iter().any(|member| member.is_rotten)
}

/// Damages the disk of a member that does not run.
pub(super) fn damage_disk(state: &State, node: usize, draw: u64) {
    let Some(damage) = damage::inflict(&world::disk_of(node), draw) else { return };
    let mut members = state.members.borrow_mut();
    members[node].is_rotten = true;
    members[node].has_damaged_wal |= damage.is_in_wal;
    drop(members);
    state.log_fault(node, MachineFault::BadDisk, OPEN_ENDED);
    state.counts.borrow_mut().flipped_bits += 1;
    state.record_with_detail(EventKind::Log { node }, || damage.text);
}
