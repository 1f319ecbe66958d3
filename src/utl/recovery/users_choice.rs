//! Chooses the users and roles of the new cluster. They are the newest ones, whichever copy has the
//! keys, because a recovery must not bring back access that was revoked.

use std::collections::BTreeMap;

use super::copies::Copies;
use super::input::RecoveryInput;
use super::users::Users;
use crate::bbolt::BucketEdit;

pub(super) struct UsersChoice {
    users: Users,
    /// The label of the copy that has them, unless that is the chosen one.
    pub(super) taken_from: Option<String>,
    /// How they differ from those of the chosen copy.
    pub(super) changes: Vec<String>,
    pub(super) given_up: Vec<GivenUp>,
    /// Whether `--old-users` has chosen those of the chosen copy.
    pub(super) is_old_on_purpose: bool,
}

/// Changes to users and roles that another copy has, and the new cluster will lack.
pub(super) struct GivenUp {
    pub(super) label: String,
    pub(super) changes: Vec<String>,
}

impl UsersChoice {
    pub(super) fn new(copies: &Copies, is_old_on_purpose: bool) -> UsersChoice {
        let chosen = &copies.chosen;
        let relatives = || copies.others().filter(|other| is_relative(other, chosen));

        // The versions of two histories say nothing about their order, and damage may have removed
        // some changes. Values that were protected may have been deleted before the protection
        // ended.
        let is_newer = |other: &&RecoveryInput| {
            other.users.version() > chosen.users.version()
                && chosen.contents.is_in_history_of(&other.contents)
                && !other.contents.is_damaged
                && (other.users.is_enabled() || !chosen.users.is_enabled())
        };
        let newest = relatives().filter(is_newer).max_by_key(|other| other.users.version());
        let differs =
            |other: &&RecoveryInput| !other.users.differences_from(&chosen.users).is_empty();
        let newest = newest.filter(differs).filter(|_| !is_old_on_purpose);
        let used = newest.unwrap_or(chosen);

        let is_outdated = |other: &RecoveryInput| {
            other.users.version() < used.users.version()
                && other.contents.is_in_history_of(&used.contents)
        };
        let given_up = relatives().filter(|other| !is_outdated(other)).map(|other| GivenUp {
            label: other.label(),
            changes: other.users.differences_from(&used.users),
        });

        UsersChoice {
            users: used.users.clone(),
            taken_from: newest.map(RecoveryInput::label),
            changes: used.users.differences_from(&chosen.users),
            given_up: given_up.filter(|lost| !lost.changes.is_empty()).collect(),
            is_old_on_purpose,
        }
    }

    /// The edits to the database of the chosen copy.
    pub(super) fn edits(&self) -> BTreeMap<&'static str, BucketEdit> {
        if self.taken_from.is_some() { self.users.edits() } else { BTreeMap::new() }
    }
}

/// Whether the users of `other` have ever had access to the data of `chosen`. A cluster that was
/// bootstrapped after the loss has the old IDs, but no keys.
fn is_relative(other: &RecoveryInput, chosen: &RecoveryInput) -> bool {
    let is_fresh = other.contents.history.is_empty() && !chosen.contents.history.is_empty();

    !is_fresh
        && !other.candidate.lineage.is_copy()
        && other.contents.is_related_to(&chosen.contents)
}
