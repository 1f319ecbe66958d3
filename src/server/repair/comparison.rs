//! One comparison of this member's data with its peers', and the verdict that follows from it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_node::{Member, Method, Node, quorum};

use super::data_hash::{self, DataHash, HashVerdict, Summary};
use crate::event_loop::Core;
use crate::log::{Level, Value};

/// First version that computes the same hash. Older members use a different one.
const SAME_HASH_SINCE: (u64, u64) = (3, 6);
/// Time for a peer's hash, and the further time for each byte of the store: that of a slow disk.
const HASH_TIMEOUT: Duration = Duration::from_secs(5);
const HASHED_BYTES_PER_SECOND: u64 = 10 << 20;

pub(super) struct Peer {
    pub(super) id: u64,
    pub(super) urls: Vec<String>,
    is_voter: bool,
}

/// The other members that may compute the same hash. A version is not known right after a start.
pub(super) fn comparable_members(node: &Node) -> impl Iterator<Item = &Member> {
    node.members().iter().filter(|member| {
        member.id != node.id()
            && member.is_started()
            && node.version_of(member.id).is_none_or(|version| version >= SAME_HASH_SINCE)
    })
}

/// The [comparable members](comparable_members) that are connected. The leader comes first.
pub(super) fn comparable_peers(core: &Core) -> Vec<Peer> {
    core.with_node(|node| {
        let mut peers: Vec<Peer> = comparable_members(node)
            .filter(|member| node.active_since(member.id).is_some())
            .map(|member| Peer {
                id: member.id,
                urls: member.peer_urls.clone(),
                is_voter: !member.is_learner,
            })
            .collect();
        peers.sort_by_key(|peer| peer.id != node.raft().leader().0);
        peers
    })
}

/// What a peer has instead of this member's data. Peers with equal values agree with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Difference {
    Keys {
        revision: i64,
        hash: u32,
    },
    Users(Users),
    /// The revision after the same entry.
    Revision {
        applied: u64,
        revision: i64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Users {
    is_enabled: bool,
    checksum: u32,
}

impl Users {
    fn of(summary: &Summary) -> Users {
        Users { is_enabled: summary.is_auth_enabled, checksum: summary.auth_checksum }
    }
}

/// What one part of a comparison has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Same,
    Differs(Difference),
    Unknown,
}

#[derive(Clone, Copy, Debug)]
struct Opinion {
    /// Whether the peer is a voter whose store is not a copy of another's.
    is_witness: bool,
    /// `None` if the peer agrees.
    difference: Option<Difference>,
}

/// The opinions of the peers that could be compared, by their IDs.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    opinions: BTreeMap<u64, Opinion>,
    /// The number of all voters, and whether this member is one.
    voters: usize,
    is_voter: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// So many voters agree with this member that no majority can contradict it.
    Confirmed,
    /// These voters are a quorum. They agree with each other, and not with this member.
    Contradicted(Vec<u64>),
    Undecided,
}

impl Comparison {
    pub(super) fn verdict(&self) -> Verdict {
        let voters_with = |difference: Option<Difference>| -> Vec<u64> {
            let opinions = self.opinions.iter();
            opinions
                .filter(|(_, opinion)| opinion.is_witness && opinion.difference == difference)
                .map(|(id, _)| *id)
                .collect()
        };

        let agreeing = voters_with(None).len();
        let others = self.voters.saturating_sub(agreeing + usize::from(self.is_voter));
        if agreeing > 0 && others < quorum(self.voters) {
            return Verdict::Confirmed;
        }

        let differences = self.opinions.values().filter_map(|opinion| opinion.difference);
        let mut sides = differences.map(|difference| voters_with(Some(difference)));
        match sides.find(|side| side.len() >= quorum(self.voters)) {
            Some(majority) => Verdict::Contradicted(majority),
            None => Verdict::Undecided,
        }
    }

    /// Whether every other member that has data was compared, and agrees.
    pub(super) fn is_unanimous(&self, node: &Node) -> bool {
        let others = node.members().iter().filter(|member| member.id != node.id());
        let agrees =
            |id| self.opinions.get(&id).is_some_and(|opinion| opinion.difference.is_none());

        others.filter(|member| member.is_started()).all(|member| agrees(member.id))
    }

    /// Each peer that was compared, and whether it differs.
    pub(super) fn results(&self) -> impl Iterator<Item = (u64, bool)> {
        self.opinions.iter().map(|(id, opinion)| (*id, opinion.difference.is_some()))
    }
}

/// Whether a comparison goes on once this member is confirmed. The leader reports the peers that
/// run etcd, and make no comparison of their own. A copy needs the agreement of all.
pub(super) fn asks_all(core: &Core) -> bool {
    core.with_node(Node::is_leader) || core.repairs.provenance.is_copy()
}

/// Compares the data up to the revision of `start`.
pub(super) async fn compare(core: &Core, peers: &[Peer], start: &Summary) -> Comparison {
    let (voters, is_voter, bytes) = core
        .with_node(|node| (node.members().voters().count(), !node.is_learner(), node.db_bytes().1));
    let timeout = HASH_TIMEOUT + Duration::from_secs(bytes / HASHED_BYTES_PER_SECOND);

    // A member that has stopped was contradicted by witnesses, and must not stay idle for good.
    let counts_copies = core.with_node(Node::is_contradicted);

    let mut comparison = Comparison { opinions: BTreeMap::new(), voters, is_voter };
    let mut own: Option<DataHash> = None;
    let mut revision = start.revision;

    for peer in peers {
        let fetch = |revision| data_hash::fetch_within(core, &peer.urls, revision, timeout);
        let fetched = match fetch(uncached(core, revision)).await {
            // A member that has lost writes never reaches this member's revision. 0 is its newest.
            Err(data_hash::FetchHashError::Refused { .. }) => fetch(0).await,
            fetched => fetched,
        };
        let Some(theirs) = fetched.ok().filter(|theirs| !theirs.is_old) else { continue };

        // This brings the member at least as far as the peer was.
        let _ = core.call(Method::Barrier, Bytes::new()).await;
        let now = Summary::of(core);

        if own.is_none_or(|own| own.revision != theirs.revision) {
            own = data_hash::local_hash(core, uncached(core, theirs.revision)).await.ok();
        }

        let of_keys = match own.map_or(Finding::Unknown, |own| compare_keys(&own, &theirs)) {
            // A peer that lags says nothing about the later revisions.
            Finding::Same if theirs.revision < start.revision => Finding::Unknown,
            finding => finding,
        };

        // Later peers are asked for the same revision, so that they can be compared with each
        // other.
        if of_keys != Finding::Unknown {
            revision = theirs.revision;
        }

        let of_summary =
            theirs.summary.map_or(Finding::Same, |theirs| compare_summaries(start, &now, &theirs));
        let difference = match (of_keys, of_summary) {
            (Finding::Differs(difference), _) | (_, Finding::Differs(difference)) => {
                Some(difference)
            }
            (Finding::Same, Finding::Same) => None,
            _ => continue,
        };
        if let Some(difference) = difference {
            log_difference(core, peer.id, &difference);
        }

        let is_copy = theirs.summary.is_some_and(|summary| summary.is_copy);
        let is_witness = peer.is_voter && (counts_copies || !is_copy);
        sometimes!(
            "a peer that differs has only a copy of a store",
            is_copy && difference.is_some()
        );

        comparison.opinions.insert(peer.id, Opinion { is_witness, difference });
        if comparison.verdict() == Verdict::Confirmed && !asks_all(core) {
            break;
        }
    }

    comparison
}

/// How to ask for the hash at `revision`. A member that has compacted there since its start would
/// return that compaction's hash, which a restarted member cannot compute. In an idle cluster that
/// would last, but there the current revision, 0, is the same one.
fn uncached(core: &Core, revision: i64) -> i64 {
    let (compacted, current) =
        core.with_node(|node| (node.store().compacted(), node.store().current()));

    if revision == compacted && revision == current { 0 } else { revision }
}

fn compare_keys(own: &DataHash, theirs: &DataHash) -> Finding {
    match own.compare(theirs) {
        HashVerdict::Equal => Finding::Same,
        HashVerdict::Different => {
            Finding::Differs(Difference::Keys { revision: theirs.revision, hash: theirs.hash })
        }
        HashVerdict::CompactedDifferently | HashVerdict::Inconclusive => Finding::Unknown,
    }
}

/// Compares a peer's state with the two that this member had before and after its request. Under
/// load, two members are rarely at the same entry.
fn compare_summaries(before: &Summary, after: &Summary, theirs: &Summary) -> Finding {
    let own = Users::of(after);
    let users = Users::of(theirs);

    let is_between = (before.applied..=after.applied).contains(&theirs.applied);
    let is_unchanged = Users::of(before) == own && before.auth_revision == after.auth_revision;

    if users != own && is_between && is_unchanged {
        Finding::Differs(Difference::Users(users))
    } else if theirs.applied == after.applied && theirs.revision != after.revision {
        Finding::Differs(Difference::Revision {
            applied: theirs.applied,
            revision: theirs.revision,
        })
    } else if users == own {
        Finding::Same
    } else {
        Finding::Unknown
    }
}

fn log_difference(core: &Core, peer: u64, difference: &Difference) {
    let (subject, revision) = match *difference {
        Difference::Keys { revision, .. } => ("the keys", revision),
        Difference::Users(_) => {
            ("the users and roles", core.with_node(Node::auth_revision).cast_signed())
        }
        Difference::Revision { revision, .. } => ("the revisions after one log entry", revision),
    };

    let own = format!("{:x}", core.transport.id());
    let peer = format!("{peer:x}");
    let fields = [
        ("difference", Value::Text(subject)),
        ("revision", Value::Number(revision)),
        ("local-member-id", Value::Text(&own)),
        ("member-id", Value::Text(&peer)),
    ];
    let text = "corrupt: members hold different data at the same revision";
    core.log.line(Level::Error, None, text, &fields);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `hashes` are those of the other voters that have responded. This member's is 0.
    fn verdict(voters: usize, hashes: &[u32]) -> Verdict {
        let opinion = |hash: u32| Opinion {
            is_witness: true,
            difference: (hash != 0).then_some(Difference::Keys { revision: 7, hash }),
        };
        let opinions = (1..).zip(hashes).map(|(id, hash)| (id, opinion(*hash))).collect();

        Comparison { opinions, voters, is_voter: true }.verdict()
    }

    #[test]
    fn only_a_quorum_that_agrees_with_itself_contradicts() {
        assert_eq!(verdict(3, &[1, 1]), Verdict::Contradicted(vec![1, 2]));
        assert_eq!(verdict(5, &[1, 0, 1, 1]), Verdict::Contradicted(vec![1, 3, 4]));

        assert_eq!(verdict(2, &[1]), Verdict::Undecided);
        assert_eq!(verdict(3, &[1]), Verdict::Undecided);
        assert_eq!(verdict(3, &[1, 2]), Verdict::Undecided);
        assert_eq!(verdict(4, &[1, 1]), Verdict::Undecided);
        assert_eq!(verdict(5, &[0, 1, 1]), Verdict::Undecided);
    }

    #[test]
    fn missed_change_of_users_is_found_at_another_entry() {
        let at = |applied, auth_checksum| Summary {
            applied,
            revision: applied.cast_signed(),
            is_auth_enabled: true,
            auth_revision: u64::from(auth_checksum),
            auth_checksum,
            is_copy: false,
        };
        let differs = Finding::Differs(Difference::Users(Users::of(&at(15, 4))));

        assert_eq!(compare_summaries(&at(10, 3), &at(20, 3), &at(15, 4)), differs);
        assert_eq!(compare_summaries(&at(10, 3), &at(20, 3), &at(15, 3)), Finding::Same);

        let counted_differently = Summary { auth_revision: 9, ..at(15, 3) };
        assert_eq!(compare_summaries(&at(10, 3), &at(20, 3), &counted_differently), Finding::Same);

        // The change may lie between the two members' entries.
        assert_eq!(compare_summaries(&at(10, 3), &at(20, 5), &at(15, 4)), Finding::Unknown);
        assert_eq!(compare_summaries(&at(10, 3), &at(20, 3), &at(25, 4)), Finding::Unknown);
        assert_eq!(compare_summaries(&at(10, 3), &at(20, 3), &at(5, 2)), Finding::Unknown);
    }

    #[test]
    fn member_is_confirmed_once_no_quorum_is_left_against_it() {
        assert_eq!(verdict(3, &[0]), Verdict::Confirmed);
        assert_eq!(verdict(3, &[1, 0]), Verdict::Confirmed);
        assert_eq!(verdict(5, &[0, 0]), Verdict::Confirmed);

        assert_eq!(verdict(2, &[]), Verdict::Undecided);
        assert_eq!(verdict(5, &[0]), Verdict::Undecided);
    }
}
