//! Authorization in a history that a program has recorded itself. The simulator's own calls are
//! checked when their response arrives.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use crate::checkers::model::Model;
use crate::checkers::model::users::{
    Access, RequiredPermission, needed_for_delete, needed_for_put, needed_for_range, needed_for_txn,
};
use crate::event_log::history::{CheckResult, Failure, Op, OpRequest};

/// An authenticated client's request, and its outcome.
#[derive(Clone, Debug)]
pub struct AuthAttempt {
    pub name: String,
    pub wish: AuthTarget,
    /// Log index at which the client's token was issued. `None`: it had no token.
    pub token: Option<u64>,
    /// The member's applied index when it received the request. It may deny it immediately.
    pub here: u64,
    /// Index that the member must have applied before it accepts the request.
    pub from: u64,
    /// The member's applied index when it responded, and whether it permitted the request. `None`:
    /// there was no such response.
    pub end: Option<(u64, bool)>,
}

#[derive(Clone, Debug)]
pub enum AuthTarget {
    /// An operation, by its index in the history.
    Op(usize),
    /// A watch of a range.
    Watch(pb::RangeRequest),
}

/// The permissions that a request needs. `None`: they depend on more than its keys, and the model
/// checks them.
fn required_permissions(ask: &OpRequest) -> Option<Vec<RequiredPermission>> {
    Some(match ask {
        OpRequest::Get { key, .. } => vec![(Access::Read, key.clone(), Bytes::new())],
        OpRequest::Query(request) => vec![needed_for_range(request)],
        OpRequest::Put { key, lease: 0, .. } => needed_for_put(
            &pb::PutRequest { key: key.clone(), ..Default::default() },
            &BTreeSet::new(),
        ),
        OpRequest::DeleteRange(request) => needed_for_delete(request),
        OpRequest::Txn(request) => needed_for_txn(request, &Default::default()),
        _ => return None,
    })
}

pub fn check(attempts: &[AuthAttempt], ops: &[Op], model: &Model) -> CheckResult {
    for attempt in attempts {
        let Some((until, is_permitted)) = attempt.end else { continue };

        // An invalid token must be rejected as such, before any permission is checked.
        if let Some(issued) = attempt.token {
            let invalidates_token = |(at, name): &&(u64, Option<String>)| {
                let concerns = name.as_ref().is_none_or(|name| *name == attempt.name);
                concerns && issued < *at && *at <= attempt.here
            };
            // Tokens are not checked while authentication is disabled. The token of a write is
            // checked only when the member gets the request, not when it is applied.
            let mut users = model.users_between(attempt.here, until.max(attempt.here));
            if let Some((at, _)) = model.token_ends.iter().find(invalidates_token)
                && users.all(|users| users.is_enabled)
            {
                let detail = format!("{attempt:?}, over since index {at}");
                return Err(Failure::new("A password change invalidates earlier tokens.", detail));
            }
        }

        let needs = match &attempt.wish {
            AuthTarget::Op(op) => required_permissions(&ops[*op].ask),
            AuthTarget::Watch(request) => Some(vec![needed_for_range(request)]),
        };
        let Some(needs) = needs else { continue };
        let from = if is_permitted { attempt.from } else { attempt.here };
        let mut decisions = model
            .users_between(from, until.max(from))
            .map(|users| needs.iter().all(|need| users.is_permitted(&attempt.name, need)));
        if decisions.any(|decision| decision == is_permitted) {
            continue;
        }

        let invariant = if is_permitted {
            "No read, write or watch succeeds without permission."
        } else {
            "An authorized request is not denied."
        };
        let shown = if let AuthTarget::Op(op) = attempt.wish { vec![&ops[op]] } else { vec![] };
        return Err(Failure::new(invariant, format!("{attempt:?} {needs:?}")).with_ops(&shown));
    }
    Ok(())
}
