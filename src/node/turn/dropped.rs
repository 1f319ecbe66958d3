//! Counts the peer messages that a node drops, so that each cause is logged without flooding.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Time;

/// Time between two log lines for one cause. Heartbeats alone arrive ten times a second.
const LOG_INTERVAL_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    Removed,
    Unconfirmed,
    NeverAdded,
    FalseSender,
    NotAMember,
    ProposalRefused,
    ApplyBacklog,
    ProposalBacklog,
    SnapshotBacklog,
    OtherLog,
    BeyondLog,
}

impl DropReason {
    pub(crate) fn text(self) -> &'static str {
        match self {
            DropReason::Removed => "the sender was removed from the cluster",
            DropReason::Unconfirmed => "the sender has yet to confirm that this member is new",
            DropReason::NeverAdded => {
                "this member has never had a peer: it has lost its data, or the sender is from an \
                 earlier cluster with the same ID and must be stopped"
            }
            DropReason::FalseSender => "it claims to come from this member",
            DropReason::NotAMember => "the sender is not a member",
            DropReason::ProposalRefused => "raft cannot take a proposal now",
            DropReason::ApplyBacklog => "too many entries wait to be applied",
            DropReason::ProposalBacklog => "too many proposals wait for a leader, or for too long",
            DropReason::SnapshotBacklog => "too many snapshots wait to be installed",
            DropReason::OtherLog => {
                "the sender's log has another origin, although its cluster ID is the same: members \
                 that lost their data, or were restored, have started a second cluster. Decide \
                 which side's data to keep, and replace the members of the other"
            }
            DropReason::BeyondLog => {
                "the sender has committed entries that this leader lacks, as after a rollback of \
                 disks. Replace no member: stop all, and pass their data directories to nornutl \
                 recover"
            }
        }
    }
}

/// For each cause: when it was last logged, and the number of drops since then.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct DropCounts(BTreeMap<u8, (Time, u64)>);

impl DropCounts {
    /// Whether messages are still being dropped for this reason.
    pub(crate) fn is_recent(&self, reason: DropReason, now: Time) -> bool {
        let logged_at = self.0.get(&(reason as u8)).map(|(logged_at, _)| *logged_at);
        logged_at.is_some_and(|logged_at| now.since(logged_at) < 2 * LOG_INTERVAL_MS)
    }

    /// Counts a drop. If a log line is due, returns the number of drops that it stands for.
    pub(crate) fn count(&mut self, reason: DropReason, now: Time) -> Option<u64> {
        match self.0.get_mut(&(reason as u8)) {
            Some((logged_at, count)) if now.since(*logged_at) < LOG_INTERVAL_MS => {
                *count += 1;
                None
            }
            _ => {
                let previous = self.0.insert(reason as u8, (now, 0));
                let unlogged = previous.map_or(0, |(_, count)| count);
                Some(unlogged + 1)
            }
        }
    }
}
