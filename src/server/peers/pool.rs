//! A pool of connections to the leader. A follower forwards every lease renewal, and a TLS
//! handshake for each would cost both members more than all their other work.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;

use crate::connections::dialer::{DialError, Dialer, RESPONSE_TIMEOUT, exchange_on};
use crate::platform::open_files::FdBudget;
use crate::platform::runtime::sync::Semaphore;
use crate::platform::runtime::time::{self, Instant};

/// How long an idle connection is kept. Members close it after five seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// A follower uses at most `1 / SHARE_DIVISOR` of the peer connections that a member accepts, so
/// six followers still leave capacity for raft's streams. Further requests wait for a connection.
const SHARE_DIVISOR: usize = 10;

/// Connections, keyed by URL.
#[derive(Default)]
pub(super) struct ConnectionPool(RefCell<BTreeMap<String, Rc<UrlConnections>>>);

struct UrlConnections {
    /// One permit per request in flight.
    permits: Semaphore,
    /// Idle connections, each with the time it became idle.
    idle: RefCell<Vec<(SendRequest<Full<Bytes>>, Instant)>>,
}

impl ConnectionPool {
    /// Like [`Dialer::exchange`]. The request must be safe to retry, because the member may have
    /// just closed the connection.
    pub(super) async fn exchange(
        &self,
        dialer: &Dialer,
        url: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<(u16, Bytes, u64), DialError> {
        let connections = self.connections_to(url);

        let round_trip = async {
            let _permit = connections.permits.acquire().await?;
            let kept = connections.idle.borrow_mut().pop();
            let mut sender = match kept.filter(|(sender, _)| !sender.is_closed()) {
                Some((sender, _)) => sender,
                None => Box::pin(dialer.connect(url)).await?,
            };

            sender.ready().await?;
            let response = exchange_on(&mut sender, request).await?;
            connections.idle.borrow_mut().push((sender, Instant::now()));
            Ok(response)
        };
        let response = time::timeout(RESPONSE_TIMEOUT, round_trip)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        if response.is_err() {
            // The other connections have probably broken, too.
            connections.idle.borrow_mut().clear();
        }
        response
    }

    fn connections_to(&self, url: &str) -> Rc<UrlConnections> {
        let mut by_url = self.0.borrow_mut();
        let connections = by_url.entry(url.to_owned()).or_insert_with(|| {
            let permits = Semaphore::new(FdBudget::current().members / SHARE_DIVISOR);
            Rc::new(UrlConnections { permits, idle: RefCell::default() })
        });

        Rc::clone(connections)
    }

    /// Closes idle connections. Call it at least every two seconds.
    pub(super) fn close_idle(&self) {
        self.0.borrow_mut().retain(|_, connections| {
            let mut idle = connections.idle.borrow_mut();
            idle.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);

            // A request in flight holds another reference.
            !idle.is_empty() || Rc::strong_count(connections) > 1
        });
    }
}
