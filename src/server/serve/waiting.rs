//! Serves the ports of a member with `--initial-cluster-state=auto` or `join` while it waits. It is
//! live but not ready, and closes gRPC connections, so that clients use the other members.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

use super::init::InitService;
use crate::bootstrap::auto::Applicant;
use crate::config::MemberConfig;
use crate::connections::reply::{Body, JSON, PLAIN, page};
use crate::connections::tls::{self, Acceptor, MaybeTlsStream};
use crate::connections::traffic::ListenerKind;
use crate::formats::prometheus::MetricsPage;
use crate::listener::{ACCEPT_RETRY, ListenerContext};
use crate::log::Log;
use crate::platform::open_files::FdBudget;
use crate::platform::runtime::net::Stream;
use crate::platform::runtime::time;
use crate::telemetry::metrics;
use crate::telemetry::wait_status::{ADVICE_PATH, INIT_PATH};

/// Time for a handshake, a request and its response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the ports until this future is dropped, which leaves the listeners open.
pub(super) async fn serve<'a>(
    listeners: impl Iterator<Item = &'a ListenerContext>,
    client_tls: &tls::Options,
    config: &MemberConfig,
    applicant: Option<&Applicant>,
    log: &Log,
) -> Infallible {
    let Some(applicant) = applicant else { return future::pending().await };

    let listeners: Vec<_> = listeners.collect();
    // Further connections wait in the backlog.
    let connections_max = FdBudget::current().clients.div_ceil(listeners.len().max(1));
    // This acceptor does not offer HTTP/2, which probes would prefer.
    let verification = config.cert_verification();
    let for_probes =
        Acceptor::with_verification(client_tls, ListenerKind::HttpOnly, verification).ok();

    let init = &InitService::new(config, applicant);

    let serve_listener = async |context: &ListenerContext| {
        let acceptor = match (&context.tls, context.serves) {
            (Some(_), ListenerKind::GrpcAndHttp) => for_probes.as_ref().or(context.tls.as_ref()),
            (own, _) => own.as_ref(),
        };
        let serve_accepted = |accepted| async move {
            let Ok(stream) = accepted else {
                time::sleep(ACCEPT_RETRY).await;
                return;
            };
            let served = serve_connection(stream, context, acceptor, applicant, init, log);
            let _ = time::timeout(CONNECTION_TIMEOUT, served).await;
        };

        let accepted = stream::repeat(()).then(|()| context.listener.accept());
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
    applicant: &Applicant,
    init: &InitService<'_>,
    log: &Log,
) -> Option<()> {
    let _ = stream.set_nodelay(true);

    // A member may dial its own peer port without TLS. Such a connection learns only whether it has
    // reached its own process.
    let is_peer_port = context.serves == ListenerKind::Peers;
    let may_be_plain = context.takes_plain_text || (is_peer_port && stream.can_peek());

    let (stream, is_trusted) = match acceptor {
        Some(tls) if !may_be_plain || stream.begins_with_tls().await => {
            let (stream, _) = tls.accept(stream, log).await?;
            (stream, true)
        }
        _ => (MaybeTlsStream::plain(stream), acceptor.is_none() || context.takes_plain_text),
    };

    let service = service_fn(|request: Request<Incoming>| async move {
        let is_init = request.uri().path() == INIT_PATH;

        Ok::<_, Infallible>(match context.serves {
            ListenerKind::Peers => applicant.respond(request, is_trusted).await,
            // A metrics port is often open to hosts that must not be clients.
            serves if is_init && serves != ListenerKind::Metrics => init.respond(request).await,
            _ => status_page(request.uri().path(), applicant),
        })
    });
    let mut builder = http1::Builder::new();
    builder.keep_alive(false).half_close(true).title_case_headers(true);
    builder.serve_connection(TokioIo::new(stream), service).await.ok()
}

fn status_page(path: &str, applicant: &Applicant) -> Response<Body> {
    match path {
        "/livez" | "/livez/serializable_read" => page(200, PLAIN, "ok\n"),
        "/health" => page(503, PLAIN, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n"),
        ADVICE_PATH => page(200, JSON, applicant.status.advice_json()),
        "/metrics" => {
            let mut text = MetricsPage::default();
            // Encounters with other clusters are reported as 0 while the member waits.
            applicant.status.write_metrics(0, &mut text);
            metrics::write_process(&mut text);
            page(200, "text/plain; version=0.0.4; charset=utf-8", text.finish())
        }
        _ => page(503, PLAIN, applicant.status.probe_line().unwrap_or_default()),
    }
}
