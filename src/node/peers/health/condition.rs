//! A member's condition, and how it is reported to the leader.

use norn_raft::{Index, Message, MessageKind};
use serde::{Deserialize, Serialize};

/// A member's fitness to lead, from best to worst. The numbers are sent to peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Condition {
    #[default]
    Healthy = 1,
    /// Its writes take much longer than a quorum's, or it has recently resigned as a slow leader.
    Slow = 2,
    /// A write has recently failed for lack of space.
    Full = 3,
    /// It is replaying its WAL, installing a snapshot, or waiting for another store.
    Repairing = 4,
    /// A write does not return, or it cannot apply entries that the others have committed.
    Stalled = 5,
}

/// What a follower says about itself. It travels in two fields of a heartbeat response that raft
/// does not use, so etcd ignores it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// `None` from etcd, and from builds that do not report.
    pub(super) condition: Option<Condition>,
    /// Whether a write has failed just now. A [`Condition::Full`] member may have space again.
    pub(super) lacks_space: bool,
    /// Whether it is about to be unable to make writes durable.
    pub(super) is_out_of_space: bool,
    /// Whether it will soon be out of space.
    pub(super) is_low_on_space: bool,
    /// Whether its WAL writes take so long that an election would time out before its vote.
    pub(super) has_slow_writes: bool,
    /// Whether a voter has just asked for its vote. That voter runs, but has no leader.
    pub(super) is_solicited: bool,
    /// Whether it is receiving or writing entries, which delays its acknowledgement.
    pub(crate) is_busy: bool,
    /// Whether it is installing a snapshot, and so cannot apply the entries that it receives.
    pub(crate) is_installing: bool,
}

/// The condition is the lowest byte, and these flags follow it.
const LACKS_SPACE: u64 = 1 << 8;
const OUT_OF_SPACE: u64 = 1 << 9;
const SLOW_WRITES: u64 = 1 << 10;
const SOLICITED: u64 = 1 << 11;
const LOW_ON_SPACE: u64 = 1 << 12;
const INSTALLING: u64 = 1 << 13;

impl Report {
    /// Decodes the report in a heartbeat response. `None` for any other message.
    pub(crate) fn read(message: &Message) -> Option<Report> {
        use Condition::{Full, Healthy, Repairing, Slow, Stalled};
        if message.kind != MessageKind::HeartbeatResp {
            return None;
        }

        let bits = message.reject_hint.0;
        let mut conditions = [Healthy, Slow, Full, Repairing, Stalled].into_iter();
        Some(Report {
            condition: conditions.find(|condition| *condition as u64 == bits & 0xff),
            lacks_space: bits & LACKS_SPACE != 0,
            is_out_of_space: bits & OUT_OF_SPACE != 0,
            is_low_on_space: bits & LOW_ON_SPACE != 0,
            has_slow_writes: bits & SLOW_WRITES != 0,
            is_solicited: bits & SOLICITED != 0,
            is_installing: bits & INSTALLING != 0,
            is_busy: message.index != Index::ZERO,
        })
    }

    /// Encodes the report into `reject_hint` and `index`, which a heartbeat response does not use
    /// otherwise. A condition of 0 means none.
    pub(crate) fn write_to(self, response: &mut Message) {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(self.lacks_space, LACKS_SPACE)
            | flag(self.is_out_of_space, OUT_OF_SPACE)
            | flag(self.is_low_on_space, LOW_ON_SPACE)
            | flag(self.has_slow_writes, SLOW_WRITES)
            | flag(self.is_solicited, SOLICITED)
            | flag(self.is_installing, INSTALLING);

        response.reject_hint =
            Index(self.condition.map_or(0, |condition| condition as u64) | flags);
        response.index = Index(self.is_busy.into());
    }
}
