//! Peers whose connections TLS has rejected. They get no access to this cluster, but they may be
//! members of another one, which must not go unnoticed.

use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

use super::check_cluster;
use crate::config::MemberConfig;
use crate::connections::dialer::CLUSTER_ID;
use crate::connections::reply::Body;
use crate::connections::tls::{MisplacedPeer, Rejection};
use crate::event_loop::Core;
use crate::membership::auto::responder;
use crate::peers::transport::hex_header;
use crate::platform::runtime::time;
use crate::routes::pages::PeerPage;
use crate::routes::{self, table};

/// Time for one small request and its response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection is closed without a response, as in etcd.
#[derive(Debug, thiserror::Error)]
#[error("the peer's address does not fit its certificate")]
struct NoResponse;

/// Records the cluster of a rejected peer. If only its address is wrong, this also tells it about
/// this cluster. That is the state of an old machine whose name has gone to its replacement.
pub(crate) async fn serve(core: &Core, config: &MemberConfig, rejection: Rejection) {
    let own_cluster = core.transport.cluster_id();
    if let Some(cluster) = rejection.cluster.filter(|cluster| *cluster != own_cluster) {
        core.transport.encounters.record(cluster, None);
    }

    let Some(MisplacedPeer { stream, error }) = rejection.misplaced else { return };
    let service = service_fn(|request| respond(core, config, request, &error));

    let mut builder = http1::Builder::new();
    builder.keep_alive(false).title_case_headers(true);
    let served = builder.serve_connection(TokioIo::new(stream), service);

    // The rejection is logged already.
    let _ = time::timeout(CONNECTION_TIMEOUT, served).await;
}

async fn respond(
    core: &Core,
    config: &MemberConfig,
    request: Request<Incoming>,
    error: &str,
) -> Result<Response<Body>, NoResponse> {
    let found = routes::find(table::PEER, request.method(), request.uri().path());
    if found.is_ok_and(|(route, _)| route.page == PeerPage::Query) {
        return Ok(responder::serve_misplaced_peer(core, config, request, error).await);
    }

    // The mismatch makes a member of another cluster query this one.
    let Err(mut mismatch) = check_cluster(core, request.headers()) else { return Err(NoResponse) };
    mismatch.headers_mut().insert(CLUSTER_ID, hex_header(core.transport.cluster_id()));

    Ok(*mismatch)
}
