//! A cluster as a client sees it: with latency, outages, broken and stalled streams, and members
//! that lag.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use norn_archive::ports::{Cluster, ClusterError, ClusterFuture, SnapshotStream, WatchStream};
use norn_mvcc::{KeyValue, Revision};
use norn_proto::{etcdserverpb as pb, mvccpb};

use crate::database::Database;
use crate::executor::Sim;

pub(crate) struct Members {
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
    /// The time that a lookup of a TTL takes.
    pub lookup_ms: Cell<u64>,
    pub refuses_snapshots: Cell<bool>,
    pub refuses_hashes: Cell<bool>,
    /// A read of more keys fails, as one of large values does.
    pub response_keys_max: Cell<usize>,
    /// The most bytes of values in a response to a read.
    pub largest_response: Cell<usize>,
    /// The longest time between two responses of a watch.
    pub poll_ms_max: Cell<u64>,
    /// The time for which each new watch is silent, as while a member prepares a large response.
    pub silence_ms: Cell<u64>,
    /// For each open watch, the time at which it was last read.
    watches: RefCell<Vec<Weak<Cell<u64>>>>,
    pub endpoints: OnceCell<Vec<(String, Box<dyn Cluster>)>>,
}

#[derive(Clone)]
pub(crate) struct SimCluster(pub Rc<Members>);

impl std::ops::Deref for SimCluster {
    type Target = Members;

    fn deref(&self) -> &Members {
        &self.0
    }
}

impl SimCluster {
    pub(crate) fn new(sim: &Rc<Sim>, database: Database) -> SimCluster {
        SimCluster(Rc::new(Members {
            sim: sim.clone(),
            database: RefCell::new(database),
            down_until: Cell::new(0),
            connection: Cell::new(0),
            stalled_before: Cell::new(0),
            stale_snapshot: RefCell::new(None),
            hides_leases: Cell::new(false),
            lookup_ms: Cell::new(0),
            refuses_snapshots: Cell::new(false),
            refuses_hashes: Cell::new(false),
            response_keys_max: Cell::new(usize::MAX),
            largest_response: Cell::new(0),
            poll_ms_max: Cell::new(80),
            silence_ms: Cell::new(0),
            watches: RefCell::default(),
            endpoints: OnceCell::new(),
        }))
    }

    pub(crate) fn is_down(&self) -> bool {
        self.sim.now_ms() < self.down_until.get()
    }

    /// The longest time for which an open watch has not been read.
    pub(crate) fn unread_ms(&self) -> u64 {
        let read_ms =
            self.watches.borrow().iter().filter_map(Weak::upgrade).map(|at| at.get()).min();
        read_ms.map_or(0, |read_ms| self.sim.now_ms() - read_ms)
    }

    /// Breaks all streams, and refuses requests for `ms`.
    pub(crate) fn fail(&self, ms: u64) {
        self.connection.set(self.connection.get() + 1);
        self.down_until.set(self.sim.now_ms() + ms);
    }

    fn check(&self, connection: u64) -> Result<(), ClusterError> {
        if self.is_down() || connection != self.connection.get() {
            Err(ClusterError::Unavailable("connection reset".to_owned()))
        } else {
            Ok(())
        }
    }

    fn call<'a, T: 'a>(
        &'a self,
        serve: impl FnOnce(&mut Database) -> Result<T, ClusterError> + 'a,
    ) -> ClusterFuture<'a, T> {
        Box::pin(async move {
            self.sim.delay(1..10).await;
            self.check(self.connection.get())?;
            let response = serve(&mut self.database.borrow_mut());
            self.sim.delay(1..10).await;
            response
        })
    }
}

fn header(database: &Database) -> Option<pb::ResponseHeader> {
    let cluster_id = database.cluster_id;
    let revision = database.store.current();
    Some(pb::ResponseHeader { cluster_id, revision, ..Default::default() })
}

fn read(database: &Database, request: &pb::RangeRequest) -> pb::RangeResponse {
    let mut response = pb::RangeResponse { header: header(database), ..Default::default() };
    if request.count_only {
        return response;
    }
    let at = if request.revision == 0 { database.store.current() } else { request.revision };
    let is_selected = |key: &Bytes| match &request.range_end[..] {
        [] => *key == request.key,
        [0] => !key.is_empty() && *key >= request.key,
        _ => (&request.key..&request.range_end).contains(&key),
    };
    let kvs = database.kept.keys_at(at).into_values().filter(|kv| is_selected(&kv.key));
    for KeyValue { key, create_revision, mod_revision, version, value, lease } in kvs {
        let kv = mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease };
        response.kvs.push(kv);
    }
    response.more = (1..response.kvs.len() as i64).contains(&request.limit);
    response.kvs.truncate(if response.more { request.limit as usize } else { usize::MAX });
    response
}

/// Applies one nested transaction of an undo, on a cluster without other writers.
fn write(database: &mut Database, sim: &Sim, op: &pb::RequestOp) -> pb::ResponseOp {
    use pb::request_op::Request;
    let Some(Request::RequestTxn(txn)) = &op.request else { panic!("{op:?}") };
    match txn.success[0].request.clone() {
        Some(Request::RequestPut(put)) => {
            database.apply(sim, put.key, Some((put.value, put.lease)));
        }
        Some(Request::RequestDeleteRange(delete)) => database.apply(sim, delete.key, None),
        other => panic!("{other:?}"),
    }
    let response = pb::TxnResponse { succeeded: true, ..Default::default() };
    pb::ResponseOp { response: Some(pb::response_op::Response::ResponseTxn(response)) }
}

fn future_revision() -> ClusterError {
    ClusterError::Rejected("required revision is a future revision".to_owned())
}

impl Cluster for SimCluster {
    fn range(&self, request: pb::RangeRequest) -> ClusterFuture<'_, pb::RangeResponse> {
        self.call(move |database| match request.revision {
            at if at > database.store.current() => Err(future_revision()),
            at if at > 0 && at < database.store.compacted() => Err(ClusterError::Compacted),
            _ => Some(read(database, &request))
                .inspect(|response| {
                    let bytes = response.kvs.iter().map(|kv| kv.value.len()).sum();
                    self.largest_response.set(self.largest_response.get().max(bytes));
                })
                .filter(|response| response.kvs.len() <= self.response_keys_max.get())
                .ok_or(ClusterError::TooLarge("message larger than max".to_owned())),
        })
    }

    fn txn(&self, request: pb::TxnRequest) -> ClusterFuture<'_, pb::TxnResponse> {
        self.call(move |database| {
            let responses = request.success.iter().map(|op| write(database, &self.sim, op));
            Ok(pb::TxnResponse { responses: responses.collect(), ..Default::default() })
        })
    }

    fn granted_ttl(&self, lease: i64) -> ClusterFuture<'_, Option<i64>> {
        Box::pin(async move {
            self.sim.delay(self.lookup_ms.get()..self.lookup_ms.get() + 1).await;
            let is_shown = !self.hides_leases.get();
            self.call(|database| Ok(database.leases.get(&lease).copied().filter(|_| is_shown)))
                .await
        })
    }

    fn status(&self) -> ClusterFuture<'_, pb::StatusResponse> {
        self.call(|database| {
            let header = header(database);
            let raft_index = database.raft_index;
            Ok(pb::StatusResponse { header, raft_index, ..Default::default() })
        })
    }

    fn hash_kv(&self, revision: i64) -> ClusterFuture<'_, pb::HashKvResponse> {
        self.call(move |database| match database.kept.hash(&database.store, revision) {
            _ if self.refuses_hashes.get() => Err(ClusterError::Rejected("denied".to_owned())),
            Ok(hash) => {
                let compact_revision = hash.compact_revision;
                let hash = hash.hash;
                Ok(pb::HashKvResponse { hash, compact_revision, ..Default::default() })
            }
            Err(norn_mvcc::Error::Compacted) => Err(ClusterError::Compacted),
            Err(_) => Err(future_revision()),
        })
    }

    fn auth_status(&self) -> ClusterFuture<'_, pb::AuthStatusResponse> {
        self.call(|database| {
            database.raft_index += 1;
            Ok(pb::AuthStatusResponse {
                enabled: database.is_auth_enabled,
                auth_revision: database.auth_revision,
                ..Default::default()
            })
        })
    }

    fn member_list(&self) -> ClusterFuture<'_, pb::MemberListResponse> {
        let member = |number| pb::Member {
            peer_ur_ls: vec![format!("http://n{number}:2380")],
            ..Default::default()
        };

        self.call(move |database| {
            let members = (0..=database.added_members).map(member).collect();
            Ok(pb::MemberListResponse { members, ..Default::default() })
        })
    }

    fn snapshot(&self) -> ClusterFuture<'_, Box<dyn SnapshotStream>> {
        self.call(|database| {
            if self.refuses_snapshots.get() {
                return Err(ClusterError::Rejected("denied".to_owned()));
            }
            let rest = self.stale_snapshot.take().unwrap_or_else(|| database.snapshot());
            let cluster = self.clone();
            let connection = self.connection.get();
            Ok(Box::new(Download { cluster, connection, rest }) as Box<dyn SnapshotStream>)
        })
    }

    fn watch(&self, start_revision: i64) -> Box<dyn WatchStream> {
        let read_ms = Rc::new(Cell::new(self.sim.now_ms()));
        self.watches.borrow_mut().push(Rc::downgrade(&read_ms));
        Box::new(Watch {
            read_ms,
            cluster: self.clone(),
            connection: self.connection.get(),
            opened: self.sim.now_ms(),
            next_revision: start_revision,
            wants_progress: false,
            responses: VecDeque::from([pb::WatchResponse { created: true, ..Default::default() }]),
        })
    }

    fn switch_member(&self) {}

    fn endpoints(&self) -> &[(String, Box<dyn Cluster>)] {
        self.endpoints.get().map_or(&[], Vec::as_slice)
    }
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
    read_ms: Rc<Cell<u64>>,
    next_revision: i64,
    wants_progress: bool,
    responses: VecDeque<pb::WatchResponse>,
}

impl Watch {
    /// Queues the next revisions, in fragments that may end anywhere.
    fn fill(&mut self) {
        let database = self.cluster.database.borrow();
        let sim = &self.cluster.sim;
        let is_stalled = self.opened < self.cluster.stalled_before.get()
            || sim.now_ms() < self.opened + self.cluster.silence_ms.get();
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
            let fragment = len < events.len();
            let events = events.drain(..len).collect();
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
                self.read_ms.set(self.cluster.sim.now_ms());
                self.cluster.sim.delay(1..self.cluster.poll_ms_max.get()).await;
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
