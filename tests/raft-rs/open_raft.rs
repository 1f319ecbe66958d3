//! A group of openraft nodes, on a runtime with one thread. A message is a call of its receiver.
//!
//! A batch ends when the leader has applied it. Only the end of a round waits for the followers.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::{
    EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage, RaftSnapshotBuilder,
    RaftStateMachine,
};
use openraft::{Config, EntryPayload, ServerState, SnapshotPolicy};
use tokio::runtime::Runtime;

use crate::{Group, LOG_ENTRIES_MAX, VOTERS};

#[derive(Clone, Debug)]
struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(Types: D = Command, R = ());

type Raft = openraft::Raft<Types, Counter>;

pub(crate) struct Nodes {
    network: Network,
    leader: Raft,
    applied_bytes: Arc<AtomicU64>,
    runtime: Runtime,
}

impl Group for Nodes {
    fn elect() -> Nodes {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime");

        let network = Network::default();
        let applied_bytes = Arc::<AtomicU64>::default();
        let config =
            Config { snapshot_policy: SnapshotPolicy::Never, enable_elect: false, ..Config::default() };

        let leader = runtime.block_on(async {
            for id in VOTERS {
                let counter = Counter(applied_bytes.clone());
                let node = Raft::new(id, config.clone().into(), network.clone(), Log::default(), counter);

                let node = node.await.expect("a valid configuration");
                network.0.lock().unwrap().insert(id, node);
            }

            let leader = network.node(VOTERS[0]);
            let voters = BTreeMap::from(VOTERS.map(|id| (id, BasicNode::default())));
            leader.initialize(voters).await.expect("a new group");
            leader.wait(None).state(ServerState::Leader, "").await.expect("an election");
            leader.wait(None).applied_index_at_least(Some(1), "").await.expect("a first commit");
            leader
        });

        Nodes { network, leader, applied_bytes, runtime }
    }

    fn replicate(&mut self, payload: &Bytes, count: u64) {
        let commands = (0..count).map(|_| Command(payload.clone()));

        self.runtime.block_on(async {
            let results = self.leader.client_write_many(commands, Default::default()).await;
            let mut results = results.expect("the leader runs");

            while let Some(result) = results.next().await {
                result.expect("the leader runs").expect("the leader takes proposals");
            }
        });
    }

    fn applied_bytes(&self) -> u64 {
        self.runtime.block_on(async {
            let metrics = self.leader.wait(None).metrics(|_| true, "").await;
            let last = metrics.expect("the leader runs").last_log_index;

            for node in VOTERS.map(|id| self.network.node(id)) {
                node.wait(None).applied_index_at_least(last, "").await.expect("the last entry");
            }
        });

        self.applied_bytes.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Default)]
struct Network(Arc<Mutex<BTreeMap<u64, Raft>>>);

impl Network {
    fn node(&self, id: u64) -> Raft {
        self.0.lock().unwrap()[&id].clone()
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _node: &BasicNode) -> Link {
        Link(self.node(target))
    }
}

struct Link(Raft);

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(self.0.append_entries(request).await.map_err(|error| Unreachable::new(&error))?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.0.vote(request).await.map_err(|error| Unreachable::new(&error))?)
    }

    async fn full_snapshot(
        &mut self,
        _vote: VoteOf<Types>,
        _snapshot: SnapshotOf<Types, ()>,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("no snapshot is taken")
    }
}

/// It drops old entries by itself, so that the group needs no snapshots.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<LogContent>>);

#[derive(Default)]
struct LogContent {
    vote: Option<VoteOf<Types>>,
    first_index: u64,
    entries: VecDeque<EntryOf<Types>>,
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let log = self.0.lock().unwrap();
        let position = |bound: Bound<&u64>| bound.map(|index| (index - log.first_index) as usize);

        let positions = (position(range.start_bound()), position(range.end_bound()));
        Ok(log.entries.range(positions).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.lock().unwrap().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last_log_id = self.0.lock().unwrap().entries.back().map(|entry| entry.log_id);

        Ok(LogState { last_purged_log_id: None, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.lock().unwrap().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let mut log = self.0.lock().unwrap();
        log.entries.extend(entries);

        let excess = log.entries.len().saturating_sub(LOG_ENTRIES_MAX as usize);
        log.entries.drain(..excess);
        log.first_index += excess as u64;

        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, _last: Option<LogIdOf<Types>>) -> io::Result<()> {
        unreachable!("the leader never changes")
    }

    async fn purge(&mut self, _last: LogIdOf<Types>) -> io::Result<()> {
        unreachable!("no snapshot is taken")
    }
}

/// Counts the bytes that are applied.
#[derive(Clone)]
struct Counter(Arc<AtomicU64>);

impl RaftStateMachine<Types> for Counter {
    type SnapshotData = ();
    type SnapshotBuilder = Counter;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let mut bytes = 0;

        while let Some((entry, responder)) = entries.next().await.transpose()? {
            if let EntryPayload::Normal(Command(payload)) = entry.payload {
                bytes += payload.len() as u64;
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }

        self.0.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Counter {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        unreachable!("no snapshot is taken")
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

impl RaftSnapshotBuilder<Types> for Counter {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        unreachable!("no snapshot is taken")
    }
}
