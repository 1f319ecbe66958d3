//! Membership changes: computes the next membership, or explains why it is not possible.
//!
//! These are pure functions of the tracker. A result takes effect only through
//! [`Tracker::replace`].

use std::fmt;

use crate::progress::{Membership, Progress, Tracker};
use crate::types::{ConfChangeKind, ConfChangeSingle, ConfState, Index, NodeId};

/// The next membership with a progress for each of its members.
pub type Changed = (Membership, Vec<(NodeId, Progress)>);

/// Why a change is not possible in the current membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeError {
    /// There is no joint configuration to leave.
    NotJoint,
    /// The configuration is already joint.
    AlreadyJoint,
    /// A configuration without voters cannot become joint.
    NoVotersToJoin,
    /// A simple change was attempted in a joint configuration.
    SimpleWhileJoint,
    /// A simple change would alter more than one voter.
    ManyVotersAtOnce,
    /// The change would remove all voters.
    NoVotersLeft,
    /// An invariant is broken before or after the change.
    Broken(&'static str),
}

impl ChangeError {
    pub(crate) fn text(self) -> &'static str {
        match self {
            ChangeError::NotJoint => "can't leave a non-joint config",
            ChangeError::AlreadyJoint => "config is already joint",
            ChangeError::NoVotersToJoin => "can't make a zero-voter config joint",
            ChangeError::SimpleWhileJoint => "can't apply simple config change in joint config",
            ChangeError::ManyVotersAtOnce => {
                "more than one voter changed without entering joint config"
            }
            ChangeError::NoVotersLeft => "removed all voters",
            ChangeError::Broken(what) => what,
        }
    }
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

impl std::error::Error for ChangeError {}

/// Computes changes of the membership in `tracker`.
#[derive(Debug)]
pub struct Changer<'a> {
    /// The current membership and progress.
    pub tracker: &'a Tracker,
    /// The index at which new members are probed first. A value that is too high costs a round
    /// trip, and one that is too low resends entries.
    pub last_index: Index,
}

impl Changer<'_> {
    /// Changes at most one voter (thesis section 4.1): any two majorities still overlap.
    pub fn simple(&self, changes: &[ConfChangeSingle]) -> Result<Changed, ChangeError> {
        let mut draft = self.draft()?;
        if draft.membership.voters.is_joint() {
            return Err(ChangeError::SimpleWhileJoint);
        }

        draft.apply(changes)?;

        let before = &self.tracker.membership.voters.incoming;
        let after = &draft.membership.voters.incoming;
        let only_in = |ids: &[NodeId], others: &[NodeId]| {
            ids.iter().filter(|id| !others.contains(id)).count()
        };
        if only_in(before, after) + only_in(after, before) > 1 {
            return Err(ChangeError::ManyVotersAtOnce);
        }

        draft.finish()
    }

    /// Makes any number of changes, by a joint configuration in which both majorities must agree
    /// (section 4.3).
    pub fn enter_joint(
        &self,
        auto_leave: bool,
        changes: &[ConfChangeSingle],
    ) -> Result<Changed, ChangeError> {
        let mut draft = self.draft()?;
        let voters = &mut draft.membership.voters;
        if voters.is_joint() {
            return Err(ChangeError::AlreadyJoint);
        }
        if voters.incoming.is_empty() {
            return Err(ChangeError::NoVotersToJoin);
        }

        voters.outgoing = voters.incoming.clone();
        draft.apply(changes)?;
        draft.membership.auto_leave = auto_leave;
        draft.finish()
    }

    /// Drops the outgoing half of a joint configuration.
    pub fn leave_joint(&self) -> Result<Changed, ChangeError> {
        let mut draft = self.draft()?;
        if !draft.membership.voters.is_joint() {
            return Err(ChangeError::NotJoint);
        }

        // Demoted voters become learners.
        for id in std::mem::take(&mut draft.membership.learners_next) {
            sorted_insert(&mut draft.membership.learners, id);
            if let Some(progress) = draft.progress_mut(id) {
                progress.is_learner = true;
            }
        }

        // Outgoing voters that have no other role leave the group.
        for id in std::mem::take(&mut draft.membership.voters.outgoing) {
            if !draft.membership.voters.contains(id) && !draft.membership.learners.contains(&id) {
                draft.remove_progress(id);
            }
        }

        draft.membership.auto_leave = false;
        draft.finish()
    }

    /// Copies the tracker's membership and progress for a change, and checks their invariants.
    fn draft(&self) -> Result<Draft<'_>, ChangeError> {
        let draft = Draft {
            tracker: self.tracker,
            // `next` must exceed `matched`, which is 0 for a new member.
            next: self.last_index.max(Index(1)),
            membership: self.tracker.membership.clone(),
            progress: self.tracker.progress.clone(),
        };
        draft.check()?;
        Ok(draft)
    }
}

/// Rebuilds a membership from its stored form, over an empty tracker.
///
/// The same steps that led to the membership are repeated, so that a joint configuration comes back
/// as joint.
pub fn restore(
    mut tracker: Tracker,
    last_index: Index,
    state: &ConfState,
) -> Result<Changed, ChangeError> {
    fn each(
        ids: &[NodeId],
        kind: ConfChangeKind,
    ) -> impl Iterator<Item = ConfChangeSingle> + use<'_> {
        ids.iter().map(move |&node_id| ConfChangeSingle { kind, node_id })
    }

    let learner = ConfChangeKind::AddLearnerNode;
    let mut changes: Vec<_> = each(&state.voters, ConfChangeKind::AddNode)
        .chain(each(&state.learners, learner))
        .chain(each(&state.learners_next, learner))
        .collect();

    let mut one_by_one = |changes: &[ConfChangeSingle]| {
        for change in changes {
            let changer = Changer { tracker: &tracker, last_index };
            let (membership, progress) = changer.simple(std::slice::from_ref(change))?;
            tracker.replace(membership, progress);
        }
        Ok(())
    };

    if state.voters_outgoing.is_empty() {
        one_by_one(&changes)?;
        return Ok((tracker.membership, tracker.progress));
    }

    // Build the outgoing configuration, and then replace its voters in one joint change.
    let outgoing: Vec<_> = each(&state.voters_outgoing, ConfChangeKind::AddNode).collect();
    one_by_one(&outgoing)?;
    changes.splice(0..0, each(&state.voters_outgoing, ConfChangeKind::RemoveNode));
    Changer { tracker: &tracker, last_index }.enter_joint(state.auto_leave, &changes)
}

/// A membership while it is being changed.
struct Draft<'a> {
    tracker: &'a Tracker,
    next: Index,
    membership: Membership,
    progress: Vec<(NodeId, Progress)>,
}

impl Draft<'_> {
    /// Applies the changes in order. Fails if no incoming voter remains.
    fn apply(&mut self, changes: &[ConfChangeSingle]) -> Result<(), ChangeError> {
        for change in changes {
            // The application rejected the change by clearing its node ID.
            if change.node_id.is_none() {
                continue;
            }
            match change.kind {
                ConfChangeKind::AddNode => self.make_voter(change.node_id),
                ConfChangeKind::AddLearnerNode => self.make_learner(change.node_id),
                ConfChangeKind::RemoveNode => self.remove(change.node_id),
                ConfChangeKind::UpdateNode => {}
            }
        }

        if self.membership.voters.incoming.is_empty() {
            return Err(ChangeError::NoVotersLeft);
        }
        Ok(())
    }

    /// Adds `id` to the incoming voters, as a new member or by promotion.
    fn make_voter(&mut self, id: NodeId) {
        self.progress_or_new(id).is_learner = false;
        sorted_remove(&mut self.membership.learners, id);
        sorted_remove(&mut self.membership.learners_next, id);
        sorted_insert(&mut self.membership.voters.incoming, id);
    }

    /// Adds `id` as a learner, or demotes it if it is a voter.
    fn make_learner(&mut self, id: NodeId) {
        if self.membership.learners.contains(&id) {
            return;
        }

        sorted_remove(&mut self.membership.voters.incoming, id);
        if self.membership.voters.outgoing.contains(&id) {
            // The member is still a voter of the outgoing half, and no member may be both. It
            // becomes a learner when the joint configuration is left.
            self.progress_or_new(id);
            sorted_insert(&mut self.membership.learners_next, id);
        } else {
            self.progress_or_new(id).is_learner = true;
            sorted_insert(&mut self.membership.learners, id);
        }
    }

    /// Removes `id` from the incoming voters and the learners. An outgoing voter keeps its
    /// progress, because it counts until the joint configuration is left.
    fn remove(&mut self, id: NodeId) {
        sorted_remove(&mut self.membership.voters.incoming, id);
        sorted_remove(&mut self.membership.learners, id);
        sorted_remove(&mut self.membership.learners_next, id);
        if !self.membership.voters.outgoing.contains(&id) {
            self.remove_progress(id);
        }
    }

    fn progress_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        self.progress.iter_mut().find(|(member, _)| *member == id).map(|(_, progress)| progress)
    }

    /// The progress of `id`. For a new member, the progress of a voter is inserted first.
    fn progress_or_new(&mut self, id: NodeId) -> &mut Progress {
        let position = match self.progress.binary_search_by_key(&id, |(member, _)| *member) {
            Ok(position) => position,
            Err(position) => {
                let is_learner = false;
                let mut progress =
                    Progress::new(self.next, self.tracker.new_inflights(), is_learner);
                // Count a new member as active until the next quorum check.
                progress.recent_active = true;
                self.progress.insert(position, (id, progress));
                position
            }
        };

        &mut self.progress[position].1
    }

    fn remove_progress(&mut self, id: NodeId) {
        self.progress.retain(|(member, _)| *member != id);
    }

    fn finish(self) -> Result<Changed, ChangeError> {
        self.check()?;
        Ok((self.membership, self.progress))
    }

    /// Checks that every member has a progress, and that the roles do not contradict each other.
    fn check(&self) -> Result<(), ChangeError> {
        let Membership { voters, learners, learners_next, auto_leave } = &self.membership;
        let progress = |id: &NodeId| {
            let position = self.progress.binary_search_by_key(id, |(member, _)| *member).ok()?;
            Some(&self.progress[position].1)
        };

        let all = [&voters.incoming, &voters.outgoing, learners, learners_next];
        if all.into_iter().flatten().any(|id| progress(id).is_none()) {
            return Err(ChangeError::Broken("a member has no progress"));
        }

        if learners_next.iter().any(|id| !voters.outgoing.contains(id)) {
            return Err(ChangeError::Broken("a learner-to-be is not an outgoing voter"));
        }
        if learners_next.iter().any(|id| progress(id).is_some_and(|progress| progress.is_learner)) {
            return Err(ChangeError::Broken("a learner-to-be is a learner already"));
        }

        if learners.iter().any(|id| voters.contains(*id)) {
            return Err(ChangeError::Broken("a learner is a voter"));
        }
        if learners.iter().any(|id| progress(id).is_some_and(|progress| !progress.is_learner)) {
            return Err(ChangeError::Broken("a learner is not marked as one"));
        }

        if !voters.is_joint() && (!learners_next.is_empty() || *auto_leave) {
            return Err(ChangeError::Broken("joint leftovers without a joint configuration"));
        }

        Ok(())
    }
}

fn sorted_insert(ids: &mut Vec<NodeId>, id: NodeId) {
    if let Err(position) = ids.binary_search(&id) {
        ids.insert(position, id);
    }
}

fn sorted_remove(ids: &mut Vec<NodeId>, id: NodeId) {
    if let Ok(position) = ids.binary_search(&id) {
        ids.remove(position);
    }
}
