//! Checks a member's responses about itself and the cluster against the model.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_node::{Error, Node, Reader};
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::KeyValue;
use norn_storage::bbolt::{BoltError, BoltReader};
use prost::Message;

use crate::checkers::invariants::state::sorted;
use crate::checkers::model::Model;
use crate::checkers::model::users::AuthModel;
use crate::event_log::history::{CheckResult, Failure};
use crate::workload::inspection::InspectorRequest;
use crate::workload::invalid_requests;

const INVARIANT: &str = "A member reports the cluster's state correctly.";
/// Length of the key of a stored record, which is a revision. The keys of deletions are one byte
/// longer.
const REVISION_BYTES: usize = 17;

/// The member's applied index before the request and after the response.
pub type AppliedRange = (u64, u64);

/// What is known about the member that has responded.
pub(crate) struct MemberFacts<'a> {
    pub is_learner: Option<bool>,
    pub election_ms: u64,
    /// The membership at the model's applied index.
    pub members: Option<&'a [norn_node::Member]>,
}

pub fn check<R: Reader>(
    request: &InspectorRequest,
    response: &Result<Bytes, Error>,
    node: &Node<R>,
    applied: AppliedRange,
    model: &Model,
) -> CheckResult {
    let election_ms = node.config().tick_ms * u64::from(node.config().election_ticks);
    let facts = MemberFacts { is_learner: Some(node.is_learner()), election_ms, members: None };
    check_with(request, response, &facts, applied, model)
}

pub(crate) fn check_with(
    request: &InspectorRequest,
    response: &Result<Bytes, Error>,
    facts: &MemberFacts<'_>,
    (before, after): AppliedRange,
    model: &Model,
) -> CheckResult {
    // The model knows only the newest state of leases and alarms.
    let is_newest = before == after && after == model.applied;
    let is_user_known = |name: &String| {
        model.users_between(before, after).any(|users| users.users.contains_key(name))
    };
    if let InspectorRequest::Blunder(number) = request {
        let (_, _, wanted) = &invalid_requests::all()[*number];
        let is_correct = match response {
            Ok(_) => false,
            Err(error) => error == wanted || invalid_requests::is_caused_by_cluster_state(error),
        };
        return if is_correct { Ok(()) } else { mismatch(request, response, &wanted) };
    }
    let body = match response {
        Ok(body) => body.clone(),
        Err(Error::UserNotFound) => match request {
            InspectorRequest::User(name) if is_user_known(name) && before == after => {
                return mismatch(request, &Error::UserNotFound, &"the log has that user");
            }
            _ => return Ok(()),
        },
        Err(Error::PeerUrlExists) if matches!(request, InspectorRequest::Update { .. }) => {
            return mismatch(request, &Error::PeerUrlExists, &"its own URL");
        }
        Err(_) => return Ok(()),
    };
    let fits = |has: &dyn Fn(&AuthModel) -> bool| model.users_between(before, after).any(has);
    match request {
        InspectorRequest::Promote { id } => return mismatch(request, &"done", id),
        InspectorRequest::Status => {
            let r = decode::<pb::StatusResponse>(body);
            let alarms: Vec<&String> =
                r.errors.iter().filter(|error| error.contains("alarm:")).collect();
            if is_newest && alarms.len() != model.alarms.len() {
                return mismatch(request, &r, &model.alarms);
            }
            let applied = r.raft_applied_index;
            let is_correct = (before..=after).contains(&applied)
                && r.raft_index >= applied
                && r.db_size >= r.db_size_in_use
                && facts.is_learner.is_none_or(|is_learner| r.is_learner == is_learner);
            if !is_correct {
                return mismatch(request, &r, &(before, after, facts.is_learner));
            }
        }
        InspectorRequest::Leases if is_newest => {
            let r = decode::<pb::LeaseLeasesResponse>(body);
            let reported: BTreeSet<i64> = r.leases.iter().map(|lease| lease.id).collect();
            if !reported.iter().eq(model.leases.keys()) {
                return mismatch(request, &reported, &model.leases);
            }
        }
        InspectorRequest::TimeToLive(id) if is_newest => {
            let r = decode::<pb::LeaseTimeToLiveResponse>(body);
            let keys: BTreeSet<Bytes> = r.keys.iter().cloned().collect();
            let is_correct = match model.leases.get(id) {
                None => r.ttl == -1 && keys.is_empty(),
                Some(attached) => {
                    let election_ms = facts.election_ms.cast_signed();
                    // A lease lasts at least one and a half election timeouts, and a new leader
                    // adds one.
                    let ttl_min = (election_ms * 3 / 2 + 999) / 1_000;
                    // A new leader also spreads out simultaneous expiries, a few per second at
                    // least.
                    let spread_s = (model.lives.len() as i64 - 1) / 3;
                    Some(r.granted_ttl) == model.requested_ttl(*id).map(|ttl| ttl.max(ttl_min))
                        && r.ttl * 1_000 <= (r.granted_ttl + spread_s) * 1_000 + election_ms
                        && keys == *attached
                }
            };
            if !is_correct {
                return mismatch(request, &r, &model.leases.get(id));
            }
        }
        InspectorRequest::Members { .. } if is_newest => {
            let r = decode::<pb::MemberListResponse>(body);
            let reported = r.members.iter().map(|m| (m.id, m.is_learner, &m.peer_ur_ls));
            let wanted =
                facts.members.into_iter().flatten().map(|m| (m.id, m.is_learner, &m.peer_urls));
            if facts.members.is_some() && BTreeSet::from_iter(reported) != wanted.collect() {
                return mismatch(request, &r, &facts.members);
            }
        }
        InspectorRequest::Alarms if is_newest => {
            let r = decode::<pb::AlarmResponse>(body);
            let reported = r.alarms.iter().map(|alarm| (alarm.alarm, alarm.member_id));
            if reported.collect::<BTreeSet<_>>() != model.alarms {
                return mismatch(request, &r, &model.alarms);
            }
        }
        InspectorRequest::AuthStatus => {
            let r = decode::<pb::AuthStatusResponse>(body);
            let is = |users: &AuthModel| {
                r.enabled == users.is_enabled && r.auth_revision == users.revision
            };
            if !fits(&is) {
                return mismatch(request, &r, &(before, after));
            }
        }
        InspectorRequest::Users => {
            let reported: BTreeSet<String> =
                decode::<pb::AuthUserListResponse>(body).users.into_iter().collect();
            if !fits(&|users| reported.iter().eq(users.users.keys())) {
                return mismatch(request, &reported, &(before, after));
            }
        }
        InspectorRequest::User(name) => {
            let reported: BTreeSet<String> =
                decode::<pb::AuthUserGetResponse>(body).roles.into_iter().collect();
            if !fits(&|users| users.users.get(name) == Some(&reported)) {
                return mismatch(request, &reported, &(before, after));
            }
        }
        InspectorRequest::Roles => {
            let reported: BTreeSet<String> =
                decode::<pb::AuthRoleListResponse>(body).roles.into_iter().collect();
            if !fits(&|users| reported.iter().eq(users.roles.keys())) {
                return mismatch(request, &reported, &(before, after));
            }
        }
        InspectorRequest::Role(name) if name != "root" => {
            let reported = sorted(decode::<pb::AuthRoleGetResponse>(body).perm);
            let is = |users: &AuthModel| {
                users.roles.get(name).cloned().map(sorted).as_ref() == Some(&reported)
            };
            if !fits(&is) {
                return mismatch(request, &reported, &(before, after));
            }
        }
        InspectorRequest::Grant { ttl } => {
            let r = decode::<pb::LeaseGrantResponse>(body);
            if r.id <= 0 || r.ttl < *ttl || !model.lives.contains_key(&r.id) {
                return mismatch(request, &r, &"a lease of that time");
            }
        }
        InspectorRequest::Update { id, urls } => {
            let r = decode::<pb::MemberUpdateResponse>(body);
            let own = r.members.iter().find(|member| member.id == *id);
            if own.is_none_or(|member| member.peer_ur_ls != *urls) {
                return mismatch(request, &r, urls);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Checks a saved database: it has all keys as of its applied index.
pub fn check_export(file: Bytes, model: &Model) -> CheckResult {
    let damaged =
        |error: BoltError| Failure::new(INVARIANT, format!("a database that was saved: {error:?}"));
    let (index, kept) = read_live_keys(file).map_err(damaged)?;
    let Some((revision, _)) = model.at_index.get(&index) else { return Ok(()) };
    let wanted = model.at(*revision);
    if wanted.iter().eq(kept.values()) {
        return Ok(());
    }
    mismatch(&"what was saved", &kept, &wanted)
}

/// The applied index of a database, and its keys that are not deleted.
fn read_live_keys(file: Bytes) -> Result<(u64, BTreeMap<Bytes, KeyValue>), BoltError> {
    let reader = BoltReader::open(file)?;
    let mut kept = BTreeMap::new();
    let mut index = 0;
    if let Some(meta) = reader.bucket(b"meta")?
        && let Some(value) = reader.value(&meta, b"consistent_index")?
    {
        index = value.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    }
    if let Some(bucket) = reader.bucket(b"key")? {
        reader.scan(&bucket, &[], &mut |revision, record| {
            let kv = decode::<KeyValue>(record.clone());
            match revision.len() {
                REVISION_BYTES => kept.insert(kv.key.clone(), kv),
                _ => kept.remove(&kv.key),
            };
            ControlFlow::Continue(())
        })?;
    }
    Ok((index, kept))
}

fn decode<M: Message + Default>(body: Bytes) -> M {
    M::decode(body).expect("a node's reply is the message it should be")
}

fn mismatch(request: &impl Debug, reported: &impl Debug, wanted: &impl Debug) -> CheckResult {
    Err(Failure::new(
        INVARIANT,
        format!("{request:?}: {reported:?}\nexpected from the log: {wanted:?}"),
    ))
}
