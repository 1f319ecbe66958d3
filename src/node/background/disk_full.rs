//! Handling of a full disk: what this member frees, and when it raises the NOSPACE alarm.
//!
//! The cluster can continue without one member's disk. A leader transfers leadership. A follower
//! falls behind, and catches up when there is space again. The alarm that stops writes is raised
//! only if no other member can take over. Deletions and compactions can then use the remaining
//! space.

use norn_raft::RawNode;

use crate::calls::Proposals;
use crate::calls::quota::raise_no_space;
use crate::liveness::PeerLiveness;
use crate::state::State;
use crate::turn::Turn;
use crate::{Reader, Time};

/// Time after which the spare WAL segment is preallocated again. If there is still no space, it is
/// released again.
const SPACE_RETRY_MS: u64 = 10_000;
/// If a member leads again within this time after transferring leadership, the other members have
/// no space either.
const TRANSFER_BACK_WINDOW_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct DiskFullState {
    /// No optional files are created until this time.
    until: Option<Time>,
    transferred_at: Option<Time>,
}

impl DiskFullState {
    /// Whether the disk was full recently.
    pub(crate) fn is_low_on_space(&self, turn: &Turn) -> bool {
        self.until.is_some_and(|until| turn.now < until)
    }

    /// Allows the spare WAL segment again, because space was freed. Deletions need it the next time
    /// the disk is full.
    pub(super) fn on_space_freed(&mut self) {
        self.until = None;
    }

    /// Handles a write that failed on a full disk: transfers leadership or raises the alarm, as
    /// needed.
    pub(crate) fn on_disk_full<R: Reader>(
        &mut self,
        turn: &mut Turn,
        raft: &mut RawNode,
        state: &mut State<R>,
        contact: &PeerLiveness,
        proposals: &mut Proposals,
    ) {
        self.until = Some(turn.now + SPACE_RETRY_MS);
        if state.members.voters().count() == 1 {
            return raise_no_space(turn, state, proposals);
        }
        if !raft.is_leader() {
            return;
        }
        let was_given_back = self
            .transferred_at
            .is_some_and(|at| contact.leader_elected_at.is_some_and(|elected| elected > at));
        let since = self.transferred_at.map(|at| turn.now.since(at));
        if was_given_back && since < Some(TRANSFER_BACK_WINDOW_MS) {
            raise_no_space(turn, state, proposals);
        } else if since.is_none_or(|since| since >= SPACE_RETRY_MS) {
            self.transferred_at = Some(turn.now);
            contact.transfer_leadership(turn, raft, &state.members);
        }
    }
}

norn_words::fields! { DiskFullState { until, transferred_at } }
