//! gRPC calls to members through `norn-client`: the server's own, and those that it forwards for
//! clients.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use norn_client::method::Idempotency;
use norn_client::{Client, EndpointFilter, Error, Options, RelayedCall, RelayedStream, Tls};
use norn_node::Code;

use crate::connections::client_runtime::LocalClientRuntime;
use crate::connections::metadata::FORWARDED_MARKER;
use crate::connections::reply::Status;
use crate::connections::tls;
use crate::log::Log;
use crate::log::throttle::LogThrottle;
use crate::platform::runtime::{self, select};

/// Time to find a reachable member, after which the caller gets an error and may retry. etcd's
/// client library waits as long: 100 attempts, 25 ms apart.
const WAIT_FOR_READY_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The message for a call that reached no member.
const NOT_SENT: &str = "there is no connection available";

/// Headers that are forwarded to the cluster: the client's identity, its deadline, and whether it
/// requires a leader.
const FORWARDED_HEADERS: [&str; 6] =
    ["token", "authorization", "hasleader", "client-api-version", "grpc-timeout", "traceparent"];

/// The path and headers of a call to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct UpstreamCall {
    path: String,
    headers: HeaderMap,
}

impl UpstreamCall {
    /// A call on behalf of the client that sent `headers`.
    pub(crate) fn for_client(path: &str, headers: &HeaderMap) -> UpstreamCall {
        let forwarded = FORWARDED_HEADERS
            .iter()
            .filter_map(|name| Some((HeaderName::from_static(name), headers.get(*name)?.clone())));

        let mut headers: HeaderMap = forwarded.collect();
        headers.insert(FORWARDED_MARKER, HeaderValue::from_static("*/*"));
        UpstreamCall { path: path.to_owned(), headers }
    }

    /// A call of the server itself.
    pub(crate) fn internal(path: &str) -> UpstreamCall {
        UpstreamCall { path: path.to_owned(), headers: HeaderMap::new() }
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Another call on behalf of the same client.
    pub(crate) fn with_path(&self, path: &str) -> UpstreamCall {
        UpstreamCall { path: path.to_owned(), headers: self.headers.clone() }
    }

    fn to_relayed(&self, idempotency: Idempotency) -> Result<RelayedCall, Status> {
        let path = self.path.parse().map_err(|_| Status::new(Code::Unimplemented, "bad path"))?;
        Ok(RelayedCall { path, headers: self.headers.clone(), idempotency })
    }
}

/// Keepalive settings for connections to members.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UpstreamKeepalive {
    /// Time between two pings. Zero: never.
    pub every: Duration,
    pub timeout: Duration,
    /// Whether members are also pinged while no call is open.
    pub without_calls: bool,
}

/// A gRPC client for the members of a cluster.
pub(crate) struct GrpcClient {
    client: RefCell<Client>,
    /// Excludes the endpoints that cannot serve while another one can.
    filter: EndpointFilter,
    /// Round-robin counter for HTTP requests.
    next_endpoint: Cell<usize>,
    log: Rc<Log>,
    /// Connection errors. Repeats are counted, not logged.
    failures: LogThrottle,
}

impl GrpcClient {
    /// # Errors
    /// There is no endpoint, or a file for TLS cannot be used.
    pub(crate) fn new(
        tls: &tls::Options,
        urls: &[String],
        keepalive: UpstreamKeepalive,
        response_bytes_max: usize,
        log: Rc<Log>,
    ) -> Result<GrpcClient, Error> {
        // Zero means never.
        let every = if keepalive.every.is_zero() { Duration::MAX } else { keepalive.every };
        let mut options = Options::new(urls)
            .runtime(Arc::new(LocalClientRuntime::new(runtime::seed())))
            .tls(client_tls(tls))
            .timeout(None)
            .wait_for_ready_timeout(WAIT_FOR_READY_TIMEOUT)
            .keep_alive(every, keepalive.timeout)
            .message_limits(u32::MAX as usize, response_bytes_max);
        if keepalive.without_calls {
            options = options.keep_alive_always();
        }

        let client = options.client()?;
        let filter = EndpointFilter::default();
        let failures = LogThrottle::default();
        let client = RefCell::new(client.with_relay_filter(filter.clone()));
        Ok(GrpcClient { client, filter, next_endpoint: Cell::new(0), log, failures })
    }

    fn client(&self) -> Client {
        self.client.borrow().clone()
    }

    /// Sets the members that new calls go to. Open calls stay where they are.
    pub(crate) fn set_endpoints(&self, urls: &[String]) {
        let client = self.client();
        if client.endpoints() != urls
            && let Ok(client) = client.with_endpoints(urls)
        {
            // The filter may name the same members by other URLs.
            self.filter.allow(None);
            self.client.replace(client.with_relay_filter(self.filter.clone()));
        }
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.client.borrow().endpoints().to_vec()
    }

    /// A client with a connection of its own to one member. `None` if a TLS file cannot be used.
    pub(crate) fn for_endpoint(&self, url: &str) -> Option<GrpcClient> {
        Some(GrpcClient {
            client: RefCell::new(self.client().with_endpoints(url).ok()?),
            filter: EndpointFilter::default(),
            next_endpoint: Cell::new(0),
            log: Rc::clone(&self.log),
            failures: LogThrottle::default(),
        })
    }

    /// Sends new calls to other members than those at `urls`. Calls in flight at these members are
    /// retried if that is safe. Their other calls, and their streams, end with `Unavailable`.
    pub(crate) fn avoid(&self, urls: &[String]) {
        let mut allowed = self.endpoints();
        allowed.retain(|url| !urls.contains(url));
        // The filter is dropped if it would exclude all members: without a quorum, any member still
        // serves watches and serializable reads.
        let has_choice = (1..self.endpoint_count()).contains(&allowed.len());

        let has_changed = self.filter.allow(has_choice.then_some(allowed));
        if has_changed && has_choice {
            let text = "avoiding members that have no leader or do not respond";
            self.log.warn(text, &[("endpoints", (&urls.join(",")).into())]);
        }
    }

    pub(crate) fn endpoint_count(&self) -> usize {
        self.client.borrow().endpoints().len()
    }

    /// The URL of the member for the next HTTP request, chosen round-robin.
    pub(crate) fn next_url(&self) -> String {
        let client = self.client.borrow();

        let next = self.next_endpoint.get().wrapping_add(1);
        self.next_endpoint.set(next);

        let endpoints = client.endpoints();
        endpoints[next % endpoints.len()].clone()
    }

    /// Sends the next call to another member.
    pub(crate) fn switch_endpoint(&self) {
        self.client.borrow().switch_endpoint();
    }

    /// Makes a unary call. `is_idempotent` allows retrying it.
    ///
    /// # Errors
    /// The status to return to the client.
    pub(crate) async fn call_unary(
        &self,
        call: &UpstreamCall,
        message: &Bytes,
        is_idempotent: bool,
    ) -> Result<Bytes, Status> {
        let idempotency =
            if is_idempotent { Idempotency::Idempotent } else { Idempotency::NonIdempotent };
        let response = self.client().relay(&call.to_relayed(idempotency)?, message).await;
        response.map_err(|error| self.to_status(&error))
    }

    /// Opens a streaming call. Nothing is sent before the first request.
    ///
    /// # Errors
    /// The path of the call is malformed.
    pub(crate) fn open(self: &Rc<Self>, call: &UpstreamCall) -> Result<UpstreamStream, Status> {
        let stream = self.client().relay_stream(call.to_relayed(Idempotency::ReadOnly)?);
        Ok(UpstreamStream { stream, upstream: Rc::clone(self) })
    }

    /// Whether a stream that ended with this status may succeed if it is opened again. Where one
    /// member has no leader, another may have one.
    pub(crate) fn is_transient(&self, status: &Status) -> bool {
        status.code == Code::Unavailable as u8
            && (!is_no_leader(status) || self.endpoint_count() > 1)
    }

    /// The status that our client gets for an error.
    fn to_status(&self, error: &Error) -> Status {
        if let Error::NotSent(status) = error {
            if let Some(suppressed) = self.failures.count("members", &status.message) {
                let fields = [
                    ("error", (&status.message).into()),
                    ("repeated", i64::try_from(suppressed).unwrap_or(i64::MAX).into()),
                ];
                self.log.warn("no member can be reached", &fields);
            }
            // etcd clients match on this message, and then retry writes too.
            return Status::new(Code::Unavailable, NOT_SENT);
        }

        match error.status() {
            Some(status) => Status { code: status.code as u8, message: status.message.clone() },
            None => Status::new(Code::Internal, error.to_string()),
        }
    }
}

/// Converts our TLS options into those of the client library.
pub(crate) fn client_tls(options: &tls::Options) -> Tls {
    let key_pair = if options.dialling.is_empty() { &options.own } else { &options.dialling };
    let tls =
        Tls::new().ca_file(&options.trusted_ca_file).certificate(&key_pair.cert, &key_pair.key);
    if options.insecure_skip_verify { tls.insecure_skip_verify() } else { tls }
}

/// One open call to a member. Dropping it cancels the call.
pub(crate) struct UpstreamStream {
    stream: RelayedStream,
    upstream: Rc<GrpcClient>,
}

impl UpstreamStream {
    pub(crate) fn send(&mut self, message: &[u8], is_last: bool) {
        self.stream.send(message, is_last);
    }

    /// Waits for the next response. `None` if the call ended without an error. Cancel safe.
    ///
    /// # Errors
    /// The status with which the call ended. `Unavailable` if its member is now avoided.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // Until the first response, the client library applies the filter.
        let Some(url) = self.stream.endpoint().map(str::to_owned) else {
            return self.next_even_if_avoided().await;
        };
        select! {
            next = self.stream.next() => next.map_err(|error| self.upstream.to_status(&error)),
            () = self.upstream.filter.excluded(&url) => {
                Err(Status::new(Code::Unavailable, "the member has no leader or does not respond"))
            }
        }
    }

    /// Whether the call has had a response, and has not ended.
    pub(crate) fn is_open(&self) -> bool {
        self.stream.endpoint().is_some()
    }

    /// Like [`next`](Self::next), but stays with a member that is avoided.
    pub(crate) async fn next_even_if_avoided(&mut self) -> Result<Option<Bytes>, Status> {
        self.stream.next().await.map_err(|error| self.upstream.to_status(&error))
    }
}

pub(crate) fn is_no_leader(status: &Status) -> bool {
    *status == norn_node::Error::NoLeader.into()
}

/// Whether a call ended because its member failed after it was sent.
pub(crate) fn is_interrupted(status: &Status) -> bool {
    status.code == Code::Unavailable as u8 && status.message != NOT_SENT && !is_no_leader(status)
}
