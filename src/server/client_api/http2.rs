//! Serves one HTTP/2 connection.
//!
//! A unary call has no task of its own: its request is read where the connection accepts it, and
//! its response is written from the turn that produced it (see [`grpc`]). The connection's task
//! then flushes all responses of a turn together.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use http::Extensions;
use norn_grpc::keepalive::KeepaliveConfig;
use norn_grpc::{Connection, Limits, Reason, Time};
use norn_knobs::Knob;

use super::eager_client;
use crate::admission::fair_queue::Client;
use crate::client_api::grpc;
use crate::client_api::http::routes;
use crate::config::MemberConfig;
use crate::connections::http2_driver::{ConnectionOwner, DriveOutcome, drive};
use crate::connections::http2_link::ConnectionHandle;
use crate::connections::http2_stream::{Request, RequestBody, Responder, cancelled, send_page};
use crate::connections::threads::{IoThreadPool, RequestHandler};
use crate::connections::tls::{MaybeTlsStream, TlsPeerIdentity};
use crate::connections::traffic::{ListenerKind, RemoteAddress};
use crate::event_loop::Core;
// The alias makes tokio's macros work with the simulation's runtime, too.
use crate::platform::runtime as tokio;
use crate::platform::runtime;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::time::Instant;

/// Receive windows of a stream and of the connection, unless the memory budget sets them.
const STREAM_WINDOW: Knob<u32> = Knob::new(1 << 20, 65_536..=70_000);
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Maximum size of a request's header list, as in grpc-go's server.
const HEADERS_BYTES_MAX: u32 = 16 << 20;

/// Per-connection HTTP/2 limits and keepalive settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Http2Limits {
    pub streams_max: u32,
    /// Minimum interval between client pings. Zero disables enforcement.
    pub keepalive_min: Duration,
    /// Idle time after which we ping the client, which must respond within `keepalive_timeout`.
    pub keepalive: Duration,
    pub keepalive_timeout: Duration,
}

impl From<&MemberConfig> for Http2Limits {
    fn from(config: &MemberConfig) -> Http2Limits {
        Http2Limits {
            streams_max: config.streams_max,
            keepalive_min: config.keepalive_min,
            keepalive: Duration::from_millis(config.keepalive_ms),
            keepalive_timeout: Duration::from_millis(config.keepalive_timeout_ms),
        }
    }
}

impl Http2Limits {
    fn limits(&self) -> Limits {
        Limits {
            streams_max: self.streams_max,
            stream_window: STREAM_WINDOW.get(),
            connection_window: CONNECTION_WINDOW,
            header_bytes_max: HEADERS_BYTES_MAX,
            keepalive: KeepaliveConfig {
                ping_min: self.keepalive_min,
                interval: self.keepalive,
                timeout: self.keepalive_timeout,
            },
        }
    }
}

/// Serves a connection until either side closes it. `read` holds the bytes read to detect the
/// protocol. `tls_peer` is the peer's identity, if the connection uses TLS.
///
/// With TLS on a port for both gRPC and HTTP, any number of pings is allowed. In etcd, Go's HTTP
/// server has such a connection, and it does not limit pings.
pub(crate) async fn serve_connection(
    core: Rc<Core>,
    (mut wire, mut read): (MaybeTlsStream, Vec<u8>),
    tls_peer: Option<TlsPeerIdentity>,
    serves: ListenerKind,
    config: &Rc<MemberConfig>,
    mut stop: watch::Receiver<bool>,
) {
    if core.availability.closes_channels()
        && !eager_client::sends_request_first(&mut wire, &mut read).await
    {
        return;
    }

    let mut limits = Http2Limits::from(&**config);
    if tls_peer.is_some() && serves == ListenerKind::GrpcAndHttp {
        limits.keepalive_min = Duration::ZERO;
    }

    let mut extensions = Extensions::new();
    if let Some(tls_peer) = tls_peer {
        extensions.insert(tls_peer);
    }
    if let Some(address) = wire.remote_address() {
        extensions.insert(RemoteAddress(address));
    }

    let client = core.clients.connect(wire.remote_address());
    let accepting_core = Rc::clone(&core);
    let config = Rc::clone(config);
    let accept =
        move |request, respond| accept(&accepting_core, &config, request, &extensions, respond);
    let budgeted_client = Some(Rc::clone(&client));

    let stop = async {
        runtime::select! {
            _ = stop.wait_for(|stop| *stop) => {}
            () = core.availability.wait_until_channel_closes(&core.event_loop, client.remote) => {}
        }
    };
    serve_client((wire, read), limits, stop, core.threads.get(), Rc::new(accept), budgeted_client)
        .await;
}

/// A connection whose requests are served on this thread.
struct LocalConnection<'a> {
    link: &'a ConnectionHandle,
    accept: &'a RequestHandler,
    threads: Option<&'a Rc<IoThreadPool>>,
    /// The interval in which the connection was last active.
    seen: Cell<u64>,
}

impl ConnectionOwner for LocalConnection<'_> {
    fn with<R>(&self, change: impl FnOnce(&mut Connection) -> R) -> R {
        self.link.with(change)
    }

    fn set_writer(&self, writer: Option<Waker>) {
        self.link.set_writer(writer);
    }

    fn dispatch_requests(&self) -> bool {
        let mut has_any = false;
        while let Some((id, head)) = self.link.with(Connection::next_request) {
            has_any = true;
            let body = RequestBody::new(self.link.clone(), id);
            (self.accept)(Request { head, body }, Responder::new(self.link.clone(), id));
        }
        has_any
    }

    fn should_migrate(&self) -> bool {
        self.threads.is_some_and(|threads| threads.on_connection_polled(&self.seen))
    }
}

/// Passes each request of a connection to `accept` until either side closes it.
pub(crate) async fn serve_requests(
    stream: (MaybeTlsStream, Vec<u8>),
    limits: Http2Limits,
    mut stop: watch::Receiver<bool>,
    threads: Option<&Rc<IoThreadPool>>,
    accept: RequestHandler,
) {
    let stop = async { drop(stop.wait_for(|stop| *stop).await) };
    serve_client(stream, limits, stop, threads, accept, None).await;
}

/// Like [`serve_requests`]. With a `client`, the connection is subject to the memory budget.
async fn serve_client(
    (mut wire, read): (MaybeTlsStream, Vec<u8>),
    limits: Http2Limits,
    stop: impl Future<Output = ()>,
    threads: Option<&Rc<IoThreadPool>>,
    accept: RequestHandler,
    client: Option<Rc<Client>>,
) {
    let began = Instant::now();
    let limits = limits.limits();
    let limits = client.as_ref().map_or(limits, |client| client.account.initial_limits(limits));
    let link = ConnectionHandle::for_client(Connection::new(limits, Time::ZERO), client);
    link.with(|connection| connection.receive(&read, Time::ZERO));

    let served = async {
        let owner = LocalConnection { link: &link, accept: &accept, threads, seen: Cell::new(0) };
        // The connection may move to an I/O thread and back any number of times.
        loop {
            let outcome = drive(&owner, &mut wire, began, link.account()).await;
            let (DriveOutcome::Migrating, Some(threads)) = (outcome, threads) else { return };

            let moving = threads.migrate(&link, wire, began, Rc::clone(&accept));
            let Some(back) = moving.await else { return };
            wire = back;
            // If the socket cannot be registered with this thread's reactor, its previous thread
            // keeps delivering its readiness events.
            let _ = wire.register_here();
        }
    };

    let mut served = pin!(served);
    let mut stopped = pin!(stop);
    let mut is_shutting_down = false;
    poll_fn(|cx| {
        if !is_shutting_down && stopped.as_mut().poll(cx).is_ready() {
            is_shutting_down = true;
            link.graceful_shutdown(began.elapsed());
        }
        served.as_mut().poll(cx)
    })
    .await;

    link.close();
}

fn accept(
    core: &Rc<Core>,
    config: &Rc<MemberConfig>,
    request: Request,
    extensions: &Extensions,
    respond: Responder,
) {
    if grpc::has_grpc_content_type(&*request.head) {
        grpc::accept(core, request, extensions, respond);
        return;
    }

    let Some(mut request) = request.into_http() else {
        respond.reset(Reason::ProtocolError);
        return;
    };
    *request.extensions_mut() = extensions.clone();

    let core = Rc::clone(core);
    let config = Rc::clone(config);
    tokio::task::spawn_local(async move {
        let method = request.method().clone();
        let page = routes::serve_request(core, &config, request);
        let page = tokio::select! {
            page = page => page,
            () = cancelled(&respond) => return,
        };
        send_page(respond, &method, page).await;
    });
}
