//! The record of where a cluster's data comes from.
//!
//! A bootstrap begins the first epoch. Each recovery, restore and `--force-new-cluster` begins
//! another, and records the copy that it began with:
//!
//! ```text
//!   Epoch ── start ──> EpochStart ── source ──> Epoch ── start ──> ...
//! ```
//!
//! The record is in `lineage.json`, in reports, and in snapshots and backups.

use std::cmp::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::member::{Member, Position, Role};
use crate::revision::first_revision;

/// Maximum number of epochs in a history. The oldest are dropped, because every report has them.
const EPOCHS_MAX: usize = 32;

/// An epoch, as far as one copy of the data has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    pub start: Option<Box<EpochStart>>,
}

/// Tells the epochs of one cluster ID apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct EpochId(u32);

impl EpochId {
    /// Members that are restored one by one agree on these facts, but not on the time.
    pub(crate) fn of(source: &Epoch, first_revision: Option<i64>) -> EpochId {
        let facts = (first_revision, source.revision, source.member, source.position);
        let facts = serde_json::to_vec(&facts).expect("plain data has a JSON form");

        EpochId(crc32c::crc32c(&facts))
    }
}

/// What has begun an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum EpochKind {
    /// `nornutl recover`.
    Recovery,
    /// The same at an earlier time, so that the operator has given up later writes.
    Rewind,
    /// A restore, a rehearsal or a separate cluster. It may be a copy for staging.
    Restore,
    /// `--force-new-cluster`, which keeps the cluster ID and the revisions.
    Force,
    /// The same at other URLs than the member's registered ones.
    ForcedCopy,
}

impl EpochKind {
    /// Whether the cluster is meant to be the only one.
    pub fn is_recovery(self) -> bool {
        matches!(self, EpochKind::Recovery | EpochKind::Rewind | EpochKind::Force)
    }

    pub(crate) fn is_forced(self) -> bool {
        matches!(self, EpochKind::Force | EpochKind::ForcedCopy)
    }
}

/// How an epoch began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// With the cluster ID, it names the epoch.
    pub id: EpochId,
    /// What has begun it.
    pub kind: EpochKind,
    /// The previous epoch, up to the end of the copy that was used.
    pub source: Epoch,
    /// The last terms of that copy's log, as the node records them. They show a rollback.
    pub source_terms: serde_json::Value,
    /// The revision at which the epoch began, unless it has kept the revisions.
    pub first_revision: Option<i64>,
    /// When it began, as the [`first_revision`] of that time. `None` in the same case.
    pub time: Option<i64>,
    /// Whether its cluster has passed the check of a new cluster in the place of its source.
    pub takes_over: bool,
    /// The IDs of the other clusters that the operator has given up in the recovery.
    pub given_up: Vec<u64>,
}

impl EpochStart {
    /// The start of an epoch that `--force-new-cluster` begins on a member that runs at `urls`.
    pub fn forced(source: Epoch, urls: &[String]) -> EpochStart {
        let is_in_place = |own: &Member| Some(own.id) == source.member && own.is_at(urls);
        let is_in_place = source.members.iter().any(is_in_place);
        let kind = if is_in_place { EpochKind::Force } else { EpochKind::ForcedCopy };

        EpochStart::new(kind, source, None, None)
    }

    /// The start of an epoch that a tool begins at the revision `first`, and the Unix time `now`.
    /// `highest_known` is the highest revision that other copies show.
    pub fn restored(
        kind: EpochKind,
        source: Epoch,
        first: i64,
        now: Duration,
        highest_known: i64,
    ) -> EpochStart {
        // An epoch is later than its ancestors, whatever the clock says.
        let time = first_revision(now, highest_known.max(source.highest_revision())).revision;

        EpochStart::new(kind, source, Some(first), Some(time))
    }

    fn new(
        kind: EpochKind,
        mut source: Epoch,
        first_revision: Option<i64>,
        time: Option<i64>,
    ) -> EpochStart {
        source.truncate(EPOCHS_MAX - 1);

        // Only damage can yield a revision that nothing exceeds.
        let is_later = |time| time > source.highest_revision() || time == i64::MAX;
        assert!(time.is_none_or(is_later), "an epoch is later than its source");
        assert_eq!(kind.is_forced(), first_revision.is_none(), "only a force keeps the revisions");
        assert!(source.history().count() < EPOCHS_MAX, "a history is bounded");

        EpochStart {
            id: EpochId::of(&source, first_revision),
            kind,
            source,
            source_terms: serde_json::Value::Null,
            first_revision,
            time,
            takes_over: false,
            given_up: Vec::new(),
        }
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
        let is_forced = self.kind.is_forced();

        // After a rollback, a later term may have fewer writes. The revision of a member that was
        // forced lags behind its log.
        match (self.source.position, other.position) {
            (Some(copied), Some(held)) => held <= copied && (has_revisions || is_forced),
            (Some(_), None) => has_revisions && !is_forced,
            (None, _) => has_revisions,
        }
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
        match (&self.start, &other.start) {
            (Some(own), Some(theirs)) => (self.cluster, own.id) == (other.cluster, theirs.id),
            (None, _) => is_unrecorded_copy_of(self, other),
            (_, None) => is_unrecorded_copy_of(other, self),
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

        starts.filter(|start| start.kind.is_recovery()).map(|start| &start.source)
    }

    /// Whether the operator of a recovery in this history has given up the cluster with this ID.
    pub fn has_given_up(&self, cluster: u64) -> bool {
        let mut starts = self.history().filter_map(|epoch| epoch.start.as_deref());
        starts.any(|start| start.given_up.contains(&cluster))
    }

    /// Whether the member at these URLs was a standby in the last recovered source that had one.
    pub fn had_standby_at(&self, urls: &[String]) -> bool {
        let mut members = self.recovered_sources().flat_map(|source| &source.members);

        members.find(|member| member.is_at(urls)).is_some_and(|old| old.role == Role::Standby)
    }

    /// Whether it was meant to take the place of its source, and is no copy for another purpose.
    pub fn is_replacement(&self) -> bool {
        let start = self.start.as_deref();
        start.is_some_and(|start| {
            start.kind.is_recovery() || (start.takes_over && !self.is_forced())
        })
    }

    /// Whether `--force-new-cluster` has begun it.
    pub fn is_forced(&self) -> bool {
        self.start.as_ref().is_some_and(|start| start.kind.is_forced())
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

/// Whether a copy that records no start belongs to `epoch`. A force keeps the IDs, and a restore
/// may. Such a copy belongs to the oldest epoch that it can belong to.
fn is_unrecorded_copy_of(copy: &Epoch, epoch: &Epoch) -> bool {
    let has_ids_of = |epoch: &Epoch| match (epoch.cluster, copy.cluster) {
        (Some(own), Some(theirs)) => own == theirs,
        _ => copy.members.iter().any(|member| epoch.has_member(member.id)),
    };
    let fits_source = |start: &EpochStart| {
        let has_joined_since = |id| epoch.has_member(id) && !start.source.has_member(id);
        has_ids_of(&start.source) && !copy.member.is_some_and(has_joined_since)
    };

    has_ids_of(epoch) && !epoch.start.as_deref().is_some_and(fits_source)
}
