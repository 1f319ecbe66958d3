//! Calls that only the leader can serve, which other members forward to it. Downgrade is handled
//! here too.

use std::time::Duration;

use bytes::Bytes;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb::downgrade_request::DowngradeAction;
use norn_proto::{etcdserverpb as pb, leasepb};
use prost::Message;

use crate::client_api::auth::Rpc;
use crate::connections::reply::Status;
use crate::event_loop::Core;
use crate::log::Value;
use crate::platform::runtime::{self, time};

/// Pause between two attempts to reach the leader.
const FORWARD_RETRY: Duration = Duration::from_millis(50);

/// Renews a lease.
pub(crate) async fn renew(rpc: &Rpc, message: Bytes) -> Result<Bytes, Status> {
    // Most renewals arrive at the leader. The forwarding future is boxed, so that it takes no
    // memory unless it is needed.
    match rpc.call(Method::LeaseKeepAlive, message.clone()).await {
        Err(Error::NotPrimaryLessor | Error::LeaderChanged) => {
            Box::pin(renew_at_leader(rpc, message)).await
        }
        result => result.map_err(Status::from),
    }
}

async fn renew_at_leader(rpc: &Rpc, message: Bytes) -> Result<Bytes, Status> {
    let header = header(rpc);
    let from_leader = |body: Bytes| {
        let reply = pb::LeaseKeepAliveResponse::decode(body).ok()?;
        let reply = pb::LeaseKeepAliveResponse { header: Some(header), ..reply };
        Some(Bytes::from(reply.encode_to_vec()))
    };

    let not_found = || {
        let id = pb::LeaseKeepAliveRequest::decode(message.clone()).map_or(0, |request| request.id);
        let reply = pb::LeaseKeepAliveResponse { header: Some(header), id, ttl: 0 };
        Bytes::from(reply.encode_to_vec())
    };

    let method = Method::LeaseKeepAlive;
    call_or_forward(
        rpc,
        method,
        message.clone(),
        "/leases",
        message.clone(),
        from_leader,
        not_found,
    )
    .await
}

pub(crate) async fn time_to_live(rpc: &Rpc, message: Bytes) -> Result<Bytes, Status> {
    let request = pb::LeaseTimeToLiveRequest::decode(message.clone())
        .map_err(|error| Status::from(Error::Malformed(error.to_string())))?;
    let header = header(rpc);
    let id = request.id;
    let forwarded = leasepb::LeaseInternalRequest { lease_time_to_live_request: Some(request) };

    let from_leader = |body: Bytes| {
        let reply = leasepb::LeaseInternalResponse::decode(body).ok()?;
        let reply = reply.lease_time_to_live_response?;
        let reply = pb::LeaseTimeToLiveResponse { header: Some(header), ..reply };
        Some(Bytes::from(reply.encode_to_vec()))
    };
    let not_found = || {
        let ttl = -1;
        let reply =
            pb::LeaseTimeToLiveResponse { header: Some(header), id, ttl, ..Default::default() };
        Bytes::from(reply.encode_to_vec())
    };

    let method = Method::LeaseTimeToLive;
    let body = forwarded.encode_to_vec().into();
    let path = "/leases/internal";
    let reply = call_or_forward(rpc, method, message, path, body, from_leader, not_found).await?;

    if rpc.with_node(|node| node.is_auth_enabled()) {
        let reply = pb::LeaseTimeToLiveResponse::decode(reply.clone());
        check_readable(rpc, &reply.unwrap_or_default().keys).await?;
    }
    Ok(reply)
}

/// Checks that the caller may read the keys that the leader has named. The leader does not know the
/// caller, and this member may not yet know that those keys belong to the lease.
async fn check_readable(rpc: &Rpc, keys: &[Bytes]) -> Result<(), Error> {
    let may_read = |key: &Bytes, range_end: Bytes| {
        let range = pb::RangeRequest { key: key.clone(), range_end, ..Default::default() };
        rpc.call(Method::MayRead, range.encode_to_vec().into())
    };
    let Some((first, last)) = keys.iter().min().zip(keys.iter().max()) else { return Ok(()) };

    // One permission usually covers all keys.
    let after_last = [&last[..], &[0]].concat();
    if may_read(first, after_last.into()).await.is_ok() {
        return Ok(());
    }

    for key in keys {
        may_read(key, Bytes::new()).await?;
    }
    Ok(())
}

pub(super) fn header(core: &Core) -> pb::ResponseHeader {
    let header = core.with_node(|node| node.header());
    pb::ResponseHeader {
        cluster_id: header.cluster_id,
        member_id: header.member_id,
        revision: header.revision,
        raft_term: header.raft_term,
    }
}

/// Tries the local node first. While this member is not the leader, it also forwards the call, and
/// retries until the local node or the leader responds.
///
/// `from_leader` converts the leader's response, and `not_found` makes the response for a lease
/// that the leader does not know.
async fn call_or_forward(
    rpc: &Rpc,
    method: Method,
    message: Bytes,
    path: &str,
    forwarded: Bytes,
    from_leader: impl Fn(Bytes) -> Option<Bytes>,
    not_found: impl Fn() -> Bytes,
) -> Result<Bytes, Status> {
    let timeout_ms = rpc.with_node(|node| node.config().request_timeout_ms());

    let attempts = async {
        loop {
            match rpc.call(method, message.clone()).await {
                Err(Error::NotPrimaryLessor | Error::LeaderChanged) => {}
                result => return result.map_err(Status::from),
            }

            for url in leader_urls(rpc) {
                let body = forwarded.clone();
                let pending = rpc.transport.post_pooled(&url, path, "application/protobuf", body);
                let response = runtime::select! {
                    response = pending => response,
                    () = wait_for_leader_change(rpc) => break,
                };
                match response {
                    Ok((200, body)) => {
                        if let Some(reply) = from_leader(body) {
                            return Ok(reply);
                        }
                    }
                    Ok((404, _)) => return Ok(not_found()),
                    _ => {}
                }
            }

            // The leader's URL may be in an entry that this member cannot apply.
            if rpc.with_node(|node| node.has_leader() && !node.serves_clients()) {
                return Err(Error::TimeoutWaitAppliedIndex.into());
            }
            time::sleep(FORWARD_RETRY).await;
        }
    };

    match time::timeout(Duration::from_millis(timeout_ms), attempts).await {
        Ok(result) => result,
        Err(_) if rpc.with_node(|node| node.has_leader()) => Err(Error::Timeout.into()),
        Err(_) => Err(Error::NoLeader.into()),
    }
}

/// Resolves when the leader changes. A leader that has lost power never responds, and a short lease
/// would expire before the request times out.
async fn wait_for_leader_change(core: &Core) {
    let leader = || core.with_node(|node| node.raft().leader());
    let first_leader = leader();
    while leader() == first_leader {
        time::sleep(FORWARD_RETRY).await;
    }
}

fn leader_urls(core: &Core) -> Vec<String> {
    core.with_node(|node| {
        let leader = node.raft().leader().0;
        if leader == node.id() {
            return Vec::new();
        }
        node.members().member(leader).map(|member| member.peer_urls.clone()).unwrap_or_default()
    })
}

/// Promotion errors that a retry would not change.
const PERMANENT_PROMOTION_ERRORS: [Error; 7] = [
    Error::LearnerNotReady,
    Error::MemberNotLearner,
    Error::MemberNotEnoughStarted,
    Error::PermissionDenied,
    Error::UserEmpty,
    Error::InvalidAuthToken,
    Error::AuthOldRevision,
];

/// The error that a leader's response names, if a retry would not change it. Between its members,
/// etcd prefixes a text with the package that it comes from, and not with `etcdserver`.
fn permanent_error(response: &str) -> Option<Error> {
    let is_named = |error: &Error| {
        let text = error.to_string();
        response.contains(text.trim_start_matches("etcdserver"))
    };

    PERMANENT_PROMOTION_ERRORS.into_iter().find(is_named)
}

/// Promotes a learner. The leader decides, because only it knows the learner's progress. It
/// checks `token` itself.
pub(crate) async fn promote(
    rpc: &Rpc,
    message: Bytes,
    token: Option<&str>,
) -> Result<Bytes, Status> {
    let request = pb::MemberPromoteRequest::decode(message.clone())
        .map_err(|error| Status::from(Error::Malformed(error.to_string())))?;
    let id = request.id;

    let timeout_ms = rpc.with_node(|node| node.config().request_timeout_ms());
    let attempts = async {
        loop {
            match rpc.call(Method::MemberPromote, message.clone()).await {
                Err(Error::NotLeader) => {}
                result => return result.map_err(Status::from),
            }

            for url in leader_urls(rpc) {
                let path = format!("/members/promote/{id}");
                match rpc.transport.post_with_token(&url, &path, token).await {
                    Ok((200, _)) => {
                        // A linearizable list returns the new members once this member has applied
                        // the change.
                        let list = pb::MemberListRequest { linearizable: true };
                        let body = list.encode_to_vec().into();
                        return rpc.call(Method::MemberList, body).await.map_err(Status::from);
                    }
                    Ok((404, _)) => return Err(Error::MemberNotFound.into()),
                    // Other errors may be transient: that member may have lost leadership.
                    Ok((_, body)) => {
                        if let Some(error) = permanent_error(&String::from_utf8_lossy(&body)) {
                            return Err(error.into());
                        }
                    }
                    Err(_) => {}
                }
            }
            time::sleep(FORWARD_RETRY).await;
        }
    };

    match time::timeout(Duration::from_millis(timeout_ms), attempts).await {
        Ok(result) => result,
        Err(_) => Err(Error::Timeout.into()),
    }
}

/// Changes the target of a downgrade. Cancelling always succeeds, even if there was nothing to
/// cancel, as in etcd.
pub(crate) async fn downgrade(rpc: &Rpc, message: Bytes) -> Result<Bytes, Status> {
    let request = pb::DowngradeRequest::decode(message.clone())
        .map_err(|error| Status::from(Error::Malformed(error.to_string())))?;

    let error = match rpc.call(Method::Downgrade, message).await {
        Err(error) if error != Error::NotSupportedForLearner => error,
        done => return Ok(done?),
    };

    // A client without permission gets that error, whatever it asked for, so that it can log in
    // again.
    if matches!(
        error,
        Error::UserEmpty
            | Error::UserNotFound
            | Error::PermissionDenied
            | Error::InvalidAuthToken
            | Error::AuthOldRevision
    ) {
        return Err(error.into());
    }

    let fields = [("error", Value::Text(&error.to_string()))];
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Cancel) => {
            rpc.log.warn("failed to cancel downgrade", &fields);
            Ok(rpc.with_node(|node| node.downgrade_reply()))
        }
        Ok(DowngradeAction::Enable) => {
            rpc.log.warn("reject downgrade request", &fields);
            Err(error.into())
        }
        _ => Err(error.into()),
    }
}
