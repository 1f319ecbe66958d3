//! Endpoint selection. The client sticks to one member while it is healthy, and then fails over to
//! the one that it abandoned longest ago.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::uri::{Authority, Scheme};
use tokio::select;

use crate::address::{Address, Place};
use crate::connection::{Connection, Origin};
use crate::error::{Error, Failure};
use crate::proxy::Proxy;
use crate::pulse::KeepAlive;
use crate::tls::Handshakes;
use crate::world::{Wire, World};

/// Connects to endpoints.
#[derive(Clone)]
pub(crate) struct Dialler {
    pub world: Arc<dyn World>,
    pub tls: Option<Arc<Handshakes>>,
    /// Whether endpoints without a scheme are reached with TLS.
    pub prefers_tls: bool,
    pub proxy: Option<Proxy>,
    pub keep_alive: KeepAlive,
    pub timeout: Duration,
}

impl Dialler {
    /// Opens a transport, with TLS if the endpoint uses it. `protocols` are offered through ALPN.
    pub async fn wire(&self, address: &Address, protocols: &[&str]) -> io::Result<Box<dyn Wire>> {
        let tls = self.tls.as_ref().filter(|_| self.uses_tls(address));
        let wire = match (&address.place, &self.proxy) {
            (Place::Tcp(to), Some(proxy)) if proxy.is_for(to) => {
                let mut wire = self.world.connect(Place::Tcp(proxy.address.clone())).await?;
                proxy.tunnel(&mut *wire, to).await?;
                wire
            }
            (place, _) => self.world.connect(place.clone()).await?,
        };
        match tls {
            Some(tls) => Ok(Box::new(tls.shake(address.host(), wire, protocols).await?)),
            None => Ok(wire),
        }
    }

    fn uses_tls(&self, address: &Address) -> bool {
        address.wants_tls.unwrap_or(self.prefers_tls)
    }

    async fn connection(&self, address: &Address, endpoint: usize) -> io::Result<Connection> {
        let authority = address.authority().parse::<Authority>().map_err(io::Error::other)?;
        let scheme = if self.uses_tls(address) { Scheme::HTTPS } else { Scheme::HTTP };
        let wire = self.wire(address, &["h2"]).await?;
        let origin = Origin { scheme, authority };
        Connection::begin(&self.world, wire, origin, self.keep_alive, endpoint).await
    }
}

pub(crate) struct Pool {
    pub dialler: Dialler,
    pub addresses: Vec<Address>,
    state: Mutex<State>,
    /// Serializes dialing. Holds the start time and error of the last failed dial, for callers that
    /// waited.
    dialling: tokio::sync::Mutex<Option<(Duration, Failure)>>,
}

struct State {
    current: Option<Arc<Connection>>,
    /// For each endpoint, a sequence number of when it was last abandoned. The lowest is tried
    /// first.
    left: Vec<usize>,
    next_number: usize,
}

impl Pool {
    /// `first`: the endpoint to begin with.
    ///
    /// # Errors
    /// There is no endpoint.
    pub fn new(dialler: Dialler, endpoints: &[String], first: usize) -> Result<Pool, Error> {
        let count = endpoints.len();
        if count == 0 {
            return Err(Error::Setup("etcdclient: no available endpoints".to_owned()));
        }
        let left = (0..count).map(|at| (at + count - first % count) % count).collect();
        let addresses = endpoints.iter().map(|text| Address::parse(text)).collect();
        let state = Mutex::new(State { current: None, left, next_number: count });
        Ok(Pool { dialler, addresses, state, dialling: tokio::sync::Mutex::new(None) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No lock holder panics in the middle of an update.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The connection for the next call.
    pub async fn connection(&self) -> Result<Arc<Connection>, Failure> {
        if let Some(connection) = self.current() {
            return Ok(connection);
        }
        let world = &self.dialler.world;
        let asked_at = world.now();
        let mut last = self.dialling.lock().await;
        if let Some(connection) = self.current() {
            return Ok(connection);
        }
        // Waiting callers share this failure. Otherwise each would dial in turn, and the last would
        // wait for all of them.
        if let Some((_, failure)) = last.as_ref().filter(|(began, _)| *began >= asked_at) {
            return Err(failure.clone());
        }
        let began = world.now();
        let dialled = select! {
            biased;
            dialled = self.dial() => dialled,
            () = world.sleep(self.dialler.timeout) => Err(io::ErrorKind::TimedOut.into()),
        };
        match dialled {
            Ok(connection) => {
                let connection = Arc::new(connection);
                self.state().current = Some(Arc::clone(&connection));
                Ok(connection)
            }
            Err(error) => {
                let failure = Failure::untouched(self.why(&error));
                *last = Some((began, failure.clone()));
                Err(failure)
            }
        }
    }

    /// The current connection, if it can take another call.
    fn current(&self) -> Option<Arc<Connection>> {
        let mut state = self.state();
        let current = state.current.as_ref()?;
        if current.is_full() {
            return None;
        }
        if current.pulse.is_silent() && self.addresses.len() > 1 {
            let endpoint = current.endpoint;
            state.leave(endpoint);
            return None;
        }
        state.current.clone()
    }

    /// Dials all endpoints with staggered starts, and takes the first that connects.
    async fn dial(&self) -> io::Result<Connection> {
        let mut order: Vec<usize> = (0..self.addresses.len()).collect();
        {
            let state = self.state();
            order.sort_by_key(|endpoint| state.left[*endpoint]);
        }
        let dial = |endpoint: usize| self.dialler.connection(&self.addresses[endpoint], endpoint);
        let sleep = |length| self.dialler.world.sleep(length);
        let connection = norn_dial::race::first(order.clone(), dial, sleep).await?;
        // The endpoints before this one did not respond.
        let mut state = self.state();
        for endpoint in order.into_iter().take_while(|endpoint| *endpoint != connection.endpoint) {
            state.leave(endpoint);
        }
        Ok(connection)
    }

    fn why(&self, error: &io::Error) -> String {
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

    /// Abandons the current endpoint.
    pub fn move_on(&self) {
        let mut state = self.state();
        if let Some(endpoint) = state.current.as_ref().map(|current| current.endpoint) {
            state.leave(endpoint);
        }
    }

    /// Abandons this connection's endpoint if it is still the current one, so that later calls fail
    /// over.
    pub fn leave(&self, connection: &Arc<Connection>) {
        let mut state = self.state();
        if state.current.as_ref().is_some_and(|current| Arc::ptr_eq(current, connection)) {
            state.leave(connection.endpoint);
        }
    }
}

impl State {
    fn leave(&mut self, endpoint: usize) {
        self.left[endpoint] = self.next_number;
        self.next_number += 1;
        if self.current.as_ref().is_some_and(|current| current.endpoint == endpoint) {
            self.current = None;
        }
    }
}
