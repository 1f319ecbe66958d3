//! The record of where a cluster's data comes from.
//!
//! A bootstrap begins the first epoch. Each recovery, restore and `--force-new-cluster` begins
//! another, and records the copy that it began with:
//!
//! ```text
//!   Epoch ── start ──> EpochStart ── source ──> Epoch ── start ──> ...
//! ```
//!
//! The record is in `lineage.json`, in the members' reports, and in snapshots and backups. The
//! serialized names are those of release 0.5.0.

use std::cmp::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::member::{Member, Position};
use crate::revision::first_revision;

/// Maximum number of epochs in a history. The oldest are dropped, because every report has them.
const EPOCHS_MAX: usize = 32;

/// An epoch, as far as one copy of the data has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Epoch {
    /// The cluster ID. A snapshot of etcd, or of a release up to 0.5.0, has none.
    pub cluster: Option<u64>,
    /// The member whose data directory the copy is. `None` for a snapshot.
    pub member: Option<u64>,
    /// The members, as the copy knows them.
    pub members: Vec<Member>,
    /// The end of that member's log. `None` for a snapshot, which may be assembled from a backup.
    pub position: Option<Position>,
    /// The last revision of the copy.
    pub revision: i64,
    /// A hash of the restored state with which the log began, if it is known.
    pub initial_state: Option<u64>,
    /// `None` if the cluster was bootstrapped, or the copy has no record.
    #[serde(rename = "earlier", skip_serializing_if = "Option::is_none")]
    pub start: Option<Box<EpochStart>>,
}

/// How an epoch began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct EpochStart {
    /// The previous epoch, up to the end of the copy that was used.
    #[serde(flatten)]
    pub source: Epoch,
    /// The revision at which the epoch began. `None` if it was forced, or made by Norn 0.4.
    pub first_revision: Option<i64>,
    /// When it began, as the [`first_revision`] of that time. `None` in the same cases.
    #[serde(rename = "epoch")]
    pub time: Option<i64>,
    /// Whether its cluster is meant to be the only one. A restore may be a copy for staging.
    pub is_recovery: bool,
    /// Whether the operator has chosen an earlier time, and so has given up later writes.
    pub is_earlier_on_purpose: bool,
    /// Whether its cluster has passed the check of a new cluster in the place of its source.
    #[serde(rename = "is_superseded")]
    pub takes_over: bool,
    /// The IDs of the other clusters that the operator has given up in the recovery.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub given_up: Vec<u64>,
}

impl EpochStart {
    /// The start of an epoch that `--force-new-cluster` begins. It keeps the revisions. `urls` are
    /// those at which the member runs: elsewhere than at its registered ones, it may be a copy.
    pub fn forced(mut source: Epoch, urls: &[String]) -> EpochStart {
        let is_forced_member = |member: &Member| Some(member.id) == source.member;
        let is_recovery = source.members.iter().any(|own| is_forced_member(own) && own.is_at(urls));

        source.truncate(EPOCHS_MAX - 1);

        // Members of release 0.5.0 expect every start to say this, also a forced one.
        let takes_over = source.start.as_ref().is_some_and(|start| start.takes_over);
        EpochStart { source, is_recovery, takes_over, ..EpochStart::default() }
    }

    /// The start of an epoch that a tool begins at the revision `first`, and the Unix time `now`.
    /// `highest_known` is the highest revision that other copies show.
    pub fn restored(
        mut source: Epoch,
        first: i64,
        now: Duration,
        highest_known: i64,
    ) -> EpochStart {
        source.truncate(EPOCHS_MAX - 1);

        // An epoch is later than its ancestors, whatever the clock says.
        let time = first_revision(now, highest_known.max(source.highest_revision())).revision;
        EpochStart { source, first_revision: Some(first), time: Some(time), ..Default::default() }
    }

    /// Records that the epoch takes the place of each ancestor that had a member at these URLs.
    pub fn take_over_at(&mut self, urls: &[String]) {
        self.takes_over |= self.source.had_member_at(urls);

        if let Some(earlier) = &mut self.source.start {
            earlier.take_over_at(urls);
        }
    }

    /// Whether the source has all that `other` has, which is another copy of its epoch.
    pub(crate) fn includes(&self, other: &Epoch) -> bool {
        let has_revisions = other.revision <= self.source.revision;
        let is_forced = self.first_revision.is_none();

        // After a rollback, a later term may have fewer writes. The revision of a member that was
        // forced lags behind its log.
        match (self.source.position, other.position) {
            (Some(copied), Some(held)) => held <= copied && (has_revisions || is_forced),
            (Some(_), None) => has_revisions && !is_forced,
            (None, _) => has_revisions,
        }
    }

    /// Members that are restored one by one agree on this, but not on the time.
    fn identity(&self) -> impl PartialEq {
        (self.first_revision, self.source.revision, self.source.member, self.source.position)
    }
}

impl Epoch {
    /// This epoch and its ancestors, newest first.
    pub fn history(&self) -> impl Iterator<Item = &Epoch> {
        std::iter::successors(Some(self), |epoch| Some(&epoch.start.as_ref()?.source))
    }

    /// Finds the last epoch that both histories have. `None` if the records name none.
    pub fn fork<'a>(&'a self, other: &'a Epoch) -> Option<Fork<'a>> {
        let own: Vec<&Epoch> = self.history().collect();
        let theirs: Vec<&Epoch> = other.history().collect();

        let pairs = (0..own.len()).flat_map(|one| (0..theirs.len()).map(move |two| (one, two)));
        let common = pairs.filter(|(one, two)| own[*one].is_same(theirs[*two]));
        let (own_depth, other_depth) = common.min_by_key(|(one, two)| one + two)?;

        Some(Fork { own: Branch::of(own, own_depth), other: Branch::of(theirs, other_depth) })
    }

    /// Whether both are copies of one epoch.
    pub fn is_same(&self, other: &Epoch) -> bool {
        let has_same_start = match (&self.start, &other.start) {
            (Some(own), Some(theirs)) => own.identity() == theirs.identity(),
            (Some(start), None) => self.may_lack_record(start, other),
            (None, Some(start)) => other.may_lack_record(start, self),
            (None, None) => true,
        };

        has_same_start && self.has_ids_of(other)
    }

    /// Whether a copy without a record belongs to this epoch, if it has its IDs. A force keeps the
    /// IDs, and a restore may. Such a copy belongs to the oldest epoch that it can belong to.
    fn may_lack_record(&self, start: &EpochStart, copy: &Epoch) -> bool {
        let has_joined_since = |id| self.has_member(id) && !start.source.has_member(id);

        copy.member.is_some_and(has_joined_since) || !start.source.has_ids_of(copy)
    }

    fn has_ids_of(&self, other: &Epoch) -> bool {
        match (self.cluster, other.cluster) {
            (Some(own), Some(theirs)) => own == theirs,
            _ => self.members.iter().any(|member| other.has_member(member.id)),
        }
    }

    /// Whether a member of the epoch has this ID.
    pub fn has_member(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// Whether a member of this epoch or of an ancestor was registered with one of these URLs.
    pub fn had_member_at(&self, urls: &[String]) -> bool {
        self.history().flat_map(|epoch| &epoch.members).any(|member| member.is_at(urls))
    }

    /// The earlier epochs whose members must not serve any more, newest first. A copy for staging
    /// has none, whatever its source has replaced.
    pub fn recovered_sources(&self) -> impl Iterator<Item = &Epoch> {
        let replacing = self.history().take_while(|epoch| epoch.is_replacement());
        let starts = replacing.filter_map(|epoch| epoch.start.as_deref());

        starts.filter(|start| start.is_recovery).map(|start| &start.source)
    }

    /// Whether it was meant to take the place of its source, and is no copy for another purpose.
    fn is_replacement(&self) -> bool {
        let start = self.start.as_deref();
        start.is_some_and(|start| start.is_recovery || (start.takes_over && !self.is_forced()))
    }

    /// Whether `--force-new-cluster` has begun it.
    pub fn is_forced(&self) -> bool {
        let is_force = |start: &EpochStart| {
            start.first_revision.is_none() && start.source.cluster == self.cluster
        };

        self.start.as_deref().is_some_and(is_force)
    }

    /// The last epoch that was not forced. Its cluster has the same ID, and the same revisions.
    pub(crate) fn before_force(&self) -> &Epoch {
        self.history().find(|epoch| !epoch.is_forced()).unwrap_or(self)
    }

    /// The last epoch that has had a leader. Until then, a new cluster holds only its source.
    pub fn last_served(&self) -> &Epoch {
        match &self.start {
            Some(start) if self.position.is_some_and(Position::is_before_first_leader) => {
                &start.source
            }
            _ => self,
        }
    }

    /// The highest revision that the record shows to be used, or to be in the past of the clock.
    pub fn highest_revision(&self) -> i64 {
        self.start.as_ref().and_then(|start| start.time).unwrap_or(0).max(self.revision)
    }

    /// The number of revisions in `after + 1..=until`, without those that the starts have skipped.
    pub fn count_writes(&self, after: i64, until: i64) -> i64 {
        let count = |from: i64, to: i64| to.min(until).saturating_sub(from.max(after)).max(0);

        let starts = self.history().filter_map(|epoch| epoch.start.as_deref());
        let skipped =
            starts.filter_map(|start| Some(count(start.source.revision, start.first_revision?)));

        skipped.fold(count(after, until), i64::saturating_sub).max(0)
    }

    fn truncate(&mut self, epochs: usize) {
        match &mut self.start {
            Some(start) if epochs > 1 => start.source.truncate(epochs - 1),
            start => *start = None,
        }
    }
}

/// Two histories, from the last epoch that both have.
#[derive(Clone, Debug)]
pub struct Fork<'a> {
    /// The history of which [`Epoch::fork`] was called.
    pub own: Branch<'a>,
    /// The other one.
    pub other: Branch<'a>,
}

/// One side of a [`Fork`].
#[derive(Clone, Debug)]
pub struct Branch<'a> {
    /// The common epoch, as far as this side has it.
    pub common: &'a Epoch,
    /// The epochs that only this side has, newest first.
    later: Vec<&'a Epoch>,
}

impl Fork<'_> {
    /// The copies have no later write in common.
    pub fn revision(&self) -> i64 {
        self.own.common.revision.min(self.other.common.revision)
    }

    /// Compares the last epochs. An epoch is later than its ancestors, and only separate branches
    /// are ordered by the clock. `None` if one of those has no time.
    pub fn order(&self) -> Option<Ordering> {
        let time = |epoch: &Epoch| epoch.start.as_ref()?.time;

        match (self.own.later.first(), self.other.later.first()) {
            (None, None) => Some(Ordering::Equal),
            (None, Some(_)) => Some(Ordering::Less),
            (Some(_), None) => Some(Ordering::Greater),
            (Some(own), Some(other)) => {
                Some(time(own)?.cmp(&time(other)?)).filter(|order| order.is_ne())
            }
        }
    }

    /// Like [`Fork::order`], but `None` unless the later epoch was meant to replace the earlier. A
    /// restore replaces at most its ancestors, because it may just be a look at an old backup.
    pub fn intended_order(&self) -> Option<Ordering> {
        let order = self.order()?;
        let (later, earlier) =
            if order.is_gt() { (&self.own, &self.other) } else { (&self.other, &self.own) };

        let is_recovery =
            |epoch: &&Epoch| epoch.start.as_ref().is_some_and(|start| start.is_recovery);
        let replaces_branch = earlier.later.is_empty() || later.later.iter().any(is_recovery);

        (replaces_branch && later.later.iter().all(|epoch| epoch.is_replacement())).then_some(order)
    }
}

impl<'a> Branch<'a> {
    fn of(mut history: Vec<&'a Epoch>, depth: usize) -> Branch<'a> {
        let common = history[depth];
        history.truncate(depth);

        Branch { common, later: history }
    }

    /// The start with which this side has left the common epoch. `None` if it is still in it.
    pub fn departure(&self) -> Option<&'a EpochStart> {
        self.later.last()?.start.as_deref()
    }

    /// Whether each later epoch has taken the place of the one before it.
    pub(crate) fn has_taken_over(&self) -> bool {
        let mut restored = self.later.iter().filter(|epoch| !epoch.is_forced());
        restored.all(|epoch| epoch.start.as_ref().is_some_and(|start| start.takes_over))
    }
}
