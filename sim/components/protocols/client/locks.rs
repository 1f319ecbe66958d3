//! Locks and elections, in a queue where anything may happen between two requests.

use std::time::Duration;

use norn_client::{Error, Lock, Session};
use norn_proto::{etcdserverpb as pb, mvccpb};
use pb::request_op::Request;

use super::leases::{LEASE, expect_revocation, start_session};
use super::members::{Call, Members, header};
use super::pace::Pace;
use super::watches::{created, read_creation};
use crate::components::protocols::Check;

/// Long enough that no renewal is due.
const TTL: Duration = Duration::from_secs(3_000);
/// The longest delay between two attempts of a dropped waiter to delete its key.
const CLEANUP_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long after its request a member may still create a key.
const CREATION_DELAY_MAX: Duration = Duration::from_secs(10);
/// How long a dropped waiter may keep deleting a key that does not exist.
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(120);
/// How far other clients advance the store's revision before each range.
const REVISIONS_PER_RANGE: i64 = 3;

/// The store's revision, which every response advances.
struct Queue {
    revision: i64,
}

fn key_value(key: &str, create_revision: i64) -> mvccpb::KeyValue {
    let key = key.to_owned().into();
    mvccpb::KeyValue { key, create_revision, mod_revision: create_revision, ..Default::default() }
}

/// Takes the same lock twice in one session. The second attempt must use a new key.
pub(super) fn run(members: &mut Members<'_>) -> Check {
    let client = members.client(|options| options)?;
    let session = start_session(members, &client, TTL, Duration::ZERO)?;

    let mut queue = Queue { revision: 100 };
    for suffix in ["", "-1"] {
        queue.lock(members, session.clone(), &format!("name/{LEASE:x}{suffix}"))?;
    }

    drop(session);
    expect_revocation(members)
}

impl Queue {
    /// Advances the revision, and returns the response of a range that finds `kv`.
    fn range_response(&mut self, kv: Option<mvccpb::KeyValue>) -> pb::RangeResponse {
        self.revision += REVISIONS_PER_RANGE;
        pb::RangeResponse {
            header: header(self.revision),
            kvs: kv.into_iter().collect(),
            ..Default::default()
        }
    }

    /// Follows one attempt to take the lock, from the put of its key to the delete.
    fn lock(&mut self, members: &mut Members<'_>, session: Session, key: &str) -> Check {
        let task = members.executor.spawn(async move { session.lock("name").await });
        let mut call = members.expect_call("KV/Txn", Duration::ZERO)?;
        let request = members.read::<pb::TxnRequest>(&mut call)?.success.pop();
        let Some(Request::RequestPut(put)) = request.and_then(|op| op.request) else {
            return Err("a waiter does not put its key".to_owned());
        };
        require_eq!((&put.key[..], put.lease), (key.as_bytes(), LEASE));

        // A waiter that is dropped now cannot know whether its key will still be created.
        if members.rng.chance_permille(200) {
            drop(task);
            return expect_cleanup(members, key, false);
        }

        let token = self.enqueue(members, &mut call, key);
        let predecessors = members.rng.below(3) as i64;
        self.remove_predecessors(members, predecessors, token)?;

        // While it waited, its own key may have been deleted, and created again.
        let own_revision = *members.rng.pick(&[Some(token), Some(token), Some(token + 1), None]);
        let mut seen_at = self.revision - REVISIONS_PER_RANGE;
        if predecessors > 0 {
            let response =
                self.range_response(own_revision.map(|revision| key_value(key, revision)));
            let request: pb::RangeRequest = members.serve("KV/Range", &response)?;
            require_eq!(request.key, key);
            seen_at = self.revision;
        }

        let has_lost_key = predecessors > 0 && own_revision != Some(token);
        match members.expect_result(&task, Duration::ZERO)? {
            Ok(lock) => {
                require!(!has_lost_key && lock.is_held());
                require_eq!((lock.fencing_token(), lock.revision()), (token, self.revision));

                let is_unlocked = self.lose_lock(members, lock, key, token, seen_at)?;
                if is_unlocked {
                    return members.expect_silence(CLEANUP_DELAY_MAX);
                }
            }
            Err(error) => require!(error == Error::SessionLost && has_lost_key),
        }
        expect_cleanup(members, key, true)
    }

    /// Shows the waiter `count` older keys, one at a time, and lets each disappear.
    fn remove_predecessors(&mut self, members: &mut Members<'_>, count: i64, token: i64) -> Check {
        for remaining in (0..=count).rev() {
            let predecessor = (remaining > 0).then(|| key_value("name/other", remaining));
            let response = self.range_response(predecessor.clone());
            let request: pb::RangeRequest = members.serve("KV/Range", &response)?;

            // The waiter must ask for the newest key that is older than its own.
            require_eq!((&request.key[..], &request.range_end[..]), (&b"name/"[..], &b"name0"[..]));
            require_eq!((request.max_create_revision, request.limit), (token - 1, 1));
            require_eq!(request.sort_order(), pb::range_request::SortOrder::Descend);
            require_eq!(request.sort_target(), pb::range_request::SortTarget::Create);

            if let Some(predecessor) = predecessor {
                self.delete_watched(members, &predecessor, self.revision)?;
            }
        }
        Ok(())
    }

    /// Lets the key of a held lock disappear, which its holder must notice. The holder then unlocks
    /// or drops the lock. Returns whether an unlock has succeeded.
    fn lose_lock(
        &mut self,
        members: &mut Members<'_>,
        lock: Lock,
        key: &str,
        token: i64,
        seen_at: i64,
    ) -> Check<bool> {
        let lost = members.executor.spawn(async move {
            lock.lost().await;
            lock
        });
        self.delete_watched(members, &key_value(key, token), seen_at)?;
        let lock = members.expect_result(&lost, Duration::ZERO)?;
        require!(!lock.is_held());

        if !members.rng.chance_permille(500) {
            return Ok(false);
        }

        let unlocked = members.executor.spawn(lock.unlock());
        let has_failed = members.rng.chance_permille(500);
        expect_delete(members, key, (!has_failed).then_some(true))?;
        let result = members.expect_result(&unlocked, Duration::ZERO)?;
        require_eq!(result.is_err(), has_failed);
        Ok(!has_failed)
    }

    /// Responds that the key was created, now or by an earlier attempt. Returns its revision.
    fn enqueue(&mut self, members: &mut Members<'_>, call: &mut Call, key: &str) -> i64 {
        let earlier = members.rng.chance_permille(400).then_some(self.revision);
        let found = self.range_response(earlier.map(|revision| key_value(key, revision)));

        // If the key exists, the transaction fails and its other branch reads the key.
        let mut responses = Vec::new();
        if earlier.is_some() {
            let response = Some(pb::response_op::Response::ResponseRange(found));
            responses.push(pb::ResponseOp { response });
        }

        let header = header(self.revision);
        let succeeded = earlier.is_none();
        members.respond(call, &pb::TxnResponse { header, succeeded, responses });
        earlier.unwrap_or(self.revision)
    }

    /// Demands a watch on a key that was seen at a revision, and lets the key disappear.
    fn delete_watched(
        &mut self,
        members: &mut Members<'_>,
        kv: &mvccpb::KeyValue,
        mut seen_at: i64,
    ) -> Check {
        loop {
            let mut call = members.expect_call("Watch/Watch", Duration::ZERO)?;
            let request = read_creation(members, &mut call)?;
            require_eq!((&request.key, request.start_revision), (&kv.key, seen_at + 1));
            members.send(&mut call, &created(self.revision));
            members.expect_silence(CLEANUP_DELAY_MAX)?;

            if members.rng.chance_permille(500) {
                members.send(&mut call, &self.event(mvccpb::event::EventType::Delete));
                return Ok(());
            }

            // After a compaction, the client must read the key again to learn whether it still
            // exists.
            members.send(&mut call, &compacted());
            let recreated = mvccpb::KeyValue { create_revision: self.revision + 1, ..kv.clone() };
            let current = members.rng.pick(&[None, Some(recreated), Some(kv.clone())]).clone();
            let response = self.range_response(current.clone());
            let request: pb::RangeRequest = members.serve("KV/Range", &response)?;
            require_eq!(request.key, kv.key);
            if current.as_ref() != Some(kv) {
                return Ok(());
            }
            seen_at = self.revision;
        }
    }

    fn event(&mut self, kind: mvccpb::event::EventType) -> pb::WatchResponse {
        self.revision += 1;
        let kv = Some(key_value("name/other", self.revision));
        let events = vec![mvccpb::Event { r#type: kind.into(), kv, prev_kv: None }];
        pb::WatchResponse { header: header(self.revision), events, ..Default::default() }
    }
}

fn compacted() -> pb::WatchResponse {
    pb::WatchResponse { canceled: true, compact_revision: 1, ..Default::default() }
}

/// Demands a delete of the key. `existed` is the response, or `None` for an error.
fn expect_delete(members: &mut Members<'_>, key: &str, existed: Option<bool>) -> Check {
    let mut call = members.expect_call("KV/Txn", Duration::ZERO)?;
    let request =
        members.read::<pb::TxnRequest>(&mut call)?.success.pop().and_then(|op| op.request);
    require!(matches!(request, Some(Request::RequestDeleteRange(delete)) if delete.key == key));

    match existed {
        Some(succeeded) => {
            members.respond(&mut call, &pb::TxnResponse { succeeded, ..Default::default() });
        }
        None => members.finish(&call, 13, "internal"),
    }
    Ok(())
}

/// A dropped waiter deletes its key until it has existed, or can no longer be created.
fn expect_cleanup(members: &mut Members<'_>, key: &str, was_created: bool) -> Check {
    let start = members.now();
    let existing_permille = *members.rng.pick(&[0, 300]);
    let mut pace = Pace::default();
    loop {
        let sent = members.now();
        pace.check_attempt(sent)?;
        require!(sent < start + CLEANUP_TIME_MAX);

        let has_failed = members.rng.chance_permille(250);
        let existed = (!has_failed).then(|| members.rng.chance_permille(existing_permille));
        expect_delete(members, key, existed)?;
        if existed.is_some_and(|existed| existed || was_created) {
            return members.expect_silence(CLEANUP_DELAY_MAX);
        }

        members.run_until(sent + CLEANUP_DELAY_MAX, |_| false)?;
        if !members.has_request() {
            require!(!has_failed && sent >= start + CREATION_DELAY_MAX);
            return Ok(());
        }
    }
}

/// An observer reports each new leader or value once, and otherwise waits for a change.
pub(super) fn observe(members: &mut Members<'_>) -> Check {
    let mut leaders = members.client(|options| options)?.observe("name");
    let mut queue = Queue { revision: 100 };
    let mut reported = None;
    let mut watch = None;
    for _ in 0..4 {
        if !members.keeps_next_step() {
            continue;
        }

        let task = members.executor.spawn(async move { (leaders.next().await, leaders) });

        let leader = loop {
            let new = Some(key_value("name/leader", queue.revision));
            let leader = members.rng.pick(&[None, reported.clone(), new]).clone();
            let response = queue.range_response(leader.clone());
            let request: pb::RangeRequest = members.serve("KV/Range", &response)?;
            require_eq!(request.sort_order(), pb::range_request::SortOrder::Ascend);
            if leader.is_some() && leader != reported {
                break leader;
            }

            // Nothing has changed, so the observer waits on its watch, and creates one if it has
            // none.
            let mut call = match watch.take() {
                Some(call) => call,
                None => {
                    let mut call = members.expect_call("Watch/Watch", Duration::ZERO)?;
                    let request = read_creation(members, &mut call)?;
                    require_eq!(request.start_revision, queue.revision + 1);
                    members.send(&mut call, &created(queue.revision));
                    call
                }
            };
            members.expect_silence(CLEANUP_DELAY_MAX)?;

            if members.rng.chance_permille(300) {
                members.send(&mut call, &compacted());
            } else {
                members.send(&mut call, &queue.event(mvccpb::event::EventType::Put));
                watch = Some(call);
            }
        };

        let result;
        (result, leaders) = members.expect_result(&task, Duration::ZERO)?;
        require_eq!(result.ok(), leader.clone().map(Into::into));
        require_eq!(leaders.response().kvs.first(), leader.as_ref());
        reported = leader;
    }
    Ok(())
}
