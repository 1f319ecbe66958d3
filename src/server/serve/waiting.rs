//! Serves the ports of a member that waits.
//!
//! With `--initial-cluster-state=auto` or `join`, it is live but not ready, and closes gRPC
//! connections, so that clients use the other members. Otherwise it only confirms its own requests
//! to its peers, and connections wait in the backlog, as in etcd.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};
use http::{Method, Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

use super::init::InitService;
use crate::client_api::http::browsers;
use crate::config::MemberConfig;
use crate::connections::nonces::Nonces;
use crate::connections::reply::{Body, JSON, PLAIN, page};
use crate::connections::tls::{self, Acceptor, MaybeTlsStream};
use crate::connections::traffic::ListenerKind;
use crate::listener::{ACCEPT_RETRY, ListenerContext};
use crate::log::Log;
use crate::membership::auto::Applicant;
use crate::membership::protocol::{self, Refusal};
use crate::platform::open_files::FdBudget;
use crate::platform::runtime::net::Stream;
use crate::platform::runtime::time;
use crate::prometheus::MetricsPage;
use crate::routes::pages::{PeerPage, StatusPage};
use crate::routes::{self, table};
use crate::senders;
use crate::telemetry::metrics;

/// Time for a handshake, a request and its response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// A member that does not serve yet.
#[derive(Clone, Copy)]
pub(super) struct Waiting<'a> {
    pub(super) config: &'a MemberConfig,
    pub(super) client_tls: &'a tls::Options,
    pub(super) applicant: Option<&'a Applicant>,
    pub(super) nonces: &'a Nonces,
    pub(super) log: &'a Log,
}

/// Serves the ports until this future is dropped, which leaves the listeners open.
pub(super) async fn serve<'a>(
    listeners: impl Iterator<Item = &'a ListenerContext>,
    member: Waiting<'_>,
) -> Infallible {
    let Waiting { config, client_tls, applicant, nonces, .. } = member;

    let is_served =
        |context: &&ListenerContext| applicant.is_some() || context.serves == ListenerKind::Peers;
    let listeners: Vec<_> = listeners.filter(is_served).collect();
    // Further connections wait in the backlog.
    let connections_max = FdBudget::current().clients.div_ceil(listeners.len().max(1));
    // This acceptor does not offer HTTP/2, which probes would prefer.
    let verification = config.cert_verification();
    let for_probes =
        Acceptor::with_verification(client_tls, ListenerKind::HttpOnly, verification).ok();

    let init = applicant.map(|applicant| InitService::new(config, applicant));
    let init = init.as_ref();

    let serve_listener = async |context: &ListenerContext| {
        let acceptor = match (&context.tls, context.serves) {
            (Some(_), ListenerKind::GrpcAndHttp | ListenerKind::GrpcOnly) => {
                for_probes.as_ref().or(context.tls.as_ref())
            }
            (own, _) => own.as_ref(),
        };
        let serve_accepted = |accepted| async move {
            let Ok(stream) = accepted else {
                time::sleep(ACCEPT_RETRY).await;
                return;
            };
            let served = serve_connection(stream, context, acceptor, member, init);
            let _ = time::timeout(CONNECTION_TIMEOUT, served).await;
        };

        let accepted = stream::repeat(()).then(async |()| {
            if applicant.is_none() {
                nonces.wait_for_any().await;
            }
            context.listener.accept().await
        });
        accepted.for_each_concurrent(connections_max, serve_accepted).await;
    };
    future::join_all(listeners.into_iter().map(serve_listener)).await;
    future::pending().await
}

/// Serves one HTTP/1.1 request: a peer's query, `nornctl init`, or a status page.
/// `None` if the connection fails.
async fn serve_connection(
    stream: Stream,
    context: &ListenerContext,
    acceptor: Option<&Acceptor>,
    member: Waiting<'_>,
    init: Option<&InitService<'_>>,
) -> Option<()> {
    let _ = stream.set_nodelay(true);

    // A member may dial its own peer port without TLS. Such a connection learns only whether it has
    // reached its own process.
    let is_peer_port = context.serves == ListenerKind::Peers;
    let may_be_plain = context.accepts_plaintext || (is_peer_port && stream.can_peek());

    let (stream, is_trusted) = match acceptor {
        Some(tls) if !may_be_plain || stream.begins_with_tls().await => {
            let (stream, _) = tls.accept(stream, member.log).await?;
            (stream, true)
        }
        _ => (MaybeTlsStream::plain(stream), acceptor.is_none() || context.accepts_plaintext),
    };

    let service = service_fn(|request: Request<Incoming>| async move {
        Ok::<_, Infallible>(match init {
            Some(init) if !is_peer_port => {
                serve_client(request, context.serves, member, init).await
            }
            _ => serve_peer(request, member, is_trusted).await,
        })
    });
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).half_close(true).title_case_headers(true);
    builder.serve_connection(TokioIo::new(stream), service).await.ok()
}

/// Without `is_trusted`, the connection has bypassed the port's TLS.
async fn serve_peer(
    request: Request<Incoming>,
    member: Waiting<'_>,
    is_trusted: bool,
) -> Response<Body> {
    if let Some(refused) = browsers::reject_at_peer_port(request.headers()) {
        return refused;
    }

    let found = routes::find(table::PEER, request.method(), request.uri().path());
    match (found.map(|(route, _)| route.page), member.applicant) {
        (Ok(PeerPage::Confirm), _) => senders::confirm(member.nonces, None, request).await,
        (Ok(PeerPage::Itself), Some(applicant)) => applicant.serve_itself(request).await,
        (Ok(PeerPage::Query), Some(applicant)) if is_trusted => {
            protocol::respond(applicant.respond_to_query(request).await)
        }
        _ => protocol::respond(Err::<(), _>(Refusal::NotRunning)),
    }
}

async fn serve_client(
    request: Request<Incoming>,
    serves: ListenerKind,
    member: Waiting<'_>,
    init: &InitService<'_>,
) -> Response<Body> {
    let found = routes::find(table::STATUS, &Method::GET, request.uri().path());

    match found.ok().map(|(route, _)| route.page) {
        // A metrics port is often open to hosts that must not be clients.
        Some(StatusPage::Init) if serves != ListenerKind::Metrics => {
            let is_auth_enabled = false;
            match browsers::reject_foreign_origin(member.config, &request, is_auth_enabled) {
                Some(refused) => refused,
                None => init.respond(request).await,
            }
        }
        wanted => status_page(wanted, init.applicant),
    }
}

fn status_page(wanted: Option<StatusPage>, applicant: &Applicant) -> Response<Body> {
    match wanted {
        Some(StatusPage::Live) => page(200, PLAIN, "ok\n"),
        Some(StatusPage::Health) => {
            page(503, PLAIN, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n")
        }
        Some(StatusPage::Advice) => page(200, JSON, applicant.status.advice_json()),
        Some(StatusPage::Metrics) => {
            let mut text = MetricsPage::default();
            applicant.status.write_metrics(&mut text);
            metrics::write_process(&mut text);
            page(200, "text/plain; version=0.0.4; charset=utf-8", text.finish())
        }
        _ => page(503, PLAIN, applicant.status.probe_line().unwrap_or_default()),
    }
}
