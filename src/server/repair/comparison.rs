//! One comparison of this member's data with its peers', and the verdict that follows from it.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_node::quorum;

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

/// The connected members that compute the same hash. The leader comes first.
pub(super) fn comparable_peers(core: &Core) -> Vec<Peer> {
    core.with_node(|node| {
        let others = node.members().iter().filter(|member| member.id != node.id());
        let eligible = others.filter(|member| {
            node.active_since(member.id).is_some()
                && node.version_of(member.id) >= Some(SAME_HASH_SINCE)
        });

        let mut peers: Vec<Peer> = eligible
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
    Users {
        auth_revision: u64,
        checksum: u32,
    },
    /// The state after the same entry.
    Summary(Summary),
}

#[derive(Clone, Copy, Debug)]
struct Opinion {
    is_voter: bool,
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
                .filter(|(_, opinion)| opinion.is_voter && opinion.difference == difference)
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

    /// Each peer that was compared, and whether it differs.
    pub(super) fn results(&self) -> impl Iterator<Item = (u64, bool)> {
        self.opinions.iter().map(|(id, opinion)| (*id, opinion.difference.is_some()))
    }
}

/// Compares the data up to `revision`. A follower stops once it is confirmed. The leader asks all
/// peers, and so reports those that run etcd, and make no comparison of their own.
pub(super) async fn compare(core: &Core, peers: &[Peer], mut revision: i64) -> Comparison {
    let (voters, is_voter, bytes) = core
        .with_node(|node| (node.members().voters().count(), !node.is_learner(), node.db_bytes().1));
    let timeout = HASH_TIMEOUT + Duration::from_secs(bytes / HASHED_BYTES_PER_SECOND);

    let mut comparison = Comparison { opinions: BTreeMap::new(), voters, is_voter };
    let mut own: Option<DataHash> = None;

    for peer in peers {
        let fetch = |revision| data_hash::fetch_within(core, &peer.urls, revision, timeout);
        let fetched = match fetch(revision).await {
            // A member that has lost writes never reaches this member's revision. 0 is its newest.
            Err(data_hash::FetchHashError::Refused { .. }) => fetch(0).await,
            fetched => fetched,
        };
        let Ok(theirs) = fetched else { continue };
        let summary = Summary::of(core);

        // Later peers are asked for the same revision, so that they can be compared with each
        // other.
        if own.is_none_or(|own| own.revision != theirs.revision) {
            own = data_hash::local_hash(core, theirs.revision).await.ok();
            revision = own.map_or(revision, |own| own.revision);
        }

        let of_summary = theirs.summary.and_then(|theirs| compare_summaries(&summary, &theirs));
        let difference = match own.map(|own| own.compare(&theirs)) {
            Some(HashVerdict::Different) => {
                Some(Difference::Keys { revision: theirs.revision, hash: theirs.hash })
            }
            Some(HashVerdict::Equal) => of_summary,
            _ if of_summary.is_some() => of_summary,
            _ => continue,
        };
        if let Some(difference) = difference {
            log_difference(core, peer.id, &difference);
        }

        comparison.opinions.insert(peer.id, Opinion { is_voter: peer.is_voter, difference });
        if comparison.verdict() == Verdict::Confirmed && !core.with_node(|node| node.is_leader()) {
            break;
        }
    }

    comparison
}

fn compare_summaries(own: &Summary, theirs: &Summary) -> Option<Difference> {
    if own.auth_revision == theirs.auth_revision && own.auth_checksum != theirs.auth_checksum {
        let Summary { auth_revision, auth_checksum: checksum, .. } = *theirs;
        return Some(Difference::Users { auth_revision, checksum });
    }

    (own.applied == theirs.applied && own != theirs).then_some(Difference::Summary(*theirs))
}

fn log_difference(core: &Core, peer: u64, difference: &Difference) {
    let (subject, revision) = match *difference {
        Difference::Keys { revision, .. } => ("the keys", revision),
        Difference::Users { auth_revision, .. } => {
            ("the users and roles", auth_revision.cast_signed())
        }
        Difference::Summary(summary) => ("the revisions after one log entry", summary.revision),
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
            is_voter: true,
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
    fn member_is_confirmed_once_no_quorum_is_left_against_it() {
        assert_eq!(verdict(3, &[0]), Verdict::Confirmed);
        assert_eq!(verdict(3, &[1, 0]), Verdict::Confirmed);
        assert_eq!(verdict(5, &[0, 0]), Verdict::Confirmed);

        assert_eq!(verdict(2, &[]), Verdict::Undecided);
        assert_eq!(verdict(5, &[0]), Verdict::Undecided);
    }
}
