//! The stored form of an epoch's start, in `lineage.json`, in reports and in snapshots.
//!
//! This file alone knows what earlier releases have recorded. Members of release 0.6.0 read the
//! record too, and pass it on without its ID and kind.

use serde::{Deserialize, Serialize};

use crate::epoch::{Epoch, EpochId, EpochKind, EpochStart};
use crate::member::{Member, Position};

/// An [`EpochStart`] with its source, as it is stored and sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct EpochRecord {
    id: Option<EpochId>,
    kind: Option<EpochKind>,
    cluster: Option<u64>,
    member: Option<u64>,
    members: Vec<Member>,
    position: Option<Position>,
    revision: i64,
    initial_state: Option<u64>,
    terms: serde_json::Value,
    earlier: Option<Box<EpochRecord>>,
    first_revision: Option<i64>,
    epoch: Option<i64>,
    is_recovery: bool,
    is_earlier_on_purpose: bool,
    is_superseded: bool,
    given_up: Vec<u64>,
}

impl EpochRecord {
    /// Reads the record of an epoch of `cluster`, whichever release has written it.
    pub fn read(self, cluster: Option<u64>) -> EpochStart {
        // Norn 0.4 has recorded no first revision for a restore either.
        let is_forced = self.first_revision.is_none() && self.cluster == cluster;
        let kind = self.kind.unwrap_or(match (is_forced, self.is_recovery) {
            (true, true) => EpochKind::Force,
            (true, false) => EpochKind::ForcedCopy,
            (false, true) if self.is_earlier_on_purpose => EpochKind::Rewind,
            (false, true) => EpochKind::Recovery,
            (false, false) => EpochKind::Restore,
        });

        let source = Epoch {
            cluster: self.cluster,
            member: self.member,
            members: self.members,
            position: self.position,
            revision: self.revision,
            initial_state: self.initial_state,
            start: self.earlier.map(|earlier| Box::new(earlier.read(self.cluster))),
        };

        EpochStart {
            id: self.id.unwrap_or_else(|| EpochId::of(&source, self.first_revision)),
            kind,
            source,
            source_terms: self.terms,
            first_revision: self.first_revision,
            time: self.epoch,
            takes_over: self.is_superseded,
            given_up: self.given_up,
        }
    }
}

impl From<&EpochStart> for EpochRecord {
    fn from(start: &EpochStart) -> EpochRecord {
        let source = &start.source;

        EpochRecord {
            id: Some(start.id),
            kind: Some(start.kind),
            cluster: source.cluster,
            member: source.member,
            members: source.members.clone(),
            position: source.position,
            revision: source.revision,
            initial_state: source.initial_state,
            terms: start.source_terms.clone(),
            earlier: source.start.as_deref().map(|earlier| Box::new(earlier.into())),
            first_revision: start.first_revision,
            epoch: start.time,
            is_recovery: start.kind.is_recovery(),
            is_earlier_on_purpose: start.kind == EpochKind::Rewind,
            is_superseded: start.takes_over,
            given_up: start.given_up.clone(),
        }
    }
}
