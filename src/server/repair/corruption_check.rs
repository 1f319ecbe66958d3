//! Periodic corruption check: the leader compares its KV hash with that of every other member and
//! logs an error on a mismatch.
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

use super::data_hash::{self, FetchHashError, HashVerdict};
use crate::event_loop::Core;
use crate::log::{Level, Value};
use crate::platform::runtime::time;

/// How often to check which members are connected and due for a comparison.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between comparisons with a member that stays connected. A member that reconnects is
/// compared immediately.
const COMPARE_INTERVAL_MS: u64 = 300_000;
/// Largest store that is hashed on demand, which costs some CPU time. Larger stores are compared by
/// the hashes that compaction computes anyway.
const HASHED_BYTES_MAX: u64 = 4 << 20;
/// Time after which a compaction on the leader is assumed to have finished on the other members
/// too.
const COMPACTION_SETTLE_MS: u64 = 60_000;
/// First version that computes the same hash. Older members use a different one.
const SAME_HASH_SINCE: (u64, u64) = (3, 6);

/// The last comparison with one member.
struct LastComparison {
    at: Time,
    revision: i64,
    differs: bool,
}

/// The leader's last compaction.
#[derive(Clone, Copy)]
struct Compaction {
    revision: i64,
    /// When the check first saw this revision.
    seen_at: Time,
}

/// Runs the check for the lifetime of the server, whenever this member is the leader.
pub(crate) async fn run(core: Rc<Core>) {
    let mut compared = BTreeMap::<u64, LastComparison>::new();
    let mut compaction = Compaction { revision: 0, seen_at: core.now() };
    loop {
        time::sleep(POLL_INTERVAL).await;

        let is_leader = core.with_node(|node| node.is_leader());
        let is_member = |id| core.with_node(|node| node.members().member(id).is_some());
        compared.retain(|id, _| is_leader && is_member(*id));
        core.repairs.hash_mismatches.set(compared.values().filter(|last| last.differs).count());
        if !is_leader {
            continue;
        }

        let compacted = core.with_node(|node| node.store().compacted());
        if compacted != compaction.revision {
            compaction = Compaction { revision: compacted, seen_at: core.now() };
        }
        let Some((revision, since)) = pick_revision(&core, compaction) else { continue };

        for (id, urls) in connected_members(&core, since) {
            // A comparison is valid only while the member stays connected.
            let connected_at = core.with_node(|node| node.active_since(id)).unwrap_or_default();
            let is_known = compared.get(&id).is_some_and(|last| {
                let is_recent = core.now().since(last.at) < COMPARE_INTERVAL_MS;
                last.at > connected_at && (is_recent || last.revision == revision)
            });
            if !is_known && let Some(differs) = compare(&core, id, &urls, revision).await {
                compared.insert(id, LastComparison { at: core.now(), revision, differs });
            }
        }
    }
}

/// Compares a store that was rebuilt from the WAL with the peers' stores, before the member serves
/// clients. One peer that agrees is enough. Returns false, and stops the node, if all peers that
/// can be compared differ.
pub(crate) async fn verify_rebuilt_store(core: &Rc<Core>) -> bool {
    let mut differing = Vec::new();
    for (id, urls) in connected_members(core, core.now()) {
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

fn is_cheap_to_hash(core: &Core) -> bool {
    core.with_node(|node| node.db_bytes().1 <= HASHED_BYTES_MAX)
}

/// Picks a revision that is cheap to compare. Members that have been connected since the returned
/// time can hash it cheaply too.
fn pick_revision(core: &Core, compaction: Compaction) -> Option<(i64, Time)> {
    let is_cheap = is_cheap_to_hash(core);
    core.with_node(|node| {
        let store = node.store();
        if is_cheap {
            return Some((store.current(), core.now()));
        }

        let Compaction { revision, seen_at } = compaction;
        let has_settled = core.now().since(seen_at) >= COMPACTION_SETTLE_MS;
        (has_settled && store.compaction_hash(revision).is_some()).then_some((revision, seen_at))
    })
}

/// The IDs and peer URLs of the members that compute the same hash, and have been connected at
/// least since `since`.
fn connected_members(core: &Core, since: Time) -> Vec<(u64, Vec<String>)> {
    core.with_node(|node| {
        let others = node.members().iter().filter(|member| member.id != node.id());
        let eligible = others.filter(|member| {
            let is_connected = node.active_since(member.id).is_some_and(|active| active <= since);
            is_connected && node.version_of(member.id) >= Some(SAME_HASH_SINCE)
        });
        eligible.map(|member| (member.id, member.peer_urls.clone())).collect()
    })
}

/// Compares hashes with one member and logs a mismatch. Returns whether there is one, or `None` if
/// no comparable hash was obtained.
async fn compare(core: &Rc<Core>, id: u64, urls: &[String], revision: i64) -> Option<bool> {
    let (theirs, revision) = match data_hash::fetch_from_member(core, urls, revision).await {
        Ok(theirs) => (theirs, revision),
        // A member that has lost writes never reaches the leader's revision.
        Err(FetchHashError::Refused { .. }) if is_cheap_to_hash(core) => {
            let theirs = data_hash::fetch_from_member(core, urls, 0).await.ok()?;
            (theirs, theirs.revision)
        }
        Err(_) => return None,
    };

    let ours = data_hash::local_hash(core, revision).await.ok()?;
    let verdict = ours.compare(&theirs);
    if verdict == HashVerdict::CompactedDifferently {
        return None;
    }

    let differs = verdict == HashVerdict::Different;
    if differs {
        let own = format!("{:x}", core.transport.id());
        let remedy = format!(
            "find the member that differs from the majority (nornctl endpoint hashkv --cluster \
             --rev {revision}), move its files aside, and replace it"
        );
        let fields = [
            ("revision", Value::Number(revision)),
            ("leader-id", Value::Text(&own)),
            ("leader-hash", Value::Text(&ours.hash.to_string())),
            ("member-id", Value::Text(&format!("{id:x}"))),
            ("member-hash", Value::Text(&theirs.hash.to_string())),
            ("remedy", (&remedy).into()),
        ];
        let text = "corrupt: members hold different data at the same revision";
        core.log.line(Level::Error, None, text, &fields);
    }
    Some(differs)
}
