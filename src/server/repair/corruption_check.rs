//! The default corruption check: each member compares its data with its peers'.
//!
//! Raft keeps replicas identical only as long as each one retains what it has stored. A restored
//! old copy of a data directory, or a disk that returns wrong bytes, can leave members with
//! different data at the same revision. Nothing else would detect that.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{Method, Node, NodeInput, Time};
use norn_storage::REMEDY;

use super::comparison::{self, Comparison, Peer, Verdict};
use super::contradiction;
use super::data_hash::{self, HashVerdict, Summary};
use crate::event_loop::{Core, Phase};
use crate::platform::runtime::time;

/// How often to check whether a comparison is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which the peers apply what this member has applied.
const SETTLE_PAUSE: Duration = Duration::from_millis(200);
/// Interval between two comparisons with peers that stay connected.
const COMPARE_INTERVAL_MS: u64 = 300_000;
/// Pause after a comparison that has left a question open, as one does during a compaction.
const RETRY_PAUSE_MS: u64 = 2_000;
/// The pause after a comparison is at least this many times as long as its work. So the routine
/// comparisons of a large store take a thousandth of the time, those with a cause a fiftieth, and
/// those that must decide about a known difference a fifth.
const ROUTINE_PAUSE_FACTOR: u64 = 1_000;
const URGENT_PAUSE_FACTOR: u64 = 50;
const DECIDING_PAUSE_FACTOR: u64 = 5;
/// The work is estimated from the store's size, because its duration includes waits for peers.
const HASHED_BYTES_PER_MS: u64 = 500_000;
/// Comparisons after which an imported store is served although they have left a question open.
const IMPORT_COMPARISONS_MAX: usize = 5;
/// Pause after an attempt to replace the store, which costs a peer a snapshot.
const REPAIR_RETRY: Duration = Duration::from_secs(10);

/// The last comparison with one peer.
struct PeerResult {
    at: Time,
    differs: bool,
}

/// What a member knows from its comparisons so far.
#[derive(Default)]
struct History {
    peers: BTreeMap<u64, PeerResult>,
    /// When the last comparison began and ended, and what it found.
    began_at: Time,
    ended_at: Time,
    verdict: Option<Verdict>,
    /// The number of [copies](crate::event_loop::provenance::Provenance::copies) at its start.
    copies: u64,
}

impl History {
    fn is_due(&self, core: &Core, peers: &[Peer]) -> bool {
        let has_stopped = core.with_node(|node| node.is_contradicted());
        let connected_at = |id| core.with_node(|node| node.active_since(id)).unwrap_or_default();

        // A result holds only while the peer stays connected, because it may return with other
        // data.
        let is_new = |peer: &Peer| connected_at(peer.id) >= self.began_at;
        let is_known = |peer: &Peer| {
            self.peers.get(&peer.id).is_some_and(|result| result.at > connected_at(peer.id))
        };
        let is_settled = peers.iter().all(is_known) && !has_stopped;

        let work_ms = core.with_node(|node| node.db_bytes().1) / HASHED_BYTES_PER_MS;
        let differs = self.peers.values().any(|result| result.differs);
        let urgent_ms = work_ms * if differs { DECIDING_PAUSE_FACTOR } else { URGENT_PAUSE_FACTOR };
        let routine_ms = COMPARE_INTERVAL_MS.max(work_ms * ROUTINE_PAUSE_FACTOR);

        let pause_ms = match self.verdict {
            // A wrong member serves until the second verdict.
            Some(Verdict::Contradicted(_)) if !has_stopped => 0,
            _ if peers.iter().any(is_new) => urgent_ms,
            _ if self.copies != core.repairs.provenance.copies() => urgent_ms,
            Some(Verdict::Confirmed) if !comparison::asks_all(core) => routine_ms,
            _ if is_settled => routine_ms,
            _ => RETRY_PAUSE_MS.max(urgent_ms),
        };
        core.now().since(self.ended_at) >= pause_ms
    }

    /// Compares the data with the peers', and acts on the verdict, short of a repair. Returns
    /// `None` if this member cannot catch up.
    async fn compare(&mut self, core: &Core, peers: &[Peer]) -> Option<Comparison> {
        let provenance = &core.repairs.provenance;
        let copies = provenance.copies();
        let start = catch_up(core).await?;

        self.began_at = core.now();
        let comparison = comparison::compare(core, peers, &start).await;
        self.ended_at = core.now();

        if std::mem::replace(&mut self.copies, copies) != copies {
            self.peers.clear();
        }
        for (id, differs) in comparison.results() {
            self.peers.insert(id, PeerResult { at: self.ended_at, differs });
        }

        let verdict = comparison.verdict();
        let previous = self.verdict.replace(verdict.clone());
        let was_contradicted = matches!(previous, Some(Verdict::Contradicted(_)));
        let has_stopped = core.with_node(Node::is_contradicted);

        match &verdict {
            Verdict::Confirmed if has_stopped => contradiction::resume_serving(core),
            Verdict::Contradicted(majority)
                if was_contradicted && !has_stopped && core.with_node(Node::has_leader) =>
            {
                contradiction::stop_serving(core, majority).await;
            }
            _ => {}
        }

        let is_unanimous = core.with_node(|node| comparison.is_unanimous(node));
        if is_unanimous || verdict == Verdict::Confirmed {
            provenance.record_confirmation(is_unanimous && copies == provenance.copies()).await;
        }

        core.repairs.hash_mismatches.set(self.count_mismatches(core));
        Some(comparison)
    }

    /// The number of present members that differed when they were last compared.
    fn count_mismatches(&mut self, core: &Core) -> usize {
        self.peers.retain(|id, _| core.with_node(|node| node.members().member(*id).is_some()));

        // A confirmed follower has not asked all peers, so it leaves the report to the leader.
        if self.verdict == Some(Verdict::Confirmed) && !comparison::asks_all(core) {
            self.peers.clear();
        }
        self.peers.values().filter(|result| result.differs).count()
    }
}

/// Runs the check for the lifetime of the server.
pub(crate) async fn run(core: Rc<Core>) {
    let mut history = History::default();

    if core.repairs.provenance.is_import() {
        compare_import(&core, &mut history).await;
        core.repairs.provenance.set_compared();
    }

    loop {
        time::sleep(POLL_INTERVAL).await;
        core.repairs.hash_mismatches.set(history.count_mismatches(&core));

        // Without a leader, the peers may have another log. Then this member may have the only copy
        // of its data, and only an operator can choose.
        let peers = comparison::comparable_peers(&core);
        let has_leader = || core.with_node(|node| node.has_leader());
        if peers.is_empty() || !has_leader() || !history.is_due(&core, &peers) {
            continue;
        }

        let Some(comparison) = history.compare(&core, &peers).await else { continue };
        if let Verdict::Contradicted(majority) = comparison.verdict()
            && core.with_node(Node::is_contradicted)
        {
            contradiction::repair(&core, &majority).await;
            time::sleep(REPAIR_RETRY).await;
        }
    }
}

/// Compares a store that was imported from etcd, until it is confirmed or contradicted, or nothing
/// more can be learnt from its peers.
async fn compare_import(core: &Core, history: &mut History) {
    // This cannot fail, because `core` owns the sender.
    let _ = core.phase().wait_for(|phase| *phase != Phase::Starting).await;

    for _ in 0..IMPORT_COMPARISONS_MAX {
        let members = core.with_node(|node| comparison::comparable_members(node).count());
        if members == 0 || core.with_node(Node::is_contradicted) {
            return;
        }

        let peers = comparison::comparable_peers(core);
        let Some(comparison) = history.compare(core, &peers).await else { continue };

        let compared = comparison.results().count();
        let differs = comparison.results().any(|(_, differs)| differs);
        match comparison.verdict() {
            Verdict::Confirmed => return,
            Verdict::Undecided if compared == members => return,
            Verdict::Undecided if differs => time::sleep(POLL_INTERVAL).await,
            Verdict::Undecided if compared > 0 && compared == peers.len() => return,
            Verdict::Undecided | Verdict::Contradicted(_) => {}
        }
    }

    // A first contradiction in the last attempt still gets its second verdict.
    if matches!(history.verdict, Some(Verdict::Contradicted(_))) {
        history.compare(core, &comparison::comparable_peers(core)).await;
    }
}

/// Returns the state from which a comparison starts. After a start, the store lacks entries until a
/// leader has committed them again, and a comparison without those would confirm the member too
/// early.
async fn catch_up(core: &Core) -> Option<Summary> {
    core.call(Method::Barrier, Bytes::new()).await.ok()?;

    let start = Summary::of(core);
    time::sleep(SETTLE_PAUSE).await;
    Some(start)
}

/// Compares a store that was rebuilt from the WAL with the peers' stores, before the member serves
/// clients. One peer that agrees is enough. Returns false, and stops the node, if all peers that
/// can be compared differ.
pub(crate) async fn verify_rebuilt_store(core: &Rc<Core>) -> bool {
    let mut differing = Vec::new();
    for Peer { id, urls, .. } in comparison::comparable_peers(core) {
        let fetched = data_hash::fetch_from_member(core, &urls, 0).await;
        let Some(theirs) = fetched.ok().filter(|theirs| !theirs.is_old) else { continue };

        // Under load the peer is ahead. A read barrier brings this member to its revision.
        let _ = core.call(Method::Barrier, Bytes::new()).await;
        let Ok(ours) = data_hash::local_hash(core, theirs.revision).await else { continue };

        match ours.compare(&theirs) {
            HashVerdict::Different => differing.push(format!("{id:x}")),
            HashVerdict::Equal => {
                let id = format!("{id:x}");
                core.log.info(
                    "the rebuilt store matches a peer's",
                    &[("remote-peer-id", (&id).into())],
                );
                return true;
            }
            HashVerdict::CompactedDifferently | HashVerdict::Inconclusive => {}
        }
    }

    if differing.is_empty() {
        core.log.info("no peer's hash can be compared with the rebuilt store", &[]);
        return true;
    }

    let dir = core.data_dir().display();
    let peers = differing.join(", ");
    let reason = format!(
        "{dir}: the store that was rebuilt from the write-ahead log differs from that of {peers}; keep a copy of the directory, and {REMEDY}"
    );
    core.enqueue(NodeInput::DataLost { reason });
    false
}
