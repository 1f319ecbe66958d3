//! Endpoint selection. The client sticks to one member while it is healthy, and then fails over to
//! the one that it abandoned longest ago.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::uri::{Authority, Scheme};
use tokio::select;

use crate::address::{Address, DialTarget};
use crate::connection::{CallKind, Connection, ConnectionRole, Origin};
use crate::error::{AttemptError, Error};
use crate::keepalive::KeepaliveConfig;
use crate::proxy::Proxy;
use crate::runtime::{AsyncStream, Runtime};
use crate::tls::ClientTlsConnector;

/// Time between two rounds of dialing while the first is still in flight. An endpoint that refused
/// the connection may have started since.
const REDIAL_INTERVAL: Duration = Duration::from_secs(2);

/// Connects to endpoints.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub runtime: Arc<dyn Runtime>,
    pub tls: Option<Arc<ClientTlsConnector>>,
    /// Whether endpoints without a scheme are reached with TLS.
    pub prefers_tls: bool,
    pub proxy: Option<Proxy>,
    pub keep_alive: KeepaliveConfig,
    pub timeout: Duration,
}

impl Dialer {
    /// Opens a transport, with TLS if the endpoint uses it. `protocols` are offered through ALPN.
    pub(crate) async fn connect_transport(
        &self,
        address: &Address,
        protocols: &[&str],
    ) -> io::Result<Box<dyn AsyncStream>> {
        let tls = self.tls.as_ref().filter(|_| self.uses_tls(address));
        let stream = match (&address.target, &self.proxy) {
            (DialTarget::Tcp(to), Some(proxy)) if proxy.applies_to(address.authority()) => {
                let mut stream =
                    self.runtime.connect(DialTarget::Tcp(proxy.address.clone())).await?;
                proxy.tunnel(&mut *stream, to).await?;
                stream
            }
            (target, _) => self.runtime.connect(target.clone()).await?,
        };
        match tls {
            Some(tls) => Ok(Box::new(tls.connect(address.host(), stream, protocols).await?)),
            None => Ok(stream),
        }
    }

    fn uses_tls(&self, address: &Address) -> bool {
        address.wants_tls.unwrap_or(self.prefers_tls)
    }

    async fn connect(
        &self,
        address: &Address,
        endpoint: usize,
        role: ConnectionRole,
    ) -> io::Result<Connection> {
        let authority = address.authority().parse::<Authority>().map_err(io::Error::other)?;
        let scheme = if self.uses_tls(address) { Scheme::HTTPS } else { Scheme::HTTP };
        let stream = self.connect_transport(address, &["h2"]).await?;
        let origin = Origin { scheme, authority };
        Connection::handshake(&self.runtime, stream, origin, self.keep_alive, endpoint, role).await
    }
}

pub(crate) struct EndpointPool {
    pub dialer: Dialer,
    pub addresses: Vec<Address>,
    state: Mutex<PoolState>,
    /// Serializes dialing. Holds the start time and error of the last failed dial, for callers that
    /// waited.
    dial_lock: tokio::sync::Mutex<Option<(Duration, AttemptError)>>,
}

struct PoolState {
    /// The connections that new calls use, indexed by role.
    current: [Option<Arc<Connection>>; 2],
    /// For each endpoint, a sequence number of when it was last abandoned. The lowest is tried
    /// first.
    abandoned_seq: Vec<usize>,
    next_seq: usize,
}

impl EndpointPool {
    /// `first`: the endpoint to begin with.
    ///
    /// # Errors
    /// There is no endpoint.
    pub(crate) fn new(
        dialer: Dialer,
        endpoints: &[String],
        first: usize,
    ) -> Result<EndpointPool, Error> {
        let count = endpoints.len();
        if count == 0 {
            return Err(Error::Setup("etcdclient: no available endpoints".to_owned()));
        }

        let abandoned_seq = (0..count).map(|at| (at + count - first % count) % count).collect();
        let addresses = endpoints.iter().map(|text| Address::parse(text)).collect();
        let state = Mutex::new(PoolState { current: [None, None], abandoned_seq, next_seq: count });
        Ok(EndpointPool { dialer, addresses, state, dial_lock: tokio::sync::Mutex::new(None) })
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        // No lock holder panics in the middle of an update.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The connection for the next call.
    pub(crate) async fn connection(&self, kind: CallKind) -> Result<Arc<Connection>, AttemptError> {
        if let Some(connection) = self.current(kind) {
            return Ok(connection);
        }

        let runtime = &self.dialer.runtime;
        let requested_at = runtime.now();
        let mut last_failure = self.dial_lock.lock().await;
        if let Some(connection) = self.current(kind) {
            return Ok(connection);
        }
        // Waiting callers share this failure. Otherwise each would dial in turn, and the last would
        // wait for all of them.
        if let Some((_, failure)) =
            last_failure.as_ref().filter(|(began, _)| *began >= requested_at)
        {
            return Err(failure.clone());
        }

        let began = runtime.now();
        let has_primary = self.state().current[ConnectionRole::Primary as usize].is_some();
        let role = match kind {
            CallKind::Stream if has_primary => ConnectionRole::Overflow,
            _ => ConnectionRole::Primary,
        };
        let dialed = select! {
            biased;
            dialed = self.dial(role) => dialed,
            connection = self.redial(role), if self.addresses.len() > 1 => Ok(connection),
            () = runtime.sleep(self.dialer.timeout) => Err(io::ErrorKind::TimedOut.into()),
        };

        match dialed {
            Ok(connection) => {
                let connection = Arc::new(connection);
                self.state().current[role as usize] = Some(Arc::clone(&connection));
                Ok(connection)
            }
            Err(error) => {
                let failure = AttemptError::not_sent(self.describe_dial_error(&error));
                *last_failure = Some((began, failure.clone()));
                Err(failure)
            }
        }
    }

    /// A current connection that can take another call of this kind.
    fn current(&self, kind: CallKind) -> Option<Arc<Connection>> {
        let mut state = self.state();
        let roles: &[ConnectionRole] = match kind {
            CallKind::Unary => &[ConnectionRole::Primary],
            CallKind::Stream => &[ConnectionRole::Primary, ConnectionRole::Overflow],
        };
        let mut usable = roles.iter().filter_map(|role| state.current[*role as usize].as_ref());
        let current = Arc::clone(usable.find(|current| current.has_capacity(kind))?);
        if current.keepalive.is_unresponsive() && self.addresses.len() > 1 {
            state.abandon(current.endpoint);
            return None;
        }
        Some(current)
    }

    /// Dials again at intervals, so that a slow endpoint does not delay the retries of the others.
    async fn redial(&self, role: ConnectionRole) -> Connection {
        let interval = || self.dialer.runtime.sleep(REDIAL_INTERVAL);
        interval().await;
        loop {
            select! {
                biased;
                Ok(connection) = self.dial(role) => return connection,
                () = interval() => {}
            }
        }
    }

    /// Dials all endpoints with staggered starts, and takes the first that connects.
    async fn dial(&self, role: ConnectionRole) -> io::Result<Connection> {
        let mut order: Vec<usize> = (0..self.addresses.len()).collect();
        {
            let state = self.state();
            order.sort_by_key(|endpoint| state.abandoned_seq[*endpoint]);
        }

        let dial = |endpoint: usize| self.dialer.connect(&self.addresses[endpoint], endpoint, role);
        let sleep = |length| self.dialer.runtime.sleep(length);
        let connection =
            norn_net::dial::happy_eyeballs::race_connections(order.clone(), dial, sleep).await?;

        // The endpoints before this one did not respond.
        let mut state = self.state();
        for endpoint in order.into_iter().take_while(|endpoint| *endpoint != connection.endpoint) {
            state.abandon(endpoint);
        }
        Ok(connection)
    }

    fn describe_dial_error(&self, error: &io::Error) -> String {
        let text = match error.kind() {
            io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
            io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
            _ => error.to_string(),
        };
        let first = self.addresses[0].authority();
        format!(
            "connection error: desc = \"transport: Error while dialing: dial tcp {first}: {text}\""
        )
    }

    /// The connection that unary calls use now, if there is one.
    pub(crate) fn primary(&self) -> Option<Arc<Connection>> {
        self.state().current[ConnectionRole::Primary as usize].clone()
    }

    /// Abandons the current endpoint.
    pub(crate) fn switch_endpoint(&self) {
        let mut state = self.state();
        for current in state.current.clone().into_iter().flatten() {
            state.abandon(current.endpoint);
        }
    }

    /// Abandons this connection's endpoint if it is still the current one, so that later calls fail
    /// over.
    pub(crate) fn abandon(&self, connection: &Arc<Connection>) {
        let mut state = self.state();
        if state.current.iter().flatten().any(|current| Arc::ptr_eq(current, connection)) {
            state.abandon(connection.endpoint);
        }
    }
}

impl PoolState {
    fn abandon(&mut self, endpoint: usize) {
        self.abandoned_seq[endpoint] = self.next_seq;
        self.next_seq += 1;
        for current in &mut self.current {
            current.take_if(|current| current.endpoint == endpoint);
        }
    }
}
