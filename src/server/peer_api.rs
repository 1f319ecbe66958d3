//! The peer HTTP API: raft streams and messages, snapshots, members and leases.

pub(crate) mod rejected;
mod snapshots;
pub(crate) mod version_limit;

use std::rc::Rc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use norn_knobs::sometimes;
use norn_node::{CLUSTER_VERSION, Error, Method, NodeInput, SERVER_VERSION, parse_version};
use norn_proto::{etcdserverpb as pb, leasepb};
use norn_raft::codec;
use prost::Message;

use crate::client_api::auth::credentials;
use crate::client_api::http::{browsers, routes};
use crate::config::MemberConfig;
use crate::connections::dialer::{self, CLUSTER_ID};
use crate::connections::reply::{Body, JSON, PLAIN, page};
use crate::event_loop::Core;
use crate::membership::auto::responder;
use crate::membership::initial_state;
use crate::peers::codec::StreamKind;
use crate::peers::resumable;
use crate::peers::transport::{FAST_FAILOVER, NORN_VERSION, STREAM_ESTABLISHED, hex_header};
use crate::platform::runtime::time;
use crate::repair::data_hash::{self, SUMMARY_FIELD, Summary};
use crate::repair::transfer;
use crate::routes::pages::PeerPage;
use crate::routes::{HttpRoute, Miss, Needs, find, table};
use crate::senders::{self, Grounds, sender_id};
use crate::telemetry::audit::PeerDownload;

/// Largest raft message in a POST.
const POST_BYTES_MAX: usize = 512 << 20;
const LEASE_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn serve(
    core: &Rc<Core>,
    config: &MemberConfig,
    request: Request<Incoming>,
) -> Response<Body> {
    if let Some(refused) = browsers::reject_at_peer_port(request.headers()) {
        return refused;
    }

    let path = request.uri().path().to_owned();
    let found = find(table::PEER, request.method(), &path);

    let mut response = match (check_cluster(core, request.headers()), found) {
        (Err(refused), _) => *refused,
        (Ok(()), Err(Miss::Path)) => not_found(),
        (Ok(()), Err(Miss::Method)) => page(405, PLAIN, "Method Not Allowed\n"),
        (Ok(()), Ok((route, rest))) => serve_route(core, config, route, rest, request).await,
    };

    response.headers_mut().insert(CLUSTER_ID, hex_header(core.transport.cluster_id()));
    if path.starts_with("/raft/stream/") {
        // Rejections need this header too. Without it etcd ignores the status, so a removed member
        // would never learn of its removal.
        let version = HeaderValue::from_static(SERVER_VERSION);
        response.headers_mut().insert("X-Server-Version", version);
    }
    response
}

/// `rest` is the end of the path, for which the route has a `*`.
async fn serve_route(
    core: &Rc<Core>,
    config: &MemberConfig,
    route: &HttpRoute<PeerPage>,
    rest: &str,
    request: Request<Incoming>,
) -> Response<Body> {
    let needs = route.needs;

    match route.page {
        PeerPage::Stream | PeerPage::Hash | PeerPage::Repair
            if browsers::is_from_browser(request.headers()) =>
        {
            page(403, PLAIN, "the peer port serves no web page\n")
        }
        PeerPage::Version => page(200, JSON, version_json(core)),
        PeerPage::Members => serve_members(core),
        PeerPage::Probe => {
            let now = norn_go::timestamp(time::unix());
            page(200, JSON, format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n"))
        }
        PeerPage::Downgrade => downgrade_enabled(core).await,
        PeerPage::Stream => serve_stream(core, rest, &request.into_parts().0).await,
        PeerPage::Hash => hash_kv(core, needs, request).await,
        PeerPage::TimeToLive => serve_lease_time_to_live(core, needs, request).await,
        PeerPage::Promote => promote(core, rest, request.headers()).await,
        PeerPage::Message => serve_raft_message(core, request).await,
        PeerPage::Database => snapshots::receive_database(core, request).await,
        PeerPage::Renewal => serve_lease_renewal(core, request).await,
        PeerPage::SegmentsState => snapshots::serve_state(core, rest),
        PeerPage::Segments => snapshots::receive_segments(core, rest, request).await,
        PeerPage::Repair => transfer::serve(core, needs, &request.into_parts().0).await,
        PeerPage::Join => responder::serve_join(core, config, request).await,
        PeerPage::Salt => responder::serve_salt(core).await,
        PeerPage::Query => responder::serve_query(core, config, request).await,
        // Only a server that waits for its cluster dials itself.
        PeerPage::Itself => not_found(),
        PeerPage::AuthCheck => senders::auth_check::serve(core).await,
        PeerPage::Confirm => {
            senders::confirm(&core.transport.dialer.nonces, Some(&core.transport), request).await
        }
    }
}

fn not_found() -> Response<Body> {
    page(404, PLAIN, "404 page not found\n")
}

/// Reports whether a downgrade is in progress. A linearizable barrier comes first, so the result
/// holds for the cluster and not only for this member.
async fn downgrade_enabled(core: &Core) -> Response<Body> {
    match core.call(Method::Barrier, Bytes::new()).await {
        Ok(_) => {
            let is_enabled = core.with_node(|node| node.downgrade_target().is_some());
            page(200, "text/plain", is_enabled.to_string())
        }
        Err(error) => page(500, PLAIN, format!("failed linearized read: {error}\n")),
    }
}

fn version_json(core: &Core) -> String {
    match version_limit::advertised_version(core) {
        Some((major, minor)) => routes::version_of(core, &format!("{major}.{minor}.0")),
        None => routes::version(core),
    }
}

fn serve_members(core: &Core) -> Response<Body> {
    let mut response = page(200, JSON, members_json(core));

    let state = core.membership.initial_state.get();
    if let Some(state) = state.filter(|_| core.with_node(initial_state::is_relevant)) {
        response.headers_mut().insert(initial_state::HEADER, hex_header(state));
    }

    response
}

fn members_json(core: &Core) -> String {
    core.with_node(|node| {
        let members = node.members_in_log();
        let members: Vec<String> = members.iter().map(norn_node::Member::to_json).collect();
        format!("[{}]\n", members.join(","))
    })
}

const CLUSTER_MISMATCH_HINT: &str = "the two members belong to different clusters. If the cluster was restored, one of them still \
    has its old data directory, or was restored from another snapshot or by another tool: restore it as the others were";

/// Rejects members of another cluster, which may have been given one of our addresses.
fn check_cluster(core: &Core, headers: &HeaderMap) -> Result<(), Box<Response<Body>>> {
    let Some(theirs) = headers.get(CLUSTER_ID) else { return Ok(()) };
    let theirs = String::from_utf8_lossy(theirs.as_bytes());
    let ours = core.transport.cluster_id();
    if u64::from_str_radix(&theirs, 16) == Ok(ours) {
        return Ok(());
    }

    sometimes!("a request comes from another cluster");
    let urls = headers.get("X-PeerURLs").and_then(|urls| urls.to_str().ok());
    let url = urls.and_then(|urls| urls.split(',').find(|url| norn_node::is_peer_url(url)));
    core.transport.encounters.record(dialer::cluster_id(headers), url.map(str::to_owned));

    let ours = format!("{ours:x}");
    let fields = [
        ("local-member-cluster-id", (&ours).into()),
        ("remote-peer-cluster-id", (&*theirs).into()),
        ("hint", CLUSTER_MISMATCH_HINT.into()),
    ];
    if core.transport.encounters.throttle.count(&theirs, "cluster ID mismatch").is_some() {
        core.log.warn("request cluster ID mismatch", &fields);
    }
    Err(Box::new(page(412, PLAIN, "cluster ID mismatch\n")))
}

/// Rejects members whose version is incompatible with ours.
fn check_versions(core: &Core, headers: &HeaderMap) -> Result<(), Box<Response<Body>>> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let version = text("X-Server-Version").map_or(Some((2, 0)), parse_version);
    let min_cluster = text("X-Min-Cluster-Version").map_or(Some((2, 0)), parse_version);
    let own = parse_version(SERVER_VERSION);

    if version < Some((3, 0)) || min_cluster > own || parse_version(CLUSTER_VERSION) > own {
        let from = sender_id(headers).unwrap_or(0);
        core.transport.log_drop(&core.log, from, "incompatible version");
        return Err(Box::new(page(412, PLAIN, "incompatible version\n")));
    }
    Ok(())
}

/// Records what the headers of a request say about its sender.
fn record_sender(core: &Core, headers: &HeaderMap) {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let Some(from) = sender_id(headers) else { return };

    // The sender may need a response before this member's log knows it.
    if let Some(urls) = text("X-PeerURLs").filter(|urls| !urls.is_empty()) {
        core.transport.add_unknown_peer(from, urls);
    }

    // A member makes a request before it can ask for a snapshot, so the node learns this in time.
    if core.transport.has_peer(from) {
        let accepts = headers.contains_key(resumable::ACCEPTS_SEGMENTS);
        core.enqueue(NodeInput::PeerAcceptsSegments { peer: from, accepts });
    }
}

async fn serve_stream(core: &Rc<Core>, path: &str, request: &Parts) -> Response<Body> {
    let headers = &request.headers;
    if let Err(refused) = check_versions(core, headers) {
        return *refused;
    }
    record_sender(core, headers);

    let Some((kind, from)) = parse_stream_path(path) else {
        return page(404, PLAIN, "invalid path\n");
    };

    if core.transport.is_removed(from) {
        return page(410, PLAIN, "removed member\n");
    }
    let to = headers.get("X-Raft-To").and_then(|value| value.to_str().ok());
    if to.and_then(|id| u64::from_str_radix(id, 16).ok()) != Some(core.transport.id()) {
        sometimes!("a stream is requested for another member's ID");
        core.transport.log_id_mismatch(&core.log, from, to.unwrap_or_default());
        return page(412, PLAIN, "to field mismatch\n");
    }

    let unknown_sender = || page(404, PLAIN, "error sender not found\n");
    if !core.transport.has_peer(from) {
        return unknown_sender();
    }

    // The stream carries every later write, so it is audited like a download of the data.
    let download = PeerDownload::new("PeerStream", &request.extensions, Some(from));
    let is_proved = match senders::check_stream(core, from, request).await {
        Ok(grounds) => grounds == Grounds::Proved,
        Err(refusal) => {
            core.transport.log_refused_stream(&core.log, from, &refusal.to_string());
            return refusal.response();
        }
    };
    let Some(parts) = core.transport.attach(from, kind, is_proved) else { return unknown_sender() };

    let local = format!("{:x}", core.transport.id());
    let remote = format!("{from:x}");
    let fields = [
        ("stream-writer-type", kind.log_name().into()),
        ("local-member-id", (&local).into()),
        ("remote-peer-id", (&remote).into()),
    ];
    core.log.info(STREAM_ESTABLISHED, &fields);
    core.observers.audit.record_download(&download, "started", false);

    let mut response = Response::new(Body::Stream(parts));
    response.headers_mut().insert(FAST_FAILOVER, HeaderValue::from_static("1"));
    let version = HeaderValue::from_static(env!("CARGO_PKG_VERSION"));
    response.headers_mut().insert(NORN_VERSION, version);
    response
}

/// The kind of a stream and the ID of the member that requests it, from `<kind>/<ID>`.
fn parse_stream_path(path: &str) -> Option<(StreamKind, u64)> {
    let (kind, id) = path.split_once('/')?;
    let kind = match kind {
        "msgapp" => StreamKind::MsgApp,
        "message" => StreamKind::Message,
        _ => return None,
    };

    Some((kind, u64::from_str_radix(id, 16).ok()?))
}

/// Reads a body of at most `max` bytes. The error is the HTTP status for the response.
async fn read_body(body: Incoming, max: usize) -> Result<Bytes, u16> {
    let body = http_body_util::Limited::new(body, max);
    match body.collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => Err(413),
        Err(_) => Err(400),
    }
}

async fn serve_raft_message(core: &Rc<Core>, request: Request<Incoming>) -> Response<Body> {
    if let Err(refused) = check_versions(core, request.headers()) {
        return *refused;
    }
    record_sender(core, request.headers());

    let body = match read_body(request.into_body(), POST_BYTES_MAX).await {
        Ok(body) => body,
        Err(status) => {
            core.transport.log_drop(&core.log, 0, "a POST is too large or incomplete");
            return page(status, PLAIN, "error reading raft message\n");
        }
    };

    let len = body.len();
    let Ok(message) = codec::decode_message(body) else {
        core.transport.log_drop(&core.log, 0, "a POST is not a raft message");
        return page(400, PLAIN, "error unmarshalling raft message\n");
    };

    if let Some(refused) = check_addresses(core, &message) {
        return refused;
    }

    if core.transport.has_peer(message.from.0) {
        core.transport.metrics.received(message.from.0, len);
    }
    if message.kind.is_local() {
        core.transport.log_drop(&core.log, message.from.0, "its type is local to a member");
    } else {
        core.enqueue(NodeInput::Message(message));
    }
    empty_response(204)
}

/// Rejects messages from removed members, and those addressed to another member. Status 403 makes
/// the sender stop permanently, so no other error may use it.
fn check_addresses(core: &Core, message: &norn_raft::Message) -> Option<Response<Body>> {
    let refuse = |why: &str| {
        core.transport.log_drop(&core.log, message.from.0, why);
        page(403, JSON, format!("{{\"message\":\"{why}\"}}"))
    };
    if core.transport.is_removed(message.from.0) {
        return Some(refuse("cannot process message from removed member"));
    }
    if message.to.0 != core.transport.id() {
        sometimes!("a raft message is posted to another member's ID");
        let mut refusal = refuse("cannot process message to mismatch member");

        // etcd stops at a 403, as if it had been removed. A member that still addresses this one's
        // predecessor only lags behind, or was rolled back.
        if core.transport.is_removed(message.to.0) {
            *refusal.status_mut() = http::StatusCode::PRECONDITION_FAILED;
        }
        return Some(refusal);
    }
    None
}

fn empty_response(status: u16) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() =
        http::StatusCode::from_u16(status).unwrap_or(http::StatusCode::NO_CONTENT);
    response
}

const NOT_APPLIED: &str = "waiting for node to catch up its applied index has timed out\n";

async fn serve_lease_renewal(core: &Rc<Core>, request: Request<Incoming>) -> Response<Body> {
    let body = match read_body(request.into_body(), LEASE_BYTES_MAX).await {
        Ok(body) => body,
        Err(status) => return page(status, PLAIN, "error reading body\n"),
    };

    match core.call(Method::LeaseKeepAlive, body).await {
        Ok(reply) => {
            let Ok(reply) = pb::LeaseKeepAliveResponse::decode(reply) else {
                return page(500, PLAIN, "bad reply\n");
            };
            if reply.ttl <= 0 {
                return page(404, PLAIN, "lease not found\n");
            }

            let reply = pb::LeaseKeepAliveResponse { header: None, ..reply };
            page(200, "application/protobuf", reply.encode_to_vec())
        }
        Err(Error::TimeoutWaitAppliedIndex) => page(408, PLAIN, NOT_APPLIED),
        Err(error) => page(400, PLAIN, format!("{error}\n")),
    }
}

async fn serve_lease_time_to_live(
    core: &Core,
    needs: Needs,
    request: Request<Incoming>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let body = match read_body(body, LEASE_BYTES_MAX).await {
        Ok(body) => body,
        Err(status) => return page(status, PLAIN, "error reading body\n"),
    };

    let request = leasepb::LeaseInternalRequest::decode(body).ok();
    let Some(inner) = request.and_then(|request| request.lease_time_to_live_request) else {
        return page(400, PLAIN, "error unmarshalling request\n");
    };

    if inner.keys
        && let Err(refusal) = senders::check_if_protected(core, needs, &head).await
    {
        return refusal.response();
    }

    match core.call(Method::LeaseTimeToLive, inner.encode_to_vec().into()).await {
        Ok(reply) => {
            let Ok(reply) = pb::LeaseTimeToLiveResponse::decode(reply) else {
                return page(500, PLAIN, "bad reply\n");
            };
            if reply.granted_ttl == 0 {
                return page(404, PLAIN, "lease not found\n");
            }

            let header = Some(pb::ResponseHeader::default());
            let reply = pb::LeaseTimeToLiveResponse { header, ..reply };
            let reply = leasepb::LeaseInternalResponse { lease_time_to_live_response: Some(reply) };
            page(200, "application/protobuf", reply.encode_to_vec())
        }
        Err(Error::TimeoutWaitAppliedIndex) => page(408, PLAIN, NOT_APPLIED),
        Err(error) => page(500, PLAIN, format!("{error}\n")),
    }
}

/// Promotes a learner on behalf of another member's client, whose token is forwarded.
async fn promote(core: &Rc<Core>, id: &str, headers: &HeaderMap) -> Response<Body> {
    let Ok(id) = id.parse::<u64>() else {
        return page(400, PLAIN, "member id is not a number\n");
    };

    let body = pb::MemberPromoteRequest { id }.encode_to_vec().into();
    // The certificate of this connection is a peer's, and names no user.
    let by = credentials(core, headers, &http::Extensions::new());
    match core.call_as(by, Method::MemberPromote, body).await {
        Ok(_) => page(200, JSON, members_json(core)),
        Err(error @ Error::MemberNotFound) => page(404, PLAIN, format!("{error}\n")),
        // A follower searches the body for the text that its own leader would send. etcd's begins
        // with the name of another package than that of Norn 0.4.
        Err(error @ Error::MemberNotLearner) => {
            page(412, PLAIN, format!("membership: can only promote a learner member\n{error}\n"))
        }
        Err(error @ Error::LearnerNotReady) => page(412, PLAIN, format!("{error}\n")),
        Err(error) => page(500, PLAIN, format!("{error}\n")),
    }
}

async fn hash_kv(core: &Core, needs: Needs, request: Request<Incoming>) -> Response<Body> {
    // The hashes of two consecutive revisions would let a short value be guessed.
    let (head, body) = request.into_parts();
    if let Err(refusal) = senders::check_if_protected(core, needs, &head).await {
        return refusal.response();
    }

    let body = match read_body(body, LEASE_BYTES_MAX).await {
        Ok(body) => body,
        Err(status) => return page(status, PLAIN, "error reading body\n"),
    };

    let json: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let revision = json.get("revision").and_then(serde_json::Value::as_i64).unwrap_or(0);
    let own = match data_hash::local_hash(core, revision).await {
        Ok(own) => own,
        Err(error) => return page(400, PLAIN, format!("{error}\n")),
    };

    let mut json = serde_json::json!({
        "header": { "revision": own.newest },
        "hash": own.hash,
        "compact_revision": own.compacted,
        "hash_revision": own.revision,
    });
    json[SUMMARY_FIELD] = serde_json::json!(Summary::of(core));

    page(200, JSON, json.to_string())
}
