//! Authorization: no user reads, writes or watches without permission, and no permitted request is
//! denied.

use std::collections::BTreeSet;

use norn_proto::etcdserverpb as pb;

use crate::checking::model::Model;
use crate::checking::model::users::{Access, Need, to_delete, to_put, to_read, to_transact};
use crate::tracing::history::{Ask, Failure, Op, Verdict};

/// An authenticated client's request, and its outcome.
#[derive(Clone, Debug)]
pub struct Visit {
    pub name: String,
    pub wish: Wish,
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
pub enum Wish {
    /// An operation, by its index in the history.
    Op(usize),
    /// A watch of a range.
    Watch(pb::RangeRequest),
}

/// The permissions that a request needs. `None`: they depend on more than its keys, and the model
/// checks them.
fn needs(ask: &Ask) -> Option<Vec<Need>> {
    Some(match ask {
        Ask::Get { key, .. } => vec![(Access::Read, key.clone(), bytes::Bytes::new())],
        Ask::Query(r) => vec![to_read(r)],
        Ask::Put { key, lease: 0, .. } => {
            to_put(&pb::PutRequest { key: key.clone(), ..Default::default() }, &BTreeSet::new())
        }
        Ask::DeleteRange(r) => to_delete(r),
        Ask::Txn(r) => to_transact(r, &Default::default()),
        _ => return None,
    })
}

pub fn check(visits: &[Visit], ops: &[Op], model: &Model) -> Verdict {
    for visit in visits {
        let Some((until, is_let_in)) = visit.end else { continue };
        if is_let_in && let Some(issued) = visit.token {
            let is_its_end = |(at, name): &&(u64, Option<String>)| {
                let concerns = name.as_ref().is_none_or(|name| *name == visit.name);
                concerns && issued < *at && *at <= visit.here
            };
            // Tokens are not checked while authentication is disabled. The token of a write is
            // checked only when the member gets the request, not when it is applied.
            let mut users = model.users_between(visit.here, until.max(visit.here));
            if let Some((at, _)) = model.token_ends.iter().find(is_its_end)
                && users.all(|users| users.is_enabled)
            {
                let detail = format!("{visit:?}, over since index {at}");
                return Err(Failure::new(
                    "A token ends with the password that it was given for.",
                    detail,
                ));
            }
        }
        let needs = match &visit.wish {
            Wish::Op(op) => needs(&ops[*op].ask),
            Wish::Watch(r) => Some(vec![to_read(r)]),
        };
        let Some(needs) = needs else { continue };
        let from = if is_let_in { visit.from } else { visit.here };
        let mut may = model
            .users_between(from, until.max(from))
            .map(|users| needs.iter().all(|need| users.allow(&visit.name, need)));
        if may.any(|may| may == is_let_in) {
            continue;
        }
        let promise = match is_let_in {
            true => "Nobody reads, writes or watches without permission.",
            false => "Whoever has permission is let in.",
        };
        let shown = if let Wish::Op(op) = visit.wish { vec![&ops[op]] } else { vec![] };
        return Err(Failure::new(promise, format!("{visit:?} {needs:?}")).shown_by(&shown));
    }
    Ok(())
}
