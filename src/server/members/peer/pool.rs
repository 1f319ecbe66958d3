//! Connections to the leader that are kept for the next request. A follower passes on every renewal
//! of a lease, and a TLS handshake for each would cost both members more than all their other work.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;

use crate::connections::dialer::{ANSWER_TIMEOUT, Dialer, Failure, exchange_on};
use crate::machine::open_files::Shares;
use crate::machine::runtime::sync::Semaphore;
use crate::machine::runtime::time::{self, Instant};

/// Time for which a connection is kept without a request. Members close it after five seconds.
const IDLE_MAX: Duration = Duration::from_secs(3);
/// A follower takes one in this many of the connections that a member accepts from others. So six
/// followers leave room for raft's streams. Further requests wait for a connection.
const SHARE: usize = 10;

/// Connections by the URL that they lead to.
#[derive(Default)]
pub(super) struct Pool(RefCell<BTreeMap<String, Rc<Connections>>>);

struct Connections {
    /// One permit for each request that may be under way.
    room: Semaphore,
    /// Connections without a request, and since when.
    idle: RefCell<Vec<(SendRequest<Full<Bytes>>, Instant)>>,
}

impl Pool {
    /// Like [`Dialer::exchange`]. The caller must be able to repeat the request: the member may
    /// have closed a connection a moment ago.
    pub(super) async fn exchange(
        &self,
        dialer: &Dialer,
        url: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<(u16, Bytes, u64), Failure> {
        let connections =
            Rc::clone(self.0.borrow_mut().entry(url.to_owned()).or_insert_with(|| {
                let room = Semaphore::new(Shares::now().members / SHARE);
                Rc::new(Connections { room, idle: RefCell::default() })
            }));
        let asked = async {
            let _permit = connections.room.acquire().await?;
            let kept = connections.idle.borrow_mut().pop();
            let mut sender = match kept.filter(|(sender, _)| !sender.is_closed()) {
                Some((sender, _)) => sender,
                None => Box::pin(dialer.connect(url)).await?,
            };
            sender.ready().await?;
            let answer = exchange_on(&mut sender, request).await?;
            connections.idle.borrow_mut().push((sender, Instant::now()));
            Ok(answer)
        };
        let answer = time::timeout(ANSWER_TIMEOUT, asked).await.unwrap_or_else(|e| Err(e.into()));
        // The other connections have probably broken, too.
        answer.inspect_err(|_| connections.idle.borrow_mut().clear())
    }

    /// Closes connections that are not needed. Call it at least every two seconds.
    pub(super) fn close_idle(&self) {
        self.0.borrow_mut().retain(|_, connections| {
            let mut idle = connections.idle.borrow_mut();
            idle.retain(|(_, since)| since.elapsed() < IDLE_MAX);
            !idle.is_empty() || Rc::strong_count(connections) > 1
        });
    }
}
