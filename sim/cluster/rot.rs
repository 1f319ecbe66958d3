//! Bit rot, and how the operator replaces a member that detects it.
//!
//! As in the core tier: at most one member per run, with at least three voters, and only a corrupt
//! WAL is a reason to replace it.

use std::time::Duration;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated as world;
use prost::Message;

use super::addresses::peer_url;
use super::channel::Channel;
use super::state::{State, state};
use crate::core_tier::damage;
use crate::event_log::record::EventKind;
use crate::run_plan::profile::Profile;

/// The interval and timeout of attempts to replace a member.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const VOTERS_MIN: usize = 3;

/// Whether this member's disk may be corrupted now: the others must be able to continue without it.
pub fn may_rot(state: &State, node: usize) -> bool {
    let members = state.members.borrow();
    let voters = members.iter().filter(|member| member.is_member && !member.is_learner).count();
    let is_first = !members.iter().any(|member| member.is_rotten);
    drop(members);
    let is_bearable = (voters >= VOTERS_MIN && is_first) || state.options.profile == Profile::Ruin;
    is_bearable && world::is_running(node)
}

/// Damages the disk of a member that does not run.
pub fn damage_disk(state: &State, node: usize, draw: u64) {
    let Some(damage) = damage::inflict(&world::disk_of(node), draw) else { return };
    let mut members = state.members.borrow_mut();
    members[node].is_rotten = true;
    members[node].has_damaged_wal |= damage.is_in_wal;
    drop(members);
    state.counts.borrow_mut().flipped_bits += 1;
    state.record_with_detail(EventKind::Log { node }, || damage.text);
}

/// Removes a member with a corrupt disk and adds a new one, as its error message advises.
pub async fn replace(host: usize) {
    let state = state();
    let is_spare = |host: &usize| {
        let member = &state.members.borrow()[*host];
        !member.is_member && !member.is_retired
    };
    let Some(spare) = (0..state.options.machines()).find(is_spare) else { return };
    let mut turn = 0;
    while !state.has_failed() && !state.is_over.get() {
        let has_spare = state.members.borrow()[spare].is_member;
        let old = state.membership.borrow().member_on(host).map(|member| member.id);
        let (method, body) = match old {
            Some(id) => (Method::MemberRemove, pb::MemberRemoveRequest { id }.encode_to_vec()),
            None if has_spare => {
                state.counts.borrow_mut().replaced += 1;
                return;
            }
            None => {
                let peer_ur_ls = vec![peer_url(spare)];
                let add = pb::MemberAddRequest { peer_ur_ls, is_learner: false };
                (Method::MemberAdd, add.encode_to_vec())
            }
        };
        turn += 1;
        let node = state.pick_member(turn);
        if node != host {
            state.record_with_detail(EventKind::Operate { node }, || format!("{method:?}"));
            if let Ok(channel) = Channel::open(node, REQUEST_TIMEOUT).await {
                // The outcome shows in the membership.
                let _ = channel.call(method, body.into(), REQUEST_TIMEOUT, false).await;
            }
        }
        madsim::time::sleep(RETRY_INTERVAL).await;
    }
}
