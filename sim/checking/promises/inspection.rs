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

use crate::checking::model::Model;
use crate::checking::model::users::Users;
use crate::checking::promises::state::sorted;
use crate::tracing::history::{Failure, Verdict};
use crate::workload::blunders;
use crate::workload::inspection::Question;

const TRUE: &str = "What a member says of the cluster is so.";
/// Length of the key of a stored record, which is a revision. The keys of deletions are one byte
/// longer.
const REVISION_BYTES: usize = 17;

/// The member's applied index before the request and after the response.
pub type Between = (u64, u64);

pub fn check<R: Reader>(
    question: &Question,
    answer: &Result<Bytes, Error>,
    node: &Node<R>,
    (before, after): Between,
    model: &Model,
) -> Verdict {
    // The model knows only the newest state of leases and alarms.
    let is_newest = before == after && after == model.applied;
    let is_user_known = |name: &String| {
        model.users_between(before, after).any(|users| users.users.contains_key(name))
    };
    if let Question::Blunder(number) = question {
        let (_, _, wanted) = blunders::all().swap_remove(*number);
        let is_so = match answer {
            Ok(_) => false,
            Err(error) => *error == wanted || blunders::is_circumstance(error),
        };
        return if is_so { Ok(()) } else { wrong(question, answer, &wanted) };
    }
    let body = match answer {
        Ok(body) => body.clone(),
        Err(Error::UserNotFound) => match question {
            Question::User(name) if is_user_known(name) && before == after => {
                return wrong(question, &Error::UserNotFound, &"the log has that user");
            }
            _ => return Ok(()),
        },
        Err(Error::PeerUrlExists) if matches!(question, Question::Update { .. }) => {
            return wrong(question, &Error::PeerUrlExists, &"its own URL");
        }
        Err(_) => return Ok(()),
    };
    let fits = |has: &dyn Fn(&Users) -> bool| model.users_between(before, after).any(has);
    match question {
        Question::Promote { id } => return wrong(question, &"done", id),
        Question::Status => {
            let r = read::<pb::StatusResponse>(body);
            let alarms: Vec<&String> =
                r.errors.iter().filter(|error| error.contains("alarm:")).collect();
            if is_newest && alarms.len() != model.alarms.len() {
                return wrong(question, &r, &model.alarms);
            }
            let applied = r.raft_applied_index;
            let is_so = (before..=after).contains(&applied)
                && r.raft_index >= applied
                && r.db_size >= r.db_size_in_use
                && r.is_learner == node.is_learner();
            if !is_so {
                return wrong(question, &r, &(before, after, node.is_learner()));
            }
        }
        Question::Leases if is_newest => {
            let r = read::<pb::LeaseLeasesResponse>(body);
            let told: BTreeSet<i64> = r.leases.iter().map(|lease| lease.id).collect();
            if !told.iter().eq(model.leases.keys()) {
                return wrong(question, &told, &model.leases);
            }
        }
        Question::TimeToLive(id) if is_newest => {
            let r = read::<pb::LeaseTimeToLiveResponse>(body);
            let keys: BTreeSet<Bytes> = r.keys.iter().cloned().collect();
            let is_so = match model.leases.get(id) {
                None => r.ttl == -1 && keys.is_empty(),
                Some(attached) => r.granted_ttl > 0 && r.ttl <= r.granted_ttl && keys == *attached,
            };
            if !is_so {
                return wrong(question, &r, &model.leases.get(id));
            }
        }
        Question::Alarms if is_newest => {
            let r = read::<pb::AlarmResponse>(body);
            let told = r.alarms.iter().map(|alarm| (alarm.alarm, alarm.member_id));
            if told.collect::<BTreeSet<_>>() != model.alarms {
                return wrong(question, &r, &model.alarms);
            }
        }
        Question::AuthStatus => {
            let r = read::<pb::AuthStatusResponse>(body);
            let is =
                |users: &Users| r.enabled == users.is_enabled && r.auth_revision == users.revision;
            if !fits(&is) {
                return wrong(question, &r, &(before, after));
            }
        }
        Question::Users => {
            let told: BTreeSet<String> =
                read::<pb::AuthUserListResponse>(body).users.into_iter().collect();
            if !fits(&|users| told.iter().eq(users.users.keys())) {
                return wrong(question, &told, &(before, after));
            }
        }
        Question::User(name) => {
            let told: BTreeSet<String> =
                read::<pb::AuthUserGetResponse>(body).roles.into_iter().collect();
            if !fits(&|users| users.users.get(name) == Some(&told)) {
                return wrong(question, &told, &(before, after));
            }
        }
        Question::Roles => {
            let told: BTreeSet<String> =
                read::<pb::AuthRoleListResponse>(body).roles.into_iter().collect();
            if !fits(&|users| told.iter().eq(users.roles.keys())) {
                return wrong(question, &told, &(before, after));
            }
        }
        Question::Role(name) if name != "root" => {
            let told = sorted(read::<pb::AuthRoleGetResponse>(body).perm);
            let is =
                |users: &Users| users.roles.get(name).cloned().map(sorted).as_ref() == Some(&told);
            if !fits(&is) {
                return wrong(question, &told, &(before, after));
            }
        }
        Question::Grant { ttl } => {
            let r = read::<pb::LeaseGrantResponse>(body);
            if r.id <= 0 || r.ttl < *ttl || !model.lives.contains_key(&r.id) {
                return wrong(question, &r, &"a lease of that time");
            }
        }
        Question::Update { id, urls } => {
            let r = read::<pb::MemberUpdateResponse>(body);
            let own = r.members.iter().find(|member| member.id == *id);
            if own.is_none_or(|member| member.peer_ur_ls != *urls) {
                return wrong(question, &r, urls);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Checks a saved database: it has all keys as of its applied index.
pub fn check_export(file: Bytes, model: &Model) -> Verdict {
    let damaged =
        |error: BoltError| Failure::new(TRUE, format!("a database that was saved: {error:?}"));
    let (index, kept) = kept(file).map_err(damaged)?;
    let Some((revision, _)) = model.at_index.get(&index) else { return Ok(()) };
    let wanted = model.at(*revision);
    if wanted.iter().eq(kept.values()) {
        return Ok(());
    }
    wrong(&"what was saved", &kept, &wanted)
}

/// The applied index of a database, and its keys that are not deleted.
fn kept(file: Bytes) -> Result<(u64, BTreeMap<Bytes, KeyValue>), BoltError> {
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
            let kv = read::<KeyValue>(record.clone());
            match revision.len() {
                REVISION_BYTES => kept.insert(kv.key.clone(), kv),
                _ => kept.remove(&kv.key),
            };
            ControlFlow::Continue(())
        })?;
    }
    Ok((index, kept))
}

fn read<M: Message + Default>(body: Bytes) -> M {
    M::decode(body).expect("a node's reply is the message it should be")
}

fn wrong(question: &impl Debug, told: &impl Debug, wanted: &impl Debug) -> Verdict {
    Err(Failure::new(TRUE, format!("{question:?}: {told:?}\nthe log says: {wanted:?}")))
}
