//! The default corruption check: each member compares its data with its peers'.
//!
//! Raft keeps replicas identical only as long as each one retains what it has stored. A restored
//! old copy of a data directory, or a disk that returns wrong bytes, can leave members with
//! different data at the same revision. Nothing else would detect that.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{Method, NodeInput, Time};
use norn_storage::REMEDY;

use super::comparison::{self, Comparison, Peer, Verdict};
use super::contradiction;
use super::data_hash::{self, HashVerdict, Summary};
use crate::event_loop::Core;
use crate::platform::runtime::time;

/// How often to check whether a comparison is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which the peers apply what this member has applied.
const SETTLE_PAUSE: Duration = Duration::from_millis(200);
/// Interval between two comparisons with peers that stay connected.
const COMPARE_INTERVAL_MS: u64 = 300_000;
/// Pause after a comparison that has left a question open, as one does during a compaction.
const RETRY_PAUSE_MS: u64 = 2_000;
/// The pause after a comparison is at least this many times as long as it took. So the routine
/// comparisons of a large store take a thousandth of the time, and those with a cause a fiftieth.
const ROUTINE_PAUSE_FACTOR: u64 = 1_000;
const URGENT_PAUSE_FACTOR: u64 = 50;
/// The longest of those pauses. A comparison may have taken long only because its host was busy.
const ROUTINE_PAUSE_MS_MAX: u64 = 24 * 3_600_000;
const URGENT_PAUSE_MS_MAX: u64 = 600_000;
/// Largest store that is hashed in so little time that a comparison only waits for the network.
const SMALL_STORE_BYTES: u64 = 4 << 20;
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
    /// The work of the last comparison, as a time.
    cost_ms: u64,
}

/// The pauses before an urgent and before a routine comparison, if the last has taken `cost_ms`.
fn pauses_after(cost_ms: u64) -> (u64, u64) {
    let urgent_ms = (cost_ms * URGENT_PAUSE_FACTOR).min(URGENT_PAUSE_MS_MAX);
    let routine_ms =
        (cost_ms * ROUTINE_PAUSE_FACTOR).clamp(COMPARE_INTERVAL_MS, ROUTINE_PAUSE_MS_MAX);

    (urgent_ms, routine_ms)
}

impl History {
    fn is_due(&self, core: &Core, peers: &[Peer]) -> bool {
        let is_leader = core.with_node(|node| node.is_leader());
        let has_stopped = core.with_node(|node| node.is_contradicted());
        let connected_at = |id| core.with_node(|node| node.active_since(id)).unwrap_or_default();

        // A result holds only while the peer stays connected, because it may return with other
        // data.
        let is_new = |peer: &Peer| connected_at(peer.id) >= self.began_at;
        let is_known = |peer: &Peer| {
            self.peers.get(&peer.id).is_some_and(|result| result.at > connected_at(peer.id))
        };
        let is_settled = peers.iter().all(is_known) && !has_stopped;

        let (urgent_ms, routine_ms) = pauses_after(self.cost_ms);
        let pause_ms = match self.verdict {
            // A wrong member serves until the second verdict.
            Some(Verdict::Contradicted(_)) if !has_stopped => 0,
            _ if peers.iter().any(is_new) => urgent_ms,
            Some(Verdict::Confirmed) if !is_leader => routine_ms,
            _ if is_settled => routine_ms,
            _ => RETRY_PAUSE_MS.max(urgent_ms),
        };
        core.now().since(self.ended_at) >= pause_ms
    }

    /// Records a comparison that has just ended. Returns the verdict of the one before.
    fn record(&mut self, core: &Core, began_at: Time, comparison: &Comparison) -> Option<Verdict> {
        let now = core.now();
        let is_small = core.with_node(|node| node.db_bytes().1) <= SMALL_STORE_BYTES;
        self.cost_ms = if is_small { 0 } else { now.since(began_at) };

        self.began_at = began_at;
        self.ended_at = now;

        for (id, differs) in comparison.results() {
            self.peers.insert(id, PeerResult { at: now, differs });
        }
        self.verdict.replace(comparison.verdict())
    }

    /// The number of present members that differed when they were last compared.
    fn count_mismatches(&mut self, core: &Core) -> usize {
        self.peers.retain(|id, _| core.with_node(|node| node.members().member(*id).is_some()));

        // A confirmed follower has not asked all peers, so it leaves the report to the leader.
        let is_leader = core.with_node(|node| node.is_leader());
        if self.verdict == Some(Verdict::Confirmed) && !is_leader {
            self.peers.clear();
        }
        self.peers.values().filter(|result| result.differs).count()
    }
}

/// Runs the check for the lifetime of the server.
pub(crate) async fn run(core: Rc<Core>) {
    let mut history = History::default();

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

        let Some(start) = catch_up(&core).await else { continue };

        let began_at = core.now();
        let comparison = comparison::compare(&core, &peers, &start).await;
        let previous = history.record(&core, began_at, &comparison);

        let was_contradicted = matches!(previous, Some(Verdict::Contradicted(_)));
        let has_stopped = core.with_node(|node| node.is_contradicted());
        match comparison.verdict() {
            Verdict::Confirmed if has_stopped => contradiction::resume_serving(&core),
            Verdict::Contradicted(majority)
                if has_stopped || (was_contradicted && has_leader()) =>
            {
                if !has_stopped {
                    contradiction::stop_serving(&core, &majority);
                }
                core.repairs.hash_mismatches.set(history.count_mismatches(&core));

                contradiction::repair(&core, &majority).await;
                time::sleep(REPAIR_RETRY).await;
            }
            _ => {}
        }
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
        let Ok(theirs) = data_hash::fetch_from_member(core, &urls, 0).await else { continue };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stalled_comparison_does_not_postpone_the_next_for_weeks() {
        assert_eq!(pauses_after(100), (5_000, COMPARE_INTERVAL_MS));
        assert_eq!(pauses_after(3_600_000), (600_000, 86_400_000));
    }
}
