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
use norn_grpc::keepalive::Rules;
use norn_grpc::{Connection, Limits, Reason, Time};

use crate::api::grpc;
use crate::api::http::client_api;
use crate::config::ServerConfig;
use crate::connections::http2_driver::{Keeper, Outcome, drive};
use crate::connections::http2_link::Link;
use crate::connections::http2_stream::{Inbound, Request, Respond, send, withdrawn};
use crate::connections::threads::{Accept, Threads};
use crate::connections::tls::{Secured, Wire};
use crate::connections::traffic::Serves;
use crate::members::core::Core;
// The alias makes tokio's macros work with the simulation's runtime, too.
use crate::machine::runtime as tokio;
use crate::machine::runtime::sync::watch;
use crate::machine::runtime::time::Instant;

/// Receive windows of a stream and of the connection. Requests are at most two megabytes, so larger
/// windows only cost memory.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Maximum size of a request's header list, as in grpc-go's server.
const HEADERS_BYTES_MAX: u32 = 16 << 20;

/// Per-connection HTTP/2 limits and keepalive settings.
#[derive(Clone, Copy, Debug)]
pub struct Manners {
    pub streams_max: u32,
    /// Minimum interval between client pings. Zero disables enforcement.
    pub keepalive_min: Duration,
    /// Idle time after which we ping the client, which must respond within `keepalive_timeout`.
    pub keepalive: Duration,
    pub keepalive_timeout: Duration,
}

impl From<&ServerConfig> for Manners {
    fn from(config: &ServerConfig) -> Manners {
        Manners {
            streams_max: config.streams_max,
            keepalive_min: config.keepalive_min,
            keepalive: Duration::from_millis(config.keepalive_ms),
            keepalive_timeout: Duration::from_millis(config.keepalive_timeout_ms),
        }
    }
}

impl Manners {
    fn limits(&self) -> Limits {
        Limits {
            streams_max: self.streams_max,
            stream_window: STREAM_WINDOW,
            connection_window: CONNECTION_WINDOW,
            header_bytes_max: HEADERS_BYTES_MAX,
            keepalive: Rules {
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
/// Where etcd serves gRPC and HTTP on one port with TLS, Go's HTTP server has the connection, and that one allows any number of pings.
pub async fn serve(
    core: Rc<Core>,
    (wire, read): (Wire, Vec<u8>),
    secured: Option<Secured>,
    serves: Serves,
    config: &Rc<ServerConfig>,
    stop: watch::Receiver<bool>,
) {
    let mut manners = Manners::from(&**config);
    if secured.is_some() && serves == Serves::GrpcAndHttp {
        manners.keepalive_min = Duration::ZERO;
    }
    let mut extensions = Extensions::new();
    if let Some(secured) = secured {
        extensions.insert(secured);
    }
    let (threads, config) = (core.threads().cloned(), Rc::clone(config));
    let accept = move |request, respond| accept(&core, &config, request, &extensions, respond);
    requests((wire, read), manners, stop, threads.as_ref(), Rc::new(accept)).await;
}

/// A connection whose requests are served on this thread.
struct Own<'a> {
    link: &'a Link,
    accept: &'a Accept,
    threads: Option<&'a Rc<Threads>>,
    /// The interval in which the connection was last active.
    seen: Cell<u64>,
}

impl Keeper for Own<'_> {
    fn with<R>(&self, change: impl FnOnce(&mut Connection) -> R) -> R {
        self.link.with(change)
    }

    fn set_writer(&self, writer: Option<Waker>) {
        self.link.set_writer(writer);
    }

    fn hand_on(&self) -> bool {
        let mut has_any = false;
        while let Some((id, head)) = self.link.with(Connection::next_request) {
            has_any = true;
            let body = Inbound::new(self.link.clone(), id);
            (self.accept)(Request { head, body }, Respond::new(self.link.clone(), id));
        }
        has_any
    }

    fn is_called_away(&self) -> bool {
        self.threads.is_some_and(|threads| threads.drives(&self.seen))
    }
}

/// Passes each request of a connection to `accept` until either side closes it.
pub async fn requests(
    (mut wire, read): (Wire, Vec<u8>),
    manners: Manners,
    mut stop: watch::Receiver<bool>,
    threads: Option<&Rc<Threads>>,
    accept: Accept,
) {
    let began = Instant::now();
    let link = Link::new(Connection::new(manners.limits(), Time::ZERO));
    link.with(|connection| connection.receive(&read, Time::ZERO));
    let served = async {
        let keeper = Own { link: &link, accept: &accept, threads, seen: Cell::new(0) };
        while let (Outcome::CalledAway, Some(threads)) =
            (drive(&keeper, &mut wire, began).await, threads)
        {
            let moving = threads.serve_elsewhere(&link, wire, began, Rc::clone(&accept));
            let Some(back) = moving.await else { return };
            wire = back;
            // If it cannot be registered with this thread's reactor, its previous thread keeps
            // delivering its readiness events.
            let _ = wire.settle();
        }
    };
    let (mut served, mut stopped) = (pin!(served), pin!(stop.wait_for(|stop| *stop)));
    let mut is_leaving = false;
    poll_fn(|cx| {
        if !is_leaving && stopped.as_mut().poll(cx).is_ready() {
            is_leaving = true;
            link.leave(began.elapsed());
        }
        served.as_mut().poll(cx)
    })
    .await;
    link.close();
}

fn accept(
    core: &Rc<Core>,
    config: &Rc<ServerConfig>,
    request: Request,
    extensions: &Extensions,
    mut respond: Respond,
) {
    if grpc::has_grpc(&*request.head) {
        return grpc::accept(core, request, extensions, respond);
    }
    let Some(mut request) = request.into_http() else {
        return respond.reset(Reason::ProtocolError);
    };
    *request.extensions_mut() = extensions.clone();
    let (core, config) = (Rc::clone(core), Rc::clone(config));
    tokio::task::spawn_local(async move {
        let page = client_api::serve(core, &config, request);
        let page = tokio::select! {
            page = page => page,
            () = withdrawn(&mut respond) => return,
        };
        send(respond, page).await;
    });
}
