//! Locks and elections, in a queue where anything may happen between two requests.

use std::time::Duration;

use norn_client::{Error, Session};
use norn_proto::{etcdserverpb as pb, mvccpb};
use pb::request_op::Request;

use super::leases::{LEASE, expect_revocation, start_session};
use super::members::{Call, Members, header};
use super::watches::{created, read_creation};
use crate::components::Check;

/// Long enough that no renewal is due.
const TTL: Duration = Duration::from_secs(3_000);
/// A dropped waiter deletes its key at this interval, and this often if it may yet be created.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);
const UNCONFIRMED_DELETES_MAX: u64 = 15;

/// The store's revision, which every response advances.
struct Queue {
    revision: i64,
}

fn key_value(key: &str, create_revision: i64) -> mvccpb::KeyValue {
    let key = key.to_owned().into();
    mvccpb::KeyValue { key, create_revision, mod_revision: create_revision, ..Default::default() }
}

pub(super) fn run(members: &mut Members<'_>) -> Check {
    let client = members.client(|options| options)?;
    let session = start_session(members, &client, (TTL, Duration::ZERO))?;
    let mut queue = Queue { revision: 100 };
    for suffix in ["", "-1"] {
        queue.lock(members, session.clone(), &format!("name/{LEASE:x}{suffix}"))?;
    }
    drop(session);
    expect_revocation(members)
}

impl Queue {
    fn found(&mut self, kv: Option<mvccpb::KeyValue>) -> pb::RangeResponse {
        self.revision += 3;
        pb::RangeResponse {
            header: header(self.revision),
            kvs: kv.into_iter().collect::<Vec<_>>(),
            ..Default::default()
        }
    }

    fn lock(&mut self, members: &mut Members<'_>, session: Session, key: &str) -> Check {
        let task = members.executor.spawn(async move { session.lock("name").await });
        let mut call = members.expect_call("KV/Txn", Duration::ZERO)?;
        let request = members.read::<pb::TxnRequest>(&mut call)?.success.pop();
        let Some(Request::RequestPut(put)) = request.and_then(|op| op.request) else {
            return Err("a waiter does not put its key".to_owned());
        };
        require_eq!((&put.key[..], put.lease), (key.as_bytes(), LEASE));
        if members.rng.chance_permille(200) {
            drop(task);
            return expect_cleanup(members, key, UNCONFIRMED_DELETES_MAX);
        }
        let token = self.enqueue(members, &mut call, key);
        let predecessors = members.rng.below(3) as i64;
        for left in (0..=predecessors).rev() {
            let before = (left > 0).then(|| key_value("name/other", left));
            let request: pb::RangeRequest =
                members.serve("KV/Range", &self.found(before.clone()))?;
            require_eq!((&request.key[..], &request.range_end[..]), (&b"name/"[..], &b"name0"[..]));
            require_eq!((request.max_create_revision, request.limit), (token - 1, 1));
            require_eq!(request.sort_order(), pb::range_request::SortOrder::Descend);
            require_eq!(request.sort_target(), pb::range_request::SortTarget::Create);
            if let Some(before) = before {
                self.delete_watched(members, &before, self.revision)?;
            }
        }
        // While it waited, its own key may have been deleted, and created again.
        let own = *members.rng.pick(&[Some(token), Some(token), Some(token + 1), None]);
        let mut seen_at = self.revision - 3;
        if predecessors > 0 {
            let found = self.found(own.map(|revision| key_value(key, revision)));
            require_eq!(members.serve::<pb::RangeRequest>("KV/Range", &found)?.key, key);
            seen_at = self.revision;
        }
        match members.expect_result(&task, Duration::ZERO)? {
            Ok(lock) => {
                require!((predecessors == 0 || own == Some(token)) && lock.is_held());
                require_eq!((lock.fencing_token(), lock.revision()), (token, self.revision));
                let lost = members.executor.spawn(async move {
                    lock.lost().await;
                    lock
                });
                self.delete_watched(members, &key_value(key, token), seen_at)?;
                let lock = members.expect_result(&lost, Duration::ZERO)?;
                require!(!lock.is_held());
                if members.rng.chance_permille(500) {
                    let unlocked = members.executor.spawn(lock.unlock());
                    let has_failed = members.rng.chance_permille(500);
                    expect_delete(members, key, Duration::ZERO, (!has_failed).then_some(true))?;
                    require_eq!(
                        members.expect_result(&unlocked, Duration::ZERO)?.is_err(),
                        has_failed
                    );
                    if !has_failed {
                        return members.expect_silence(CLEANUP_INTERVAL);
                    }
                }
            }
            Err(error) => {
                require!(error == Error::SessionLost && predecessors > 0 && own != Some(token));
            }
        }
        expect_cleanup(members, key, 1)
    }

    /// Responds that the key was created, now or by an earlier attempt. Returns its revision.
    fn enqueue(&mut self, members: &mut Members<'_>, call: &mut Call, key: &str) -> i64 {
        let earlier = members.rng.chance_permille(400).then_some(self.revision);
        let found = self.found(earlier.map(|revision| key_value(key, revision)));
        let response = Some(pb::response_op::Response::ResponseRange(found));
        let responses: Vec<_> = earlier.map(|_| pb::ResponseOp { response }).into_iter().collect();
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
            members.expect_silence(CLEANUP_INTERVAL)?;
            if members.rng.chance_permille(500) {
                members.send(&mut call, &self.event(mvccpb::event::EventType::Delete));
                return Ok(());
            }
            members.send(&mut call, &compacted());
            let recreated = mvccpb::KeyValue { create_revision: self.revision + 1, ..kv.clone() };
            let now = members.rng.pick(&[None, Some(recreated), Some(kv.clone())]).clone();
            require_eq!(
                members.serve::<pb::RangeRequest>("KV/Range", &self.found(now.clone()))?.key,
                kv.key
            );
            if now.as_ref() != Some(kv) {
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

/// `existed` is the response, or `None` for an error.
fn expect_delete(
    members: &mut Members<'_>,
    key: &str,
    delay: Duration,
    existed: Option<bool>,
) -> Check {
    let mut call = members.expect_call("KV/Txn", delay)?;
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

/// A dropped waiter deletes its key until it has existed, or `deletes_max` times.
fn expect_cleanup(members: &mut Members<'_>, key: &str, deletes_max: u64) -> Check {
    let mut delay = Duration::ZERO;
    let mut deletes = 0;
    let existing_permille = *members.rng.pick(&[0, 300]);
    while deletes < deletes_max {
        let has_failed = members.rng.chance_permille(250);
        let existed = (!has_failed).then(|| members.rng.chance_permille(existing_permille));
        expect_delete(members, key, delay, existed)?;
        deletes =
            if existed == Some(true) { deletes_max } else { deletes + u64::from(!has_failed) };
        delay = CLEANUP_INTERVAL;
    }
    members.expect_silence(2 * CLEANUP_INTERVAL)
}

/// An observer reports each new leader or value once, and otherwise waits for a change.
pub(super) fn observe(members: &mut Members<'_>) -> Check {
    let mut leaders = members.client(|options| options)?.observe("name");
    let mut queue = Queue { revision: 100 };
    let mut reported = None;
    let mut watch = None;
    for _ in 0..4 {
        let task = members.executor.spawn(async move { (leaders.next().await, leaders) });
        let leader = loop {
            let new = Some(key_value("name/leader", queue.revision));
            let leader = members.rng.pick(&[None, reported.clone(), new]).clone();
            let request: pb::RangeRequest =
                members.serve("KV/Range", &queue.found(leader.clone()))?;
            require_eq!(request.sort_order(), pb::range_request::SortOrder::Ascend);
            if leader.is_some() && leader != reported {
                break leader;
            }
            let mut call = match watch.take() {
                Some(call) => call,
                None => {
                    let mut call = members.expect_call("Watch/Watch", Duration::ZERO)?;
                    require_eq!(
                        read_creation(members, &mut call)?.start_revision,
                        queue.revision + 1
                    );
                    members.send(&mut call, &created(queue.revision));
                    call
                }
            };
            members.expect_silence(CLEANUP_INTERVAL)?;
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
