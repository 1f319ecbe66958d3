//! What the operator of both tiers decides: membership changes and downgrades.

use bytes::Bytes;
use norn_node::{Member, Method};
use norn_proto::etcdserverpb as pb;
use pb::downgrade_request::DowngradeAction;
use prost::Message as _;

use crate::checkers::invariants::versions::OLDER;
use crate::rng::Rng;
use crate::run_plan::options::Options;
use crate::workload::weighted_index;

/// Typical time after which a downgrade is enabled or cancelled.
pub(crate) const DOWNGRADE_INTERVAL_US: u64 = 1_500_000;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Add { is_learner: bool },
    Promote(u64),
    Remove(u64),
}

impl Change {
    /// Draws a change of these members, within what the tier can add and remove.
    pub(crate) fn draw(
        options: &Options,
        members: &[Member],
        (may_add, may_remove_voter): (bool, bool),
        rng: &mut Rng,
    ) -> Option<Change> {
        // Each seed has its own mix, so that some pile up learners and others shrink.
        let mix = &mut options.rng_for("operator");
        let weights = [*mix.pick(&[1, 4, 12]), *mix.pick(&[0, 3, 6]), *mix.pick(&[1, 3, 12])];
        let learner_permille = *mix.pick(&[300, 600, 1000]);
        match weighted_index(rng, &weights) {
            0 if may_add => Some(Change::Add { is_learner: rng.chance_permille(learner_permille) }),
            1 => members.iter().find(|it| it.is_learner).map(|it| Change::Promote(it.id)),
            2 if members.len() > 1 => {
                let member = rng.pick(members);
                (member.is_learner || may_remove_voter).then_some(Change::Remove(member.id))
            }
            _ => None,
        }
    }

    /// `new_machine` returns the peer URL for a member that is added.
    pub(crate) fn encode(self, new_machine: impl FnOnce() -> String) -> (Method, Bytes) {
        let (method, body) = match self {
            Change::Add { is_learner } => {
                let request = pb::MemberAddRequest { peer_ur_ls: vec![new_machine()], is_learner };
                (Method::MemberAdd, request.encode_to_vec())
            }
            Change::Promote(id) => {
                (Method::MemberPromote, pb::MemberPromoteRequest { id }.encode_to_vec())
            }
            Change::Remove(id) => {
                (Method::MemberRemove, pb::MemberRemoveRequest { id }.encode_to_vec())
            }
        };
        (method, body.into())
    }
}

/// The time until the next membership change.
pub(crate) fn draw_pause_us(options: &Options, rng: &mut Rng) -> u64 {
    rng.between(options.member_every_us / 4, options.member_every_us * 7 / 4)
}

/// A request that cancels the downgrade to the previous version if one `is_enabled`, and otherwise
/// enables it.
pub(crate) fn toggle_downgrade(is_enabled: bool) -> Bytes {
    let action = if is_enabled { DowngradeAction::Cancel } else { DowngradeAction::Enable };
    let version = format!("{}.{}.0", OLDER.0, OLDER.1);
    pb::DowngradeRequest { action: action.into(), version }.encode_to_vec().into()
}
