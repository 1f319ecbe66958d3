//! Optional corruption checks: before a member serves, periodically, and after every compaction.
//!
//! A member with diverging data triggers the CORRUPT alarm, which stops writes until an operator
//! disarms it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;
use prost::Message;

use super::data_hash::{self, CallError, DataHash, HashVerdict};
use crate::event_loop::Core;
use crate::log::Value;
use crate::platform::runtime::time;

#[derive(Debug, thiserror::Error)]
pub(crate) enum InitialCheckError {
    #[error(transparent)]
    Hash(#[from] CallError),
    #[error("{member:x} found data inconsistency with peers")]
    Inconsistent { member: u64 },
}

/// Runs the check of `--feature-gates=InitialCorruptCheck=true` before a member serves clients.
///
/// # Errors
/// This member's data differs from its peers', so it must not start.
pub(crate) async fn check_before_serving(core: &Rc<Core>) -> Result<(), InitialCheckError> {
    let id = hex(core.transport.id());
    let fields = [("local-member-id", Value::Text(&id))];
    core.log.info("starting initial corruption check", &fields);

    let own = match data_hash::local_hash(core, 0).await {
        // The node has found damage and stopped. The restart repairs it, and checks again.
        Err(_) if core.with_node(|node| node.has_failed()) => return Ok(()),
        own => own?,
    };

    let mut has_conflict = false;
    for (peer, urls) in data_hash::other_members(core) {
        let Some(theirs) = fetch_or_warn(core, peer, &urls, own.revision).await else { continue };

        let peer = hex(peer);
        let fields = [
            ("local-member-id", Value::Text(&id)),
            ("local-member-revision", own.revision.into()),
            ("local-member-hash", i64::from(own.hash).into()),
            ("remote-peer-id", (&peer).into()),
            ("remote-peer-revision", theirs.revision.into()),
            ("remote-peer-hash", i64::from(theirs.hash).into()),
        ];
        match own.compare(&theirs) {
            HashVerdict::Different => {
                core.log.warn("found different hash values from remote peer", &fields);
                has_conflict = true;
            }
            HashVerdict::CompactedDifferently => {
                core.log.warn("found different compact revision values from remote peer", &fields);
            }
            HashVerdict::Equal | HashVerdict::Inconclusive => {}
        }
    }

    if has_conflict {
        let error = InitialCheckError::Inconsistent { member: core.transport.id() };
        core.log.warn("checkInitialHashKV failed", &[("error", (&error.to_string()).into())]);
        return Err(error);
    }

    let text = "initial corruption checking passed; no corruption";
    core.log.info(text, &[("local-member-id", (&id).into())]);
    Ok(())
}

/// Runs the check of `--corrupt-check-time` for the life of the server: while this member leads, it
/// compares the newest data.
pub(crate) async fn run_periodic_check(core: Rc<Core>, every: Duration) {
    let interval = norn_go::format_duration(every);
    let fields = [("interval", (&interval).into())];
    core.log.info("enabled corruption checking", &fields);

    loop {
        time::sleep(every).await;
        if core.with_node(|node| node.is_leader())
            && let Err(error) = compare_newest(&core).await
        {
            core.log.warn("failed to check hash KV", &[("error", (&error.to_string()).into())]);
        }
    }
}

/// Compares the leader's hash with the peers' hashes at the same revision, and raises the alarm if
/// one cannot be right.
async fn compare_newest(core: &Rc<Core>) -> Result<(), CallError> {
    let first = data_hash::local_hash(core, 0).await?;
    let mut peer_hashes = Vec::new();
    for (id, urls) in data_hash::other_members(core) {
        if let Some(hash) = fetch_or_warn(core, id, &urls, first.revision).await {
            peer_hashes.push((id, hash));
        }
    }

    // After a read barrier, no peer's response can have a newer revision than the leader has.
    core.call(Method::Barrier, Bytes::new()).await?;
    let second = data_hash::local_hash(core, 0).await?;
    // `second.compacted` may be older: a compaction may have begun during the scan.
    let compacted = core.with_node(|node| node.store().compacted());

    if let Some(id) =
        find_corrupt_member(core.transport.id(), &first, &second, compacted, &peer_hashes)
    {
        raise_corrupt_alarm(core, id).await?;
    }

    let count = [("number-of-peers-checked", Value::Number(peer_hashes.len() as i64))];
    core.log.info("finished peer corruption check", &count);
    Ok(())
}

/// The first member whose data cannot be right. One member is enough, because the alarm stops
/// writes on all members. `first` and `second` are the leader's hashes from before and after it has
/// asked the peers. `compacted` is the revision of the cluster's last compaction.
fn find_corrupt_member(
    own: u64,
    first: &DataHash,
    second: &DataHash,
    compacted: i64,
    peer_hashes: &[(u64, DataHash)],
) -> Option<u64> {
    if first.compare(second) == HashVerdict::Different {
        return Some(own);
    }

    let is_wrong = |theirs: &DataHash| {
        theirs.newest > second.newest
            || theirs.compacted > compacted
            || theirs.compare(first) == HashVerdict::Different
    };
    peer_hashes.iter().find(|(_, theirs)| is_wrong(theirs)).map(|(id, _)| *id)
}

async fn raise_corrupt_alarm(core: &Core, member_id: u64) -> Result<(), CallError> {
    let id = hex(member_id);
    let fields = [("member-id", (&id).into())];
    core.log.error("found data corruption; raising the alarm CORRUPT", &fields);

    let request = pb::AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id,
        alarm: pb::AlarmType::Corrupt as i32,
    };
    core.call(Method::Alarm, request.encode_to_vec().into()).await?;
    Ok(())
}

/// Runs the check of `--feature-gates=CompactHashCheck=true` for the life of the server: while this
/// member leads, it compares the hashes stored by the last compactions. Every member already has
/// them, so the check is cheap.
pub(crate) async fn run_compact_hash_check(core: Rc<Core>, every: Duration) {
    let interval = norn_go::format_duration(every);
    let fields = [("interval", (&interval).into())];
    core.log.info("enabled compact hash checking", &fields);

    // Up to this revision all members had the same data.
    let mut verified = 0;
    loop {
        time::sleep(every).await;
        if !core.with_node(|node| node.is_leader()) {
            continue;
        }

        core.log.info("starting compact hash check", &[]);
        if let Err(error) = compare_compactions(&core, &mut verified).await {
            core.log.warn("failed compact hash check", &[("error", (&error.to_string()).into())]);
        }
    }
}

/// Compares the hashes of the compactions after `verified`, until all members can be compared at
/// one of them.
async fn compare_compactions(core: &Rc<Core>, verified: &mut i64) -> Result<(), CallError> {
    let hashes: Vec<_> = core.with_node(|node| {
        let hashes = node.store().compaction_hashes().copied();
        hashes.filter(|hash| hash.hash_revision > *verified).collect()
    });

    let others = data_hash::other_members(core);
    let mut checked = 0;
    for stored in hashes {
        let revision = stored.hash_revision;
        let own = DataHash {
            is_old: false,
            summary: None,
            hash: stored.hash,
            revision,
            compacted: stored.compact_revision,
            newest: revision,
            is_ambiguous: data_hash::is_ambiguous(core, revision, stored.compact_revision),
        };
        let fields = [("revision", revision.into())];
        checked += 1;

        let peer_hashes = fetch_comparable(core, &others, &own).await;
        if peer_hashes.len() < others.len() {
            let text = "skipped revision in compaction hash check; was not able to check all peers";
            core.log.warn(text, &fields);
            continue;
        }

        let verdicts: Vec<_> = peer_hashes.values().map(|theirs| own.compare(theirs)).collect();
        if verdicts.iter().all(|verdict| *verdict == HashVerdict::Equal) {
            *verified = revision;
            core.log.info("successfully checked hash on whole cluster", &fields);
            break;
        }

        if verdicts.contains(&HashVerdict::Different) {
            core.log.error("Detected compaction hash mismatch", &fields);

            let mut all: BTreeMap<_, _> =
                peer_hashes.iter().map(|(id, theirs)| (*id, theirs.hash)).collect();
            all.insert(core.transport.id(), own.hash);
            for id in minority(&all) {
                raise_corrupt_alarm(core, id).await?;
            }
            break;
        }
    }

    let count = [("number-of-hashes-checked", Value::Number(checked))];
    core.log.info("finished compaction hash check", &count);
    Ok(())
}

/// Fetches the peers' hashes of the revisions that `own` covers. It logs each peer that has none.
async fn fetch_comparable(
    core: &Rc<Core>,
    peers: &[(u64, Vec<String>)],
    own: &DataHash,
) -> BTreeMap<u64, DataHash> {
    let mut hashes = BTreeMap::new();

    for (id, urls) in peers {
        let reason = match data_hash::fetch_from_member(core, urls, own.revision).await {
            Ok(theirs) if own.compare(&theirs) == HashVerdict::CompactedDifferently => {
                "it was compacted differently".to_owned()
            }
            Ok(theirs) => {
                hashes.insert(*id, theirs);
                continue;
            }
            Err(error) => error.to_string(),
        };

        let id = hex(*id);
        let fields = [
            ("remote-peer-id", (&id).into()),
            ("revision", own.revision.into()),
            ("reason", (&reason).into()),
        ];
        core.log.warn("Skipped peer's hash", &fields);
    }
    hashes
}

/// Fetches the hash of the peer `id`, or logs why that has failed.
async fn fetch_or_warn(
    core: &Rc<Core>,
    id: u64,
    urls: &[String],
    revision: i64,
) -> Option<DataHash> {
    match data_hash::fetch_from_member(core, urls, revision).await {
        Ok(hash) => Some(hash),
        Err(error) => {
            let id = hex(id);
            let error = error.to_string();
            let fields = [("remote-peer-id", (&id).into()), ("error", (&error).into())];
            core.log.warn("failed hash kv request", &fields);
            None
        }
    }
}

/// The members whose hash differs from the majority's. Without a majority the result is the invalid
/// member ID 0.
fn minority(peer_hashes: &BTreeMap<u64, u32>) -> Vec<u64> {
    let count = |hash: u32| peer_hashes.values().filter(|other| **other == hash).count();
    let majority = peer_hashes.values().find(|hash| count(**hash) > peer_hashes.len() / 2);
    let Some(majority) = majority else { return vec![0] };

    let others = peer_hashes.iter().filter(|(_, hash)| *hash != majority);
    others.map(|(id, _)| *id).collect()
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(hash: u32, revision: i64, compacted: i64) -> DataHash {
        DataHash {
            hash,
            revision,
            compacted,
            newest: revision,
            is_ambiguous: false,
            is_old: false,
            summary: None,
        }
    }

    #[test]
    fn first_corrupt_member_is_found() {
        let good = hash(1, 10, 5);
        let find = |second: DataHash, theirs: DataHash| {
            find_corrupt_member(1, &good, &second, 5, &[(2, good), (3, theirs)])
        };

        assert_eq!(find(good, good), None);
        assert_eq!(find(hash(2, 10, 5), good), Some(1));
        assert_eq!(find(good, hash(2, 10, 5)), Some(3));

        // Data that was compacted at another revision cannot be compared. But no member can have
        // compacted further than the leader.
        assert_eq!(find(good, hash(2, 10, 4)), None);
        assert_eq!(find(good, hash(2, 10, 6)), Some(3));
        assert_eq!(find(good, DataHash { newest: 11, ..good }), Some(3));
        assert_eq!(find(DataHash { newest: 11, ..good }, DataHash { newest: 11, ..good }), None);
    }

    /// The leader has the hash stored by the compaction at 10. The other member has none.
    #[test]
    fn a_compaction_of_the_newest_revision_raises_no_alarm() {
        let left = hash(1, 10, 5);
        assert_eq!(find_corrupt_member(1, &left, &left, 10, &[(2, hash(2, 10, 10))]), None);
    }

    #[test]
    fn members_that_differ_from_the_majority_are_reported() {
        let of = |hashes: &[u32]| minority(&(1..).zip(hashes.iter().copied()).collect());
        assert!(of(&[7, 7, 7]).is_empty());
        assert_eq!(of(&[7, 8, 7]), [2]);
        assert_eq!(of(&[7, 8]), [0]);
        assert_eq!(of(&[7, 8, 9]), [0]);
    }
}
