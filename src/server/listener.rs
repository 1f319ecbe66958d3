//! Accepts connections. HTTP/1.1 and HTTP/2 share a port; the first bytes tell them apart.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use http::{Request, Version};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;

use crate::admission::connection_limiter::{self, ConnectionLimiter, Permit, RateLimiter};
use crate::admission::stall::KERNEL_UNSENT_BYTES;
use crate::client_api::http::own_chunks::{AllowsOwnChunks, SharedStream};
use crate::client_api::http::{routes, websocket};
use crate::client_api::http2;
use crate::config::MemberConfig;
use crate::connections::body_drain::BodyDrain;
use crate::connections::half_close::HalfCloseStream;
use crate::connections::tls::{self, Acceptor, MaybeTlsStream, TlsPeerIdentity};
use crate::connections::traffic::{ListenerKind, RemoteAddress};
use crate::event_loop::Core;
use crate::peer_api;
use crate::platform::runtime::io::{AsyncReadExt as _, AsyncWriteExt as _};
use crate::platform::runtime::net::{Listener, Stream};
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::time::HyperTimer;
use crate::platform::runtime::write_buffer::WriteBuffer;
use crate::platform::runtime::{self, task, time};
use norn_go::urls::{address, socket_address, socket_path};
use norn_net::trust::Verification;

/// The first bytes of an HTTP/2 connection. No other request begins like them.
pub(crate) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Pause after a failed accept, for example with too many open files.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Time to send the first headers. A client gets five minutes. Another member gets five seconds, as
/// in etcd: members have few connections, and a silent one would block the next.
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(300);
const MEMBER_HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which an HTTP/1 connection without a memory budget is closed if its client reads
/// nothing of a response. Metrics listeners have a shorter timeout: their pages are small, and
/// health probes need their few permits.
pub(crate) const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(300);
const METRICS_WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits for draining the rest of a rejected request. The first is the longest pause, as in Go.
/// The second is the total time on a client listener, in which a link of 10 Mbit/s carries 75 MB.
const LINGER_PAUSE: Duration = Duration::from_millis(500);
const LINGER: Duration = Duration::from_secs(60);

/// A listener and what its connections need.
#[derive(Debug)]
pub(crate) struct ListenerContext {
    pub listener: Listener,
    pub serves: ListenerKind,
    /// `None`: connections have no TLS.
    pub tls: Option<Acceptor>,
    /// Whether plaintext connections are accepted next to TLS ones, so that an `http` and an
    /// `https` URL can share a port.
    pub accepts_plaintext: bool,
}

/// Why a URL cannot be listened on. Scripts match on the messages, which are Go's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    #[error("cannot listen on TLS for {address}: KeyFile and CertFile are not presented")]
    NoCertificate { address: String },
    #[error(transparent)]
    Tls(#[from] tls::SetupError),
    #[error("listen tcp: address {port}: invalid port")]
    InvalidPort { port: String },
    #[error("listen tcp {address}: bind: address already in use")]
    AddressInUse { address: String },
    #[error("listen tcp {address}: {source}")]
    Tcp { address: String, source: io::Error },
    #[error(transparent)]
    Unix(io::Error),
}

impl ListenerContext {
    /// Binds the address of a URL.
    ///
    /// # Errors
    /// The address is malformed or taken, or a URL with TLS has no certificate.
    pub(crate) async fn bind(
        url: &str,
        serves: ListenerKind,
        options: &tls::Options,
    ) -> Result<ListenerContext, ListenError> {
        ListenerContext::bind_with_reuse(url, serves, options, false).await
    }

    /// Like [`bind`](Self::bind). With `reuse_port`, other processes may listen on the same
    /// address.
    ///
    /// # Errors
    /// The same causes as for [`bind`](Self::bind).
    pub(crate) async fn bind_with_reuse(
        url: &str,
        serves: ListenerKind,
        options: &tls::Options,
        reuse_port: bool,
    ) -> Result<ListenerContext, ListenError> {
        let verification = Verification::Compatible;
        ListenerContext::bind_with_verification(url, serves, options, verification, reuse_port)
            .await
    }

    /// Like [`bind_with_reuse`](Self::bind_with_reuse), with a choice of certificate verifiers.
    pub(crate) async fn bind_with_verification(
        url: &str,
        serves: ListenerKind,
        options: &tls::Options,
        verification: Verification,
        reuse_port: bool,
    ) -> Result<ListenerContext, ListenError> {
        // A socket file for members has no TLS, even if its URL says `unixs`, as in etcd.
        let is_secure = match serves {
            ListenerKind::Peers => url.starts_with("https:"),
            _ => tls::is_tls_url(url),
        };
        if is_secure && !options.has_certificate() {
            return Err(ListenError::NoCertificate { address: address(url).to_owned() });
        }
        let tls = if is_secure {
            Some(Acceptor::with_verification(options, serves, verification)?)
        } else {
            None
        };
        let listener = bind(url, reuse_port).await?;

        Ok(ListenerContext { listener, serves, tls, accepts_plaintext: false })
    }
}

async fn bind(url: &str, reuse_port: bool) -> Result<Listener, ListenError> {
    if let Some(path) = socket_path(url) {
        return Listener::bind_socket_file(path).map_err(ListenError::Unix);
    }

    let address = socket_address(url);
    let port = address.rsplit_once(':').map_or("", |(_, port)| port);
    if !port.is_empty() && port.parse::<u16>().is_err() {
        return Err(ListenError::InvalidPort { port: port.to_owned() });
    }

    let bound = Listener::bind_with_reuse(&address, reuse_port).await;
    bound.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => ListenError::AddressInUse { address },
        _ => ListenError::Tcp { address, source },
    })
}

/// Accepts connections until `stop` is true.
pub(crate) async fn accept_connections(
    core: Rc<Core>,
    context: ListenerContext,
    config: Rc<MemberConfig>,
    limiter: Rc<ConnectionLimiter>,
    mut stop: watch::Receiver<bool>,
) {
    let context = Rc::new(context);
    let handshake_rate = RateLimiter::default();

    for count in 1_usize.. {
        if count.is_multiple_of(connection_limiter::ACCEPT_BATCH_MAX) {
            task::yield_now().await;
        }

        // A flood of new connections would keep this thread busy, and delay the connected clients.
        let is_client_listener =
            !matches!(context.serves, ListenerKind::Peers | ListenerKind::Metrics);
        if context.tls.is_some() || (is_client_listener && core.event_loop.has_light_client()) {
            handshake_rate.throttle().await;
        }

        let permit = runtime::select! {
            permit = limiter.acquire() => permit,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        let accepted = runtime::select! {
            accepted = context.listener.accept() => accepted,
            _ = stop.wait_for(|stop| *stop) => return,
        };

        match accepted {
            Ok(stream) => {
                // Otherwise every reply waits for the client's delayed acknowledgement.
                let _ = stream.set_nodelay(true);
                if is_client_listener {
                    let _ = stream.limit_unsent(KERNEL_UNSENT_BYTES);
                }

                let core = Rc::clone(&core);
                let config = Rc::clone(&config);
                let context = Rc::clone(&context);
                let stop = stop.clone();
                task::spawn_local(serve_connection(core, stream, context, config, stop, permit));
            }
            Err(_) => time::sleep(ACCEPT_RETRY).await,
        }
    }
}

async fn serve_connection(
    core: Rc<Core>,
    stream: Stream,
    context: Rc<ListenerContext>,
    config: Rc<MemberConfig>,
    mut stop: watch::Receiver<bool>,
    permit: Permit,
) {
    let serves = context.serves;
    let _counted = core.observers.load.count_connection(serves, stream.remote_address());

    // Metrics listeners have few permits, and a health probe that gets none restarts the member. So
    // when permits are scarce, a connection gets little time and no keep-alive.
    let is_scarce = serves == ListenerKind::Metrics && permit.is_scarce();
    let is_plain = context.accepts_plaintext
        && !time::timeout(header_timeout(serves, is_scarce), stream.begins_with_tls())
            .await
            .unwrap_or(false);

    let (stream, tls_peer) = match &context.tls {
        None => (MaybeTlsStream::plain(stream), None),
        Some(_) if is_plain => (MaybeTlsStream::plain(stream), None),
        Some(tls) => {
            // Boxed, so that connections without TLS do not carry the size of a handshake.
            let accepting = Box::pin(tls.try_accept(stream, &core.log));
            let accepted = runtime::select! {
                accepted = accepting => accepted,
                _ = stop.wait_for(|stop| *stop) => return,
            };
            match accepted {
                Ok((stream, tls_peer)) => (stream, Some(tls_peer)),
                Err(rejection) if serves == ListenerKind::Peers => {
                    drop(context);
                    return Box::pin(peer_api::rejected::serve(&core, &config, *rejection)).await;
                }
                Err(_) => return,
            }
        }
    };

    // The listener closes when the last reference to its context is dropped. That must happen when
    // it stops accepting, not when its last connection ends.
    drop(context);
    permit.wait_for_batch_slot().await;

    let remote = stream.remote_address().map(RemoteAddress);
    let (mut stream, flush) = WriteBuffer::new(stream);
    let is_secure = tls_peer.is_some();
    let Some(is_http2) = speaks_http2(serves, &mut stream).await else { return };

    // Boxed, so that a connection in its handshake is not as large as the largest future that it
    // may become.
    if is_http2 {
        drop(stream);
        let parts = flush.into_parts();
        Box::pin(http2::serve_connection(core, parts, tls_peer, serves, &config, stop)).await;
    } else {
        let connection = Http1Connection { remote, tls_peer, serves, is_scarce };
        let served = Box::pin(serve_http1(Rc::clone(&core), config, stream, connection, stop));
        flush.run_with_stall_timer(served, || write_stall(&core, serves, remote)).await;
    }

    if is_secure {
        permit.throttle_tls_close().await;
    }
    permit.wait_for_batch_slot().await;
}

/// Whether the connection uses HTTP/2. Returns `None` if the client was idle for too long, or has
/// disconnected.
async fn speaks_http2(
    serves: ListenerKind,
    stream: &mut WriteBuffer<MaybeTlsStream>,
) -> Option<bool> {
    match serves {
        ListenerKind::GrpcOnly => Some(true),
        ListenerKind::HttpOnly | ListenerKind::Metrics | ListenerKind::Peers => Some(false),
        ListenerKind::GrpcAndHttp => {
            let sniffed = time::timeout(HEADER_TIMEOUT, stream.begins_with(HTTP2_PREFACE)).await;
            sniffed.ok()?.ok()
        }
    }
}

/// Completes when a connection whose writes stall is to be closed.
async fn write_stall(core: &Rc<Core>, serves: ListenerKind, remote: Option<RemoteAddress>) {
    match serves {
        ListenerKind::Peers => time::sleep(WRITE_STALL_TIMEOUT).await,
        ListenerKind::Metrics => time::sleep(METRICS_WRITE_STALL_TIMEOUT).await,
        // A client may pause for as long as nobody needs its memory.
        _ => core.clients.at(remote.map(|address| address.0)).account.wait_for_eviction().await,
    }
}

fn header_timeout(serves: ListenerKind, is_scarce: bool) -> Duration {
    if serves == ListenerKind::Peers || is_scarce { MEMBER_HEADER_TIMEOUT } else { HEADER_TIMEOUT }
}

/// What is known about an HTTP/1 connection before its first request.
struct Http1Connection {
    remote: Option<RemoteAddress>,
    tls_peer: Option<TlsPeerIdentity>,
    serves: ListenerKind,
    /// Whether the listener is short of permits.
    is_scarce: bool,
}

async fn serve_http1(
    core: Rc<Core>,
    config: Rc<MemberConfig>,
    stream: WriteBuffer<MaybeTlsStream>,
    connection: Http1Connection,
    mut stop: watch::Receiver<bool>,
) {
    let Http1Connection { remote, tls_peer, serves, is_scarce } = connection;

    // The WebSocket call that the connection becomes when HTTP has ended.
    let upgrade = Rc::new(RefCell::new(None));
    let service_core = Rc::clone(&core);
    let service_upgrade = Rc::clone(&upgrade);

    let shared = SharedStream::new(stream);
    let (stream, probes) = HalfCloseStream::new(shared.clone());
    let (drain, draining) = BodyDrain::new();
    let service = service_fn(move |mut request: Request<Incoming>| {
        let probe = probes.begin(&request);
        add_connection_info(&mut request, remote, tls_peer.as_ref());
        let core = Rc::clone(&service_core);
        let config = Rc::clone(&config);
        let upgrade = Rc::clone(&service_upgrade);
        let stream = shared.clone();
        let drain = drain.clone();
        Box::pin(async move {
            let mut response = match serves {
                ListenerKind::Peers => peer_api::serve(&core, &config, request).await,
                ListenerKind::Metrics => {
                    routes::serve_status_endpoints(&core, &drain.attach(request)).await
                }
                _ => routes::serve_request(core, &config, drain.attach(request)).await,
            };
            *upgrade.borrow_mut() = response.extensions_mut().remove::<websocket::UpgradedCall>();
            drop(probe);
            Ok::<_, Infallible>(stream.respond(response))
        })
    });

    let builder = http1_builder(serves, is_scarce);
    let mut served = builder.serve_connection(TokioIo::new(stream), service);

    // Errors at the end of a connection concern only its client.
    let ended = runtime::select! {
        ended = poll_fn(|cx| served.poll_without_shutdown(cx)) => ended,
        never = draining => match never {},
        _ = stop.wait_for(|stop| *stop) => {
            std::pin::Pin::new(&mut served).graceful_shutdown();
            poll_fn(|cx| served.poll_without_shutdown(cx)).await
        }
    };

    let parts = served.into_parts();
    let mut stream = parts.io.into_inner().into_inner();
    let call = upgrade.borrow_mut().take();
    match call {
        Some(call) if ended.is_ok() => {
            websocket::serve(core, stream, parts.read_buf, call, stop).await;
        }
        _ => {
            let _ = stream.shutdown().await;
            if serves != ListenerKind::Peers && !*stop.borrow() {
                let is_brief = serves == ListenerKind::Metrics || is_scarce;
                runtime::select! {
                    () = linger(&mut stream) => {}
                    () = time::sleep(if is_brief { LINGER_PAUSE } else { LINGER }) => {}
                    _ = stop.wait_for(|stop| *stop) => {}
                }
            }
        }
    }
}

fn add_connection_info(
    request: &mut Request<Incoming>,
    remote: Option<RemoteAddress>,
    tls_peer: Option<&TlsPeerIdentity>,
) {
    // HTTP/1.0 has no chunks.
    if request.version() == Version::HTTP_11 {
        request.extensions_mut().insert(AllowsOwnChunks);
    }
    if let Some(remote) = remote {
        request.extensions_mut().insert(remote);
    }
    if let Some(tls_peer) = tls_peer {
        request.extensions_mut().insert(tls_peer.clone());
    }
}

fn http1_builder(serves: ListenerKind, is_scarce: bool) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(HyperTimer::new()).header_read_timeout(header_timeout(serves, is_scarce));
    builder.keep_alive(!is_scarce);
    // Go writes header names in title case, and scripts look for them so.
    builder.title_case_headers(true);
    builder
}

/// Drains what a client still sends after an early rejection. Closing the connection first would
/// reset it, and the client would lose the response.
async fn linger(stream: &mut SharedStream<WriteBuffer<MaybeTlsStream>>) {
    let mut chunk = [0; 4 << 10];
    while let Ok(Ok(1..)) = time::timeout(LINGER_PAUSE, stream.read(&mut chunk)).await {}
}
