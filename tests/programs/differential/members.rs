//! Membership changes. The cluster must keep serving with one voter, so all added members are
//! learners and none of them runs.

use norn_tests::pb::*;
use norn_tests::rng::Rng;

use crate::differential::normal::render_normalized;
use crate::differential::pair::{OpResult, ServerUnderTest};

#[derive(Clone, Copy, Debug)]
pub(crate) enum TargetMember {
    /// The only voter. It is never removed.
    Own,
    /// The learner that was added last. It may have been removed.
    Added,
    Nobody,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberChange {
    Add(&'static str),
    Remove(TargetMember),
    Update(TargetMember, &'static str),
    Promote(TargetMember),
    MoveLeader(TargetMember),
}

/// Peer URLs on which no server listens, and invalid ones.
const URLS: [&str; 7] = [
    "http://127.0.0.1:1",
    "http://127.0.0.1:2",
    "http://127.0.0.1:3",
    "",
    "::",
    "127.0.0.1:1",
    "http://host",
];

impl MemberChange {
    pub(crate) fn random(rng: &mut Rng) -> Self {
        // The minimum of two draws makes valid URLs more frequent.
        let at = rng.below(6).min(rng.below(7)) as usize;
        let who = *rng.pick(&[
            TargetMember::Own,
            TargetMember::Added,
            TargetMember::Added,
            TargetMember::Nobody,
        ]);
        match rng.below(10) {
            0..3 => Self::Add(URLS[at]),
            3..6 => Self::Remove(*rng.pick(&[
                TargetMember::Added,
                TargetMember::Added,
                TargetMember::Nobody,
            ])),
            // Only valid URLs are used here: etcd accepts an invalid one, and crashes.
            6 | 7 => Self::Update(who, URLS[at % 3]),
            8 => Self::Promote(who),
            _ => Self::MoveLeader(who),
        }
    }

    pub(crate) async fn apply(self, side: &mut ServerUnderTest) -> OpResult {
        let own_id = match side.client.status().await {
            Ok(status) => status.header.map_or(0, |header| header.member_id),
            Err(status) => return OpResult::from_text(format!("no status: {status:?}")),
        };
        let id = |who| match who {
            TargetMember::Own => own_id,
            TargetMember::Added => side.added,
            TargetMember::Nobody => 7,
        };

        let client = &side.client;
        match self {
            Self::Add(url) => {
                let response = client.member_add(url, true).await;
                if let Ok(Some(member)) = response.as_ref().map(|response| &response.member) {
                    side.added = member.id;
                }
                OpResult::from_text(render_normalized(response))
            }
            Self::Remove(who) => {
                OpResult::from_text(render_normalized(client.member_remove(id(who)).await))
            }
            Self::Update(who, url) => {
                let request = MemberUpdateRequest { id: id(who), peer_ur_ls: vec![url.to_owned()] };
                OpResult::from_text(render_normalized(client.member_update(request).await))
            }
            Self::Promote(who) => {
                OpResult::from_text(render_normalized(client.member_promote(id(who)).await))
            }
            Self::MoveLeader(who) => {
                OpResult::from_text(render_normalized(client.move_leader(id(who)).await))
            }
        }
    }
}
