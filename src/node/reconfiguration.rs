//! Changes of the cluster that this member proposes: to its members, their names and URLs, and the
//! cluster version. `members` holds the result.

pub(crate) mod changes;
pub(crate) mod downgrade;
pub(crate) mod join;
pub(crate) mod publish;
mod strict_checks;
pub(crate) mod version;

use crate::Time;
use crate::config::Config;
use crate::members::learner_limit::LearnerEvidence;
use crate::reconfiguration::changes::PendingChanges;
use crate::reconfiguration::publish::PublishState;

/// Membership state: pending changes, attribute publishing and version checks.
pub(crate) struct Membership {
    pub(crate) changes: PendingChanges,
    pub(crate) publish: PublishState,
    /// Whether clients are served.
    pub(crate) is_serving: bool,
    pub(crate) next_version_check: Time,
    pub(crate) next_downgrade_check: Time,
}

impl Membership {
    pub(crate) fn new(config: &Config, now: Time, evidence: LearnerEvidence) -> Membership {
        Membership {
            changes: PendingChanges::new(evidence),
            publish: PublishState::Wanted,
            is_serving: false,
            next_version_check: now,
            next_downgrade_check: now + config.downgrade_check_ms.unwrap_or(0),
        }
    }
}
mod vacated_urls;
