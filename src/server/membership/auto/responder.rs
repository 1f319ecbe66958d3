//! How a running member responds to [queries and requests to join](crate::membership::protocol).

use std::time::Duration;

use bytes::Bytes;
use http::{Extensions, Request, Response};
use hyper::body::Incoming;
use norn_knobs::sometimes;
use norn_node::{
    JoinRefusal, JoinRequest, JoinStep, Method, NodeInput, is_peer_url, parse_version,
};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::credential;
use crate::config::MemberConfig;
use crate::connections::reply::Body;
use crate::connections::tls::TlsPeerIdentity;
use crate::event_loop::Core;
use crate::membership::protocol::{self, Join, Origin, Query, Refusal, Report, Sender};
use crate::membership::report;
use crate::platform::runtime::time::{self, Instant};
use crate::telemetry::audit::PeerDownload;

/// Interval at which the leader checks whether a learner has caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time within which a learner must catch up with the commit index at which its request arrived.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which a wrong proof keeps its permit. A login is slowed down by bcrypt, and a join
/// must not be a faster way to guess root's password.
const WRONG_PROOF_DELAY: Duration = Duration::from_millis(500);

pub(crate) async fn serve_query(
    core: &Core,
    config: &MemberConfig,
    request: Request<Incoming>,
) -> Response<Body> {
    let query = protocol::read(request).await;
    protocol::respond(query.and_then(|query| respond_to_query(core, config, &query)))
}

pub(crate) async fn serve_join(
    core: &Core,
    config: &MemberConfig,
    request: Request<Incoming>,
) -> Response<Body> {
    protocol::respond(admit(core, config, request).await)
}

pub(crate) async fn serve_salt(core: &Core) -> Response<Body> {
    protocol::respond(credential::root_salt(core).await)
}

/// Responds to the query of a peer whose certificate is not valid for its address, as `error` says.
/// Only a member of a cluster that this one has replaced gets a report, from which it learns that.
pub(crate) async fn serve_misplaced_peer(
    core: &Core,
    config: &MemberConfig,
    request: Request<Incoming>,
    error: &str,
) -> Response<Body> {
    let report = protocol::read(request).await.ok().and_then(|query: Query| {
        let report = respond_to_query(core, config, &query).ok()?;
        query.is_from_source_of(&report).then_some(report)
    });

    protocol::respond(report.ok_or_else(|| Refusal::Certificate(error.to_owned())))
}

/// Returns this member's report. A sender from another cluster is recorded as an encounter, even if
/// its query is then refused.
fn respond_to_query(core: &Core, config: &MemberConfig, query: &Query) -> Result<Report, Refusal> {
    let own = report::of_running(core, config, query.sender.id);

    if let Some(Origin { cluster, url: Some(url), is_foreign }) = &query.origin
        && (*is_foreign || *cluster != core.transport.cluster_id())
    {
        core.transport.encounters.record(*cluster, Some(url.clone()));
    }

    query.check(config, Some(&own))?;
    Ok(own)
}

/// Verifies a request to join, and makes the node take the next step of the join.
async fn admit(
    core: &Core,
    config: &MemberConfig,
    request: Request<Incoming>,
) -> Result<(), Refusal> {
    let extensions = request.extensions().clone();
    let join: Join = protocol::read(request).await?;
    check_sender(core, config, &join)?;
    let _permit = core.transport.join_requests.try_acquire().map_err(|_| Refusal::Overloaded)?;

    let has_credential = check_credential(core, &join, &extensions).await?;
    let commit = core.with_node(|node| node.raft().committed().0);
    let mut request = JoinRequest::new(join.id, join.peer_urls, commit);
    request.may_use_new_url = has_credential || !core.is_protected();

    // A learner that is only a few entries behind gets time to catch up.
    let began = Instant::now();
    let next_step = || core.with_node(|node| node.join_step(&request));
    while next_step() == Err(JoinRefusal::Lagging) && began.elapsed() < CATCH_UP_TIMEOUT {
        time::sleep(CATCH_UP_POLL_INTERVAL).await;
    }

    // Before it changes the membership, the leader checks that the sender is still at its URLs, and
    // that a quorum follows this leader.
    if next_step().is_ok() {
        call_back(core, config, &request).await?;
        core.call(Method::Barrier, Bytes::new()).await.map_err(Refusal::NoQuorum)?;
    }

    // The barrier may have applied the entry that enables authentication.
    request.may_use_new_url = has_credential || !core.is_protected();

    let result = match core.with_node(|node| node.join_step(&request)) {
        Err(JoinRefusal::AlreadyVotes) => return Ok(()),
        Err(refusal) => return Err(Refusal::Leader(refusal)),
        Ok(JoinStep::Promote) => "promoting",
        Ok(JoinStep::AddLearner) if is_former_standby(core, &request) => {
            return add_standby(core, &extensions, request).await;
        }
        Ok(JoinStep::AddLearner) => "adding",
        Ok(_) => "replacing",
    };

    // A join gives the peer access to all keys, so it is audited as a download.
    let download = PeerDownload::new("MemberJoin", &extensions, Some(join.id));
    let is_rejected = false;
    core.observers.audit.record_download(&download, result, is_rejected);
    core.enqueue(NodeInput::Join(request));
    Ok(())
}

/// Whether the sender was a standby before a recovery, and no member has its URL now.
fn is_former_standby(core: &Core, request: &JoinRequest) -> bool {
    let was_standby = core.membership.lineage.borrow().epoch().had_standby_at(&request.peer_urls);

    let mut at_known_url = request.clone();
    at_known_url.may_use_new_url = false;

    was_standby
        && core.with_node(|node| node.join_step(&at_known_url)) == Err(JoinRefusal::NoCredential)
}

/// Adds a learner as an operator would, so that nothing promotes it. The sender then takes its ID.
async fn add_standby(
    core: &Core,
    extensions: &Extensions,
    request: JoinRequest,
) -> Result<(), Refusal> {
    sometimes!("a standby is added again after a recovery");

    let download = PeerDownload::new("MemberJoin", extensions, Some(request.id));
    let is_rejected = false;
    core.observers.audit.record_download(&download, "adding", is_rejected);

    let add = pb::MemberAddRequest { peer_ur_ls: request.peer_urls, is_learner: true };
    let added = core.call(Method::MemberAdd, add.encode_to_vec().into()).await;
    added.map(drop).map_err(Refusal::Standby)
}

/// Whether the sender has shown a credential. A wrong proof is an error.
async fn check_credential(
    core: &Core,
    join: &Join,
    extensions: &Extensions,
) -> Result<bool, Refusal> {
    // The leader verifies the certificate for the host of each URL when it dials that URL. So a
    // client's certificate of the same CA admits nobody.
    let has_only_tls = join.peer_urls.iter().all(|url| url.starts_with("https:"));
    if has_only_tls && TlsPeerIdentity::is_verified_in(extensions) {
        return Ok(true);
    }

    let Some(proof) = &join.proof else { return Ok(false) };
    let verified = credential::verify(core, join, proof).await;
    if verified.is_err() {
        time::sleep(WRONG_PROOF_DELAY).await;
    }
    verified.map(|()| true)
}

fn check_sender(core: &Core, config: &MemberConfig, join: &Join) -> Result<(), Refusal> {
    if join.token != config.token {
        return Err(Refusal::Token);
    }
    if config.auto_mode().is_none() {
        return Err(Refusal::Manual);
    }
    if join.peer_urls.is_empty() || !join.peer_urls.iter().all(|url| is_peer_url(url)) {
        return Err(Refusal::Malformed);
    }

    let cluster_version = core.with_node(|node| node.cluster_version().map(str::to_owned));
    if let Some(version) = cluster_version
        && parse_version(&version) > parse_version(&join.version)
    {
        return Err(Refusal::Version(version));
    }
    Ok(())
}

/// Checks that each of the sender's URLs leads to the sender. The request may be late, or come from
/// a server that no longer has them.
async fn call_back(core: &Core, config: &MemberConfig, join: &JoinRequest) -> Result<(), Refusal> {
    let sender = Sender { id: core.transport.id(), claims: false };
    for url in &join.peer_urls {
        let urls = std::slice::from_ref(url);
        let report = protocol::query(&core.transport.dialer, config, urls, sender, None).await;
        let report = report.map_err(Refusal::CallBack)?;

        let is_foreign =
            report.cluster().is_some_and(|cluster| cluster.id != core.transport.cluster_id());
        if report.id != join.id || is_foreign {
            return Err(Refusal::OtherServer(url.clone()));
        }
    }
    Ok(())
}
