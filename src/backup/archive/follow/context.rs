//! The state that the parts of a follower share, and the requests that several of them make.

use std::cell::{Cell, RefCell};
use std::io::ErrorKind::StorageFull;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::buffer::Buffer;
use super::clock::{Clock, Reading, STEP_MS_MAX};
use super::options::{FollowOptions, FollowerStatus};
use crate::archive::{Archive, Snapshot};
use crate::catalog::Head;
use crate::error::Error;
use crate::format::{Digest, Header, Manifest, Name};
use crate::point::Timestamp;
use crate::ports::{Cluster, ClusterError, Host, Level};
use crate::revisions::StallTimeout;
use crate::source::Source;
use crate::sync::{Backoff, Shared};

/// The longest pause between two attempts. It adds to the lag after an outage.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(2);

pub(super) struct Context {
    pub archive: Archive,
    pub cluster: Rc<dyn Cluster>,
    pub options: FollowOptions,
    pub writer_id: u64,
    pub status: RefCell<FollowerStatus>,
    pub schedule: RefCell<Schedule>,
    pub clock: Clock,
    pub conditions: Cell<Conditions>,
    pub stall_timeout: StallTimeout,
    /// Whether the last upload failed.
    pub has_upload_failed: Cell<bool>,
    /// The number of uploads that failed because the store was full.
    pub space_refusals: Shared<u64>,
    pub mixed_endpoints: RefCell<Option<MixedEndpoints>>,
    /// Whether the store should be checked before the interval has passed.
    pub is_check_due: Shared<bool>,
    /// Whether a check has found another log in place of the followed one.
    pub is_log_replaced: Shared<bool>,
}

/// Whether the store refuses to create an object that exists.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Conditions {
    #[default]
    Unknown,
    Honoured,
    Ignored,
}

/// The log that this process writes, or stands by for.
#[derive(Clone)]
pub(super) struct Followed {
    pub timeline: u32,
    pub timeline_id: u64,
    pub last_segment: u64,
    pub digest: Digest,
    run_start: u64,
    clock_period: u64,
}

/// The state of periodic work, which outlives sessions. Deadlines are on the monotonic clock.
#[derive(Default)]
pub(super) struct Schedule {
    /// The snapshot from which the end of the log can be restored.
    pub snapshot: Option<Snapshot>,
    pub hash_due: Duration,
    pub metadata_due: Duration,
    pub followed: Option<Followed>,
    /// The random ID of the timeline that the cluster was last found to continue. The number of
    /// `followed` may belong to another cluster: after a lost race, or after a deletion.
    pub own_timeline_id: Option<u64>,
    /// Whether a segment must be written, even without changes.
    pub is_segment_due: bool,
    /// Whether this process has saved a change or a snapshot. Any start may record a hash.
    pub has_saved_data: bool,
}

/// The state of one watch, and of the log that it feeds.
pub(super) struct Session {
    pub buffer: Buffer,
    /// The last segment in the store. `None` until a new run has its first one.
    pub durable: Option<Head>,
    /// The number of items that the watch has delivered.
    pub deliveries: u64,
    /// Whether the watch is closed until the buffer has drained.
    pub is_watch_paused: bool,
    /// Whether a new run has yet to learn the version of the users and roles.
    pub needs_first_auth_version: bool,
    /// Whether the users and roles were saved, or unchanged, at the last check.
    pub is_auth_current: bool,
    /// Whether the watch has ended, so that the writer only drains the buffer.
    pub is_closed: bool,
}

/// The result of a linearizable read.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub cluster_id: u64,
    pub revision: i64,
    /// The time before the read. No later revision had been committed then.
    pub now: Reading,
}

impl Followed {
    /// Whether the log leads from a snapshot to its end without a gap.
    fn continues(&self, snapshot: &Snapshot) -> bool {
        (snapshot.timeline, snapshot.manifest.timeline_id) == (self.timeline, self.timeline_id)
            && snapshot.id.anchor >= self.run_start
    }
}

impl Context {
    pub(crate) fn host(&self) -> &dyn Host {
        &*self.archive.host
    }

    /// Logs and counts a failure that will be retried.
    pub(crate) fn report(&self, message: &str, error: &Error) {
        let mut status = self.status.borrow_mut();
        match error {
            Error::Cluster(_) | Error::Snapshot(_) => status.cluster_failures += 1,
            _ => status.store_failures += 1,
        }
        drop(status);
        self.host().log(Level::Warning, message, &[("error", &error.to_string())]);
    }

    pub(crate) fn source(&self) -> Source<'_> {
        Source { cluster: &*self.cluster, host: self.host(), stall_timeout: &self.stall_timeout }
    }

    pub(crate) fn now(&self) -> Reading {
        self.clock.read(self.host())
    }

    /// The time of a segment on the steady clock, which begins where the wall clock was.
    pub(crate) fn steady_time_of(&self, header: &Header) -> u64 {
        match header.steady_ms {
            0 => header.end_ms.min(self.host().now().0),
            steady_ms => steady_ms,
        }
    }

    pub(crate) fn status(&self) -> FollowerStatus {
        let mut status = self.status.borrow().clone();
        let schedule = self.schedule.borrow();
        status.snapshot =
            schedule.snapshot.as_ref().map(|snapshot| self.time_of(&snapshot.manifest));
        status.is_restorable &= schedule.followed.is_none() || schedule.snapshot.is_some();
        if let Some(mixed) = &*self.mixed_endpoints.borrow() {
            status.is_restorable = false;
            status.problem = Some(mixed.to_string());
        }
        status
    }

    /// The time of a snapshot, as the wall clock would show it now.
    pub(crate) fn time_of(&self, manifest: &Manifest) -> Timestamp {
        let now = self.host().now().0;
        let followed = &self.schedule.borrow().followed;
        let age = self.clock.steady_ms(self.host()).saturating_sub(manifest.steady_time());
        let at_most = now.saturating_sub(age);

        let is_comparable =
            followed.as_ref().is_none_or(|followed| followed.clock_period == manifest.clock_period);
        let is_plausible = manifest.time_ms <= at_most.saturating_add(STEP_MS_MAX);
        Timestamp(if is_comparable && is_plausible { manifest.time_ms } else { at_most })
    }

    /// Records the state of the log that follows `head`.
    pub(crate) fn follow(&self, head: &Head, header: &Header) {
        let followed = Followed {
            timeline: head.timeline,
            timeline_id: header.timeline_id,
            last_segment: head.sequence,
            digest: head.digest,
            run_start: header.run_start,
            clock_period: header.clock.number,
        };

        let mut schedule = self.schedule.borrow_mut();
        schedule.snapshot.take_if(|snapshot| !followed.continues(snapshot));
        let run = |followed: &Followed| (followed.timeline_id, followed.run_start);
        if schedule.followed.as_ref().map(run) != Some(run(&followed)) {
            self.status.borrow_mut().is_restorable = false;
            self.request_check();
        }
        schedule.followed = Some(followed);
    }

    pub(crate) fn request_check(&self) {
        self.is_check_due.update(|is_due| *is_due = true);
    }

    pub(crate) fn set_snapshot(&self, snapshot: Option<Snapshot>) {
        self.schedule.borrow_mut().snapshot = snapshot;
    }

    /// Relies on a snapshot that was found in the store, unless a gap has begun since.
    pub(crate) fn adopt_snapshot(&self, snapshot: Snapshot) {
        let mut schedule = self.schedule.borrow_mut();
        if schedule.followed.as_ref().is_some_and(|followed| followed.continues(&snapshot)) {
            schedule.snapshot = Some(snapshot);
        }
    }

    /// Lets the buffer see the clock, and reports a jump.
    pub(crate) fn observe_clock(&self, session: &Shared<Session>) -> Reading {
        let now = self.now();
        if session.read().buffer.jumps() < now.jumps {
            session.update(|session| session.buffer.begin_period(now));
            self.report_jump(now);
        }
        now
    }

    pub(crate) fn report_jump(&self, now: Reading) {
        self.status.borrow_mut().clock_jumps += 1;
        let message = "the clock has jumped: select the changes around now by revision";
        self.host().log(Level::Warning, message, &[("now", &now.time.to_string())]);
    }

    /// Updates the status from a session.
    pub(crate) fn publish(&self, session: &Session) {
        let mut status = self.status.borrow_mut();
        status.buffered_bytes = session.buffer.bytes() as u64;

        let Some(Head { timeline, header: saved, .. }) = &session.durable else { return };
        let buffered = session.buffer.header();
        let is_all_saved = session.is_auth_current
            && buffered.last_revision == saved.last_revision
            && saved.auth_version.is_none_or(|saved| Some(saved) == buffered.auth_version);
        let header = if is_all_saved { buffered } else { saved };
        status.timeline = *timeline;
        status.revision = header.last_revision;
        // After a jump of the clock, nothing is confirmed until the next read.
        if header.confirmed_ms > 0 {
            status.confirmed = Timestamp(header.confirmed_ms);
        }
    }

    pub(crate) async fn position(&self) -> Result<Position, ClusterError> {
        let now = self.now();
        let header = self.source().read_at(0).await?;
        Ok(Position { cluster_id: header.cluster_id, revision: header.revision, now })
    }

    /// One attempt to create an object. `Some(false)`: another writer has created it. `None`: the
    /// outcome is unknown.
    pub(crate) async fn try_create(&self, name: Name, object: &Bytes) -> Option<bool> {
        let attempt = async {
            if self.archive.create(name, object.clone()).await? {
                return Ok(Some(true));
            }
            // The existing object may be ours, from an attempt whose response was lost.
            self.archive.holds(name, object).await
        };
        let outcome = attempt.await.unwrap_or_else(|error| {
            if matches!(&error, Error::Store { source, .. } if source.kind() == StorageFull) {
                self.space_refusals.update(|count| *count += 1);
            }
            self.report("an upload failed, and is retried", &error);
            None
        });

        self.has_upload_failed.set(outcome.is_none());
        if outcome == Some(true) {
            self.status.borrow_mut().uploaded_bytes += object.len() as u64;
        }
        outcome
    }

    /// Retries until the object exists. Returns whether it is ours.
    pub(crate) async fn create(&self, name: Name, object: &Bytes) -> bool {
        let mut backoff = Backoff::up_to(BACKOFF_MAX);
        loop {
            match self.try_create(name, object).await {
                Some(is_ours) => return is_ours,
                None => backoff.wait(self.host()).await,
            }
        }
    }
}

pub(super) fn random_id(host: &dyn Host) -> u64 {
    let mut bytes = [0; 8];
    host.random(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// Two endpoints that were seen to serve different clusters.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "the endpoints {} and {} serve different clusters: correct --endpoints, and restart `follow`",
    .0[0],
    .0[1]
)]
pub(super) struct MixedEndpoints(pub [String; 2]);
