//! gRPC calls to members through `norn-client`: the server's own, and those that it forwards for
//! clients.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName};
use norn_client::method::Repeat;
use norn_client::{Client, Error, Options, RelayedCall, RelayedStream, Tls};
use norn_node::Code;

use crate::connections::client_world::ClientWorld;
use crate::connections::reply::Status;
use crate::connections::tls;
use crate::log::Log;
use crate::log::repeats::Repeats;
use crate::machine::runtime;

/// Time to find a reachable member, after which the caller gets an error and may retry. etcd's
/// client library waits as long: 100 attempts, 25 ms apart.
const REACH: Duration = Duration::from_millis(2_500);

/// Headers that are forwarded to the cluster: the client's identity, its deadline, and whether it
/// requires a leader.
const PASSED_ON: [&str; 6] =
    ["token", "authorization", "hasleader", "client-api-version", "grpc-timeout", "traceparent"];

/// The path and headers of a call to the cluster.
#[derive(Clone, Debug)]
pub struct Call {
    path: String,
    headers: HeaderMap,
}

impl Call {
    /// A call on behalf of the client that sent `headers`.
    pub fn of(path: &str, headers: &HeaderMap) -> Call {
        let said = PASSED_ON
            .iter()
            .filter_map(|name| Some((HeaderName::from_static(name), headers.get(*name)?.clone())));
        Call { path: path.to_owned(), headers: said.collect() }
    }

    /// A call of the server itself.
    pub fn own(path: &str) -> Call {
        Call { path: path.to_owned(), headers: HeaderMap::new() }
    }

    fn relayed(&self, repeat: Repeat) -> Result<RelayedCall, Status> {
        let path = self.path.parse().map_err(|_| Status::new(Code::Unimplemented, "bad path"))?;
        Ok(RelayedCall { path, headers: self.headers.clone(), repeat })
    }
}

/// Keepalive settings for connections to members.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pulse {
    /// Time between two pings. Zero: never.
    pub every: Duration,
    pub timeout: Duration,
    /// Whether members are also pinged while no call is open.
    pub without_calls: bool,
}

/// A gRPC client for the members of a cluster.
pub struct GrpcClient {
    client: RefCell<Client>,
    /// Round-robin counter for HTTP requests.
    turn: Cell<usize>,
    log: Rc<Log>,
    /// Connection errors. Repeats are counted, not logged.
    troubles: Repeats,
}

impl GrpcClient {
    /// # Errors
    /// There is no endpoint, or a file for TLS cannot be used.
    pub fn new(
        tls: &tls::Options,
        urls: &[String],
        pulse: Pulse,
        answer_bytes_max: usize,
        log: Rc<Log>,
    ) -> Result<GrpcClient, String> {
        // Zero means never.
        let every = if pulse.every.is_zero() { Duration::MAX } else { pulse.every };
        let mut options = Options::new(urls)
            .world(Arc::new(ClientWorld::new(runtime::seed())))
            .tls(client_tls(tls))
            .limit(None)
            .reach(REACH)
            .keep_alive(every, pulse.timeout)
            .message_limits(u32::MAX as usize, answer_bytes_max);
        if pulse.without_calls {
            options = options.keep_alive_always();
        }
        let client = options.client().map_err(|error| error.to_string())?;
        let (client, troubles) = (RefCell::new(client), Repeats::default());
        Ok(GrpcClient { client, turn: Cell::new(0), log, troubles })
    }

    fn client(&self) -> Client {
        self.client.borrow().clone()
    }

    /// Sets the members that new calls go to. Open calls stay where they are.
    pub fn set_endpoints(&self, urls: &[String]) {
        let client = self.client();
        if client.endpoints() != urls
            && let Ok(client) = client.at(urls)
        {
            self.client.replace(client);
        }
    }

    pub fn endpoint_count(&self) -> usize {
        self.client.borrow().endpoints().len()
    }

    /// The URL of the member for the next HTTP request, chosen round-robin.
    pub fn next_url(&self) -> String {
        let client = self.client.borrow();
        self.turn.set(self.turn.get().wrapping_add(1));
        client.endpoints()[self.turn.get() % client.endpoints().len()].clone()
    }

    /// Sends the next call to another member.
    pub fn move_on(&self) {
        self.client.borrow().move_on();
    }

    /// Makes a unary call. `is_idempotent` allows retrying it.
    ///
    /// # Errors
    /// The status to return to the client.
    pub async fn ask(
        &self,
        call: &Call,
        message: &Bytes,
        is_repeatable: bool,
    ) -> Result<Bytes, Status> {
        let repeat = if is_repeatable { Repeat::Harmless } else { Repeat::Never };
        let answer = self.client().relay(&call.relayed(repeat)?, message).await;
        answer.map_err(|error| self.told(&error))
    }

    /// Opens a streaming call. Nothing is sent before the first request.
    ///
    /// # Errors
    /// The path of the call is malformed.
    pub fn open(self: &Rc<Self>, call: &Call) -> Result<Exchange, Status> {
        let stream = self.client().relay_stream(call.relayed(Repeat::Read)?);
        Ok(Exchange { stream, upstream: Rc::clone(self) })
    }

    /// The status that our client gets for an error.
    fn told(&self, error: &Error) -> Status {
        if let Error::NotSent(status) = error {
            if let Some(untold) = self.troubles.count("members", &status.message) {
                let fields = [
                    ("error", (&status.message).into()),
                    ("repeated", i64::try_from(untold).unwrap_or(i64::MAX).into()),
                ];
                self.log.warn("no member can be reached", &fields);
            }
            // etcd clients match on this message, and then retry writes too.
            return Status::new(Code::Unavailable, "there is no connection available");
        }
        match error.status() {
            Some(status) => Status { code: status.code as u8, message: status.message.clone() },
            None => Status::new(Code::Internal, error.to_string()),
        }
    }
}

/// Converts our TLS options into those of the client library.
pub fn client_tls(options: &tls::Options) -> Tls {
    let own = if options.dialling.is_empty() { &options.own } else { &options.dialling };
    let tls = Tls::new().authorities(&options.trusted_ca_file).certificate(&own.cert, &own.key);
    if options.trusts_everybody { tls.trust_everybody() } else { tls }
}

/// One open call to a member. Dropping it cancels the call.
pub struct Exchange {
    stream: RelayedStream,
    upstream: Rc<GrpcClient>,
}

impl Exchange {
    pub fn say(&mut self, message: &[u8], is_last: bool) {
        self.stream.say(message, is_last);
    }

    /// Waits for the next response. `None` if the call ended without an error.
    ///
    /// # Errors
    /// The status with which the call ended.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        self.stream.next().await.map_err(|error| self.upstream.told(&error))
    }
}
