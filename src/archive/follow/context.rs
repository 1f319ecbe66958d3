//! The state that the parts of a follower share, and the requests that several of them make.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use super::buffer::Buffer;
use super::options::{FollowOptions, FollowerStatus};
use super::sync::Backoff;
use crate::archive::{Archive, Snapshot};
use crate::catalog::Head;
use crate::error::{Error, ObjectError};
use crate::format::Name;
use crate::point::Timestamp;
use crate::ports::{Cluster, ClusterError, Host, Level};

/// The longest pause between two attempts. It adds to the lag after an outage.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(2);

pub(super) struct Context {
    pub archive: Archive,
    pub cluster: Rc<dyn Cluster>,
    pub options: FollowOptions,
    pub writer_id: u64,
    pub status: RefCell<FollowerStatus>,
    pub schedule: RefCell<Schedule>,
}

/// The state of periodic work, which outlives sessions. Deadlines are on the monotonic clock.
#[derive(Default)]
pub(super) struct Schedule {
    /// The snapshot from which the end of the log can be restored.
    pub snapshot: Option<Snapshot>,
    pub hash_due: Duration,
    pub auth_due: Duration,
    pub retention_due: Duration,
    /// Objects that retention found unusable.
    pub unusable: Vec<ObjectError>,
    /// Whether the store was tested for conditional writes.
    pub is_store_probed: bool,
}

/// The state of one watch, and of the log that it feeds.
pub(super) struct Session {
    pub buffer: Buffer,
    /// The last segment in the store. `None` until a new run has its first one.
    pub durable: Option<Head>,
    /// The number of items that the watch has delivered.
    pub deliveries: u64,
    /// Leases whose TTL is recorded, or is in `lookups`.
    pub known_leases: BTreeSet<i64>,
    pub lookups: VecDeque<i64>,
    /// Whether the watch has ended, so that the writer only drains the buffer.
    pub is_closed: bool,
}

/// The result of a linearizable read.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub cluster_id: u64,
    pub revision: i64,
    /// The time before the read. No later revision had been committed then.
    pub time: Timestamp,
}

impl Context {
    pub fn host(&self) -> &dyn Host {
        &*self.archive.host
    }

    /// Logs and counts a failure that will be retried.
    pub fn report(&self, message: &str, error: &Error) {
        let mut status = self.status.borrow_mut();
        match error {
            Error::Cluster(_) | Error::Snapshot(_) => status.cluster_failures += 1,
            _ => status.store_failures += 1,
        }
        drop(status);
        self.host().log(Level::Warning, message, &[("error", &error.to_string())]);
    }

    pub fn set_snapshot(&self, snapshot: Option<Snapshot>) {
        self.status.borrow_mut().snapshot =
            snapshot.as_ref().map(|s| Timestamp(s.manifest.time_ms));
        self.schedule.borrow_mut().snapshot = snapshot;
    }

    /// Updates the status from a session.
    pub fn publish(&self, session: &Session) {
        let mut status = self.status.borrow_mut();
        status.buffered_bytes = session.buffer.bytes() as u64;
        let Some(Head { timeline, header: saved, .. }) = &session.durable else { return };
        let buffered = session.buffer.header();
        let header = if buffered.last_revision == saved.last_revision { buffered } else { saved };
        (status.timeline, status.revision) = (*timeline, header.last_revision);
        status.confirmed = Timestamp(header.confirmed_ms);
    }

    async fn read_at(&self, revision: i64) -> Result<pb::ResponseHeader, ClusterError> {
        let key = Bytes::from_static(&[0]);
        let request = pb::RangeRequest { key, revision, count_only: true, ..Default::default() };
        Ok(self.cluster.range(request).await?.header.unwrap_or_default())
    }

    pub async fn position(&self) -> Result<Position, ClusterError> {
        let time = self.host().now();
        let pb::ResponseHeader { cluster_id, revision, .. } = self.read_at(0).await?;
        Ok(Position { cluster_id, revision, time })
    }

    pub async fn is_compacted(&self, revision: i64) -> Result<bool, ClusterError> {
        match self.read_at(revision.max(1)).await {
            Err(ClusterError::Compacted) => Ok(true),
            other => other.map(|_| false),
        }
    }

    /// The compacted revision, which is between `known` and `current`. No RPC returns it cheaply,
    /// so a change is located by a binary search.
    pub async fn compacted(&self, known: i64, current: i64) -> Result<i64, ClusterError> {
        if !self.is_compacted(known.min(current)).await? {
            return Ok(known);
        }
        let (mut gone, mut readable) = (known.max(1), current);
        while readable - gone > 1 {
            let middle = gone + (readable - gone) / 2;
            *(if self.is_compacted(middle).await? { &mut gone } else { &mut readable }) = middle;
        }
        Ok(readable)
    }

    /// One attempt to create an object. `Some(false)`: another writer has created it. `None`: the
    /// outcome is unknown.
    pub async fn try_create(&self, name: Name, object: &Bytes) -> Option<bool> {
        let attempt = async {
            if self.archive.create(name, object.clone()).await? {
                return Ok(Some(true));
            }
            // The existing object may be ours, from an attempt whose response was lost.
            Ok(self.archive.read_sealed(name).await?.map(|existing| existing == *object))
        };
        let outcome = attempt.await.unwrap_or_else(|error| {
            self.report("an upload failed, and is retried", &error);
            None
        });
        if outcome == Some(true) {
            self.status.borrow_mut().uploaded_bytes += object.len() as u64;
        }
        outcome
    }

    /// Retries until the object exists. Returns whether it is ours.
    pub async fn create(&self, name: Name, object: &Bytes) -> bool {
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
