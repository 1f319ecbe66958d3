//! Checks the response to a call.

use bytes::Bytes;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::{Call, CallGenerator, Caller, Request, Scene};
use crate::checkers::invariants::inspection::{self, MemberFacts};
use crate::checkers::invariants::permissions::{self, AuthAttempt, AuthTarget};
use crate::event_log::history::{CheckResult, Failure, Outcome};
use crate::workload::inspection::InspectorRequest;
use crate::workload::{self, guests, invalid_requests};

/// The member that has responded, in the incarnation that the call was drawn for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Responder {
    /// Its applied index before it served the call, or an earlier one.
    pub applied_before: u64,
    pub applied_after: u64,
    /// `None`: not known for the time of the response.
    pub is_learner: Option<bool>,
}

/// Every response begins with a header.
#[derive(prost::Message)]
struct AnyResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
}

impl CallGenerator {
    /// Checks a response. `op`: the call's index in the history, if it is an operation; its outcome
    /// is then returned. `responder` is `None` if the member is unknown, as behind a proxy.
    pub(crate) fn on_response(
        &mut self,
        scene: &Scene<'_>,
        (call, op): (&Call, Option<usize>),
        result: Result<Bytes, Error>,
        responder: Option<Responder>,
    ) -> Result<Option<Outcome>, Failure> {
        let result = match &call.request {
            Request::Watch(_) => result.and_then(watch_result),
            _ => result,
        };
        self.update_state(call, &result);
        let is_denied = match result {
            Err(Error::PermissionDenied) => true,
            // A guest gets this error if authentication is enabled while its request is in flight.
            Err(Error::UserEmpty) => call.caller == Caller::Anonymous,
            _ => false,
        };
        if let Some(responder) = responder.filter(|_| scene.raft.lost_at.is_none()) {
            if result.is_ok() || is_denied {
                self.check_authorization(scene, (call, op), !is_denied, responder)?;
            }
            check_content(scene, call, &result, responder)?;
        }
        Ok(call.op().map(|ask| match is_denied {
            true => Outcome::Refused(guests::PERMISSION_DENIED.into()),
            false => workload::decode_outcome(&ask, result),
        }))
    }

    fn update_state(&mut self, call: &Call, result: &Result<Bytes, Error>) {
        match (&call.request, result) {
            (
                Request::Administer { step: Some(step), .. },
                Ok(_) | Err(Error::UserAlreadyExist | Error::RoleAlreadyExist),
            ) if *step == self.setup_done => self.setup_done += 1,
            (Request::Authenticate { name, .. }, Ok(body)) => {
                let token =
                    pb::AuthenticateResponse::decode(body.clone()).unwrap_or_default().token;
                // A simple token ends with the index of the entry before the one that issued it.
                let before =
                    token.rsplit_once('.').and_then(|(_, index)| index.parse::<u64>().ok());
                self.tokens.insert(name.clone(), (token.into(), before.map(|index| index + 1)));
            }
            (_, Err(Error::InvalidAuthToken | Error::AuthOldRevision)) => {
                self.tokens.remove(call.caller.name());
            }
            _ => {}
        }
        match result {
            // The core tier has no server that would forward a call to the leader.
            Err(error)
                if invalid_requests::is_caused_by_cluster_state(error)
                    && *error != Error::NotPrimaryLessor =>
            {
                self.unserved
                    .entry(call.number)
                    .and_modify(|text| *text = format!("{call:?}\n{error}"));
            }
            _ => drop(self.unserved.remove(&call.number)),
        }
    }

    fn check_authorization(
        &mut self,
        scene: &Scene<'_>,
        (call, op): (&Call, Option<usize>),
        is_permitted: bool,
        responder: Responder,
    ) -> CheckResult {
        let (name, here) =
            (call.caller.name(), call.target.status.map_or(0, |status| status.applied));
        if let Some((method, body)) = call.encode() {
            let window = (here, scene.raft.model.applied.max(here));
            permissions::check_method(
                (method, &body),
                name,
                is_permitted,
                window,
                &scene.raft.model,
            )?;
        }
        // A member authorizes watches and serializable reads by its local state.
        let (wish, is_local) = match (&call.request, op) {
            _ if call.caller == Caller::Root => return Ok(()),
            (Request::Watch(range), _) => (AuthTarget::Watch(range.clone()), true),
            (_, Some(op)) => {
                (AuthTarget::Op(op), call.op().is_some_and(|ask| ask.is_serializable()))
            }
            _ => return Ok(()),
        };
        self.attempts.push(AuthAttempt {
            name: name.to_owned(),
            wish,
            token: if let Caller::Token { issued, .. } = call.caller { issued } else { None },
            here,
            from: if is_local { here } else { here.max(call.cluster_applied) },
            end: Some((responder.applied_after, is_permitted)),
        });
        Ok(())
    }
}

/// A watch is rejected in its first response.
fn watch_result(body: Bytes) -> Result<Bytes, Error> {
    let response = pb::WatchResponse::decode(body.clone()).expect("a watch response");
    let reason =
        Error::FIXED.iter().find(|error| response.cancel_reason.ends_with(&error.to_string()));
    if response.canceled { Err(reason.cloned().unwrap_or(Error::WatchCanceled)) } else { Ok(body) }
}

fn check_content(
    scene: &Scene<'_>,
    call: &Call,
    result: &Result<Bytes, Error>,
    responder: Responder,
) -> CheckResult {
    let model = &scene.raft.model;
    match (&call.request, result) {
        (Request::Inspect(InspectorRequest::Export), Ok(database)) => {
            return inspection::check_export(database.clone(), model);
        }
        (Request::Inspect(InspectorRequest::Move { to }), Ok(_)) if !scene.raft.has_led(*to) => {
            let invariant = "After a successful leadership transfer, the target has been leader.";
            return Err(Failure::new(invariant, format!("{call:?}")));
        }
        (Request::Authenticate { has_right_password: false, .. }, Ok(_)) => {
            return Err(Failure::new("A wrong password is rejected.", format!("{call:?}")));
        }
        (_, Ok(body)) => check_header(call, body)?,
        (_, Err(_)) => {}
    }
    let Request::Inspect(request) = &call.request else { return Ok(()) };
    let facts = MemberFacts {
        is_learner: responder.is_learner,
        election_ms: scene.options.election_us() / 1_000,
        members: Some(scene.members),
    };
    inspection::check_with(
        request,
        result,
        &facts,
        (responder.applied_before, responder.applied_after),
        model,
    )
}

fn check_header(call: &Call, body: &Bytes) -> CheckResult {
    // etcd sends no header in these responses.
    if matches!(call.encode(), Some((Method::Defragment | Method::MoveLeader, _))) {
        return Ok(());
    }
    let header = AnyResponse::decode(body.clone()).unwrap_or_default().header.unwrap_or_default();
    // The ID of a member that has just joined may not be known.
    if header.cluster_id != 0 && [header.member_id, 0].contains(&call.target.id) {
        return Ok(());
    }
    Err(Failure::new("A response names its cluster and member.", format!("{call:?}\n{header:?}")))
}
