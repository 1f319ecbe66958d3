//! A cluster as a client sees it: with latency, outages, broken and stalled streams, and members
//! that lag.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use norn_archive::ports::{Cluster, ClusterError, ClusterFuture, SnapshotStream, WatchStream};
use norn_mvcc::{KeyValue, Revision};
use norn_proto::{etcdserverpb as pb, mvccpb};

use crate::database::Database;
use crate::executor::Sim;

pub struct Members {
    sim: Rc<Sim>,
    pub database: RefCell<Database>,
    pub down_until: Cell<u64>,
    /// Streams break when this changes.
    pub connection: Cell<u64>,
    /// Watches that were opened before this time get no events, as on a partitioned member.
    pub stalled_before: Cell<u64>,
    /// The snapshot of a lagging member, which serves the next request.
    pub stale_snapshot: RefCell<Option<Bytes>>,
    /// Whether leases expire before their TTL can be read.
    pub hides_leases: Cell<bool>,
}

#[derive(Clone)]
pub struct SimCluster(pub Rc<Members>);

impl std::ops::Deref for SimCluster {
    type Target = Members;

    fn deref(&self) -> &Members {
        &self.0
    }
}

impl SimCluster {
    pub fn new(sim: &Rc<Sim>, database: Database) -> SimCluster {
        SimCluster(Rc::new(Members {
            sim: sim.clone(),
            database: RefCell::new(database),
            down_until: Cell::new(0),
            connection: Cell::new(0),
            stalled_before: Cell::new(0),
            stale_snapshot: RefCell::new(None),
            hides_leases: Cell::new(false),
        }))
    }

    pub fn is_down(&self) -> bool {
        self.sim.now_ms() < self.down_until.get()
    }

    /// Breaks all streams, and refuses requests for `ms`.
    pub fn fail(&self, ms: u64) {
        self.connection.set(self.connection.get() + 1);
        self.down_until.set(self.sim.now_ms() + ms);
    }

    fn check(&self, connection: u64) -> Result<(), ClusterError> {
        match self.is_down() || connection != self.connection.get() {
            true => Err(ClusterError::Unavailable("connection reset".to_owned())),
            false => Ok(()),
        }
    }

    fn call<'a, T: 'a>(
        &'a self,
        serve: impl FnOnce(&Database) -> Result<T, ClusterError> + 'a,
    ) -> ClusterFuture<'a, T> {
        Box::pin(async move {
            self.sim.delay(1..10).await;
            self.check(self.connection.get())?;
            let response = serve(&self.database.borrow());
            self.sim.delay(1..10).await;
            response
        })
    }
}

fn header(database: &Database) -> Option<pb::ResponseHeader> {
    let (cluster_id, revision) = (database.cluster_id, database.store.current());
    Some(pb::ResponseHeader { cluster_id, revision, ..Default::default() })
}

fn future_revision() -> ClusterError {
    ClusterError::Rejected("required revision is a future revision".to_owned())
}

impl Cluster for SimCluster {
    fn range(&self, request: pb::RangeRequest) -> ClusterFuture<'_, pb::RangeResponse> {
        assert!(request.count_only, "a follower reads no values");
        self.call(move |database| match request.revision {
            at if at > database.store.current() => Err(future_revision()),
            at if at > 0 && at < database.store.compacted() => Err(ClusterError::Compacted),
            _ => Ok(pb::RangeResponse { header: header(database), ..Default::default() }),
        })
    }

    fn txn(&self, request: pb::TxnRequest) -> ClusterFuture<'_, pb::TxnResponse> {
        panic!("a follower never writes to the cluster: {request:?}");
    }

    fn granted_ttl(&self, lease: i64) -> ClusterFuture<'_, Option<i64>> {
        self.call(move |database| {
            Ok(database.leases.get(&lease).copied().filter(|_| !self.hides_leases.get()))
        })
    }

    fn status(&self) -> ClusterFuture<'_, pb::StatusResponse> {
        self.call(|database| {
            let (header, raft_index) = (header(database), database.raft_index);
            Ok(pb::StatusResponse { header, raft_index, ..Default::default() })
        })
    }

    fn hash_kv(&self, revision: i64) -> ClusterFuture<'_, pb::HashKvResponse> {
        self.call(move |database| match database.kept.hash(&database.store, revision) {
            Ok(hash) => {
                let (hash, compact_revision) = (hash.hash, hash.compact_revision);
                Ok(pb::HashKvResponse { hash, compact_revision, ..Default::default() })
            }
            Err(norn_mvcc::Error::Compacted) => Err(ClusterError::Compacted),
            Err(_) => Err(future_revision()),
        })
    }

    fn auth_status(&self) -> ClusterFuture<'_, pb::AuthStatusResponse> {
        self.call(|database| {
            Ok(pb::AuthStatusResponse {
                auth_revision: database.auth_revision,
                ..Default::default()
            })
        })
    }

    fn snapshot(&self) -> ClusterFuture<'_, Box<dyn SnapshotStream>> {
        self.call(|database| {
            let rest = self.stale_snapshot.take().unwrap_or_else(|| database.snapshot());
            let (cluster, connection) = (self.clone(), self.connection.get());
            Ok(Box::new(Download { cluster, connection, rest }) as Box<dyn SnapshotStream>)
        })
    }

    fn watch(&self, start_revision: i64) -> Box<dyn WatchStream> {
        Box::new(Watch {
            cluster: self.clone(),
            connection: self.connection.get(),
            opened: self.sim.now_ms(),
            next_revision: start_revision,
            wants_progress: false,
            responses: VecDeque::from([pb::WatchResponse { created: true, ..Default::default() }]),
        })
    }

    fn switch_member(&self) {}
}

struct Download {
    cluster: SimCluster,
    connection: u64,
    rest: Bytes,
}

impl SnapshotStream for Download {
    fn next(&mut self) -> ClusterFuture<'_, Option<Bytes>> {
        Box::pin(async {
            let sim = &self.cluster.sim;
            sim.delay(1..40).await;
            self.cluster.check(self.connection)?;
            let len = self.rest.len().min(sim.draw(1..20_000) as usize);
            Ok((len > 0).then(|| self.rest.split_to(len)))
        })
    }
}

struct Watch {
    cluster: SimCluster,
    connection: u64,
    opened: u64,
    next_revision: i64,
    wants_progress: bool,
    responses: VecDeque<pb::WatchResponse>,
}

impl Watch {
    /// Queues the next revisions, in fragments that may end anywhere.
    fn fill(&mut self) {
        let (database, sim) = (self.cluster.database.borrow(), &self.cluster.sim);
        let is_stalled = self.opened < self.cluster.stalled_before.get();
        let response = pb::WatchResponse { header: header(&database), ..Default::default() };
        if is_stalled || self.next_revision > database.store.current() {
            let header =
                pb::ResponseHeader { revision: self.next_revision - 1, ..Default::default() };
            let progress = pb::WatchResponse { header: Some(header), ..response };
            return self
                .responses
                .extend(std::mem::take(&mut self.wants_progress).then_some(progress));
        }
        let compact_revision = database.store.compacted();
        if self.next_revision < compact_revision {
            return self.responses.push_back(pb::WatchResponse {
                canceled: true,
                compact_revision,
                ..response
            });
        }
        // A bump leaves revisions without records.
        let first = database.kept.0.range(Revision::new(self.next_revision, 0)..).next();
        let first = first.map_or(database.store.current(), |(revision, _)| revision.main);
        let end = (database.store.current() + 1).min(first + sim.draw(1..30) as i64);
        let records =
            database.kept.0.range(Revision::new(self.next_revision, 0)..Revision::new(end, 0));
        let mut events: Vec<mvccpb::Event> = records.map(event).collect();
        self.next_revision = end;
        while !events.is_empty() {
            let len = if sim.chance(70) {
                events.len()
            } else {
                sim.draw(0..events.len() as u64) as usize + 1
            };
            let (fragment, events) = (len < events.len(), events.drain(..len).collect());
            self.responses.push_back(pb::WatchResponse { fragment, events, ..response.clone() });
        }
    }
}

fn event((revision, (is_tombstone, record)): (&Revision, &(bool, Bytes))) -> mvccpb::Event {
    let KeyValue { key, create_revision, version, value, lease, .. } =
        KeyValue::decode(record).unwrap();
    let mod_revision = revision.main;
    let kv = mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease };
    mvccpb::Event { r#type: i32::from(*is_tombstone), kv: Some(kv), prev_kv: None }
}

impl WatchStream for Watch {
    fn next(&mut self) -> ClusterFuture<'_, pb::WatchResponse> {
        Box::pin(async {
            loop {
                self.cluster.sim.delay(1..80).await;
                self.cluster.check(self.connection)?;
                if self.responses.is_empty() {
                    self.fill();
                }
                if let Some(response) = self.responses.pop_front() {
                    return Ok(response);
                }
            }
        })
    }

    fn request_progress(&mut self) {
        self.wants_progress = true;
    }
}
