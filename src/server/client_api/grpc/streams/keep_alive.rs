//! Serves a LeaseKeepAlive stream.

use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::join_all;
use norn_knobs::Knob;
use norn_node::Error;
use norn_proto::etcdserverpb as pb;

use super::leaderless::wait_until_leaderless;
use super::message::validate_message;
use crate::client_api::auth::Rpc;
use crate::client_api::grpc::generator::generate;
use crate::client_api::grpc::leader_calls::renew;
use crate::client_api::grpc::request_stream::RequestStream;
use crate::connections::reply::{Body, BodyPart, FRAME_HEAD_BYTES, Status, framed};
use crate::event_loop::Core;
use crate::platform::runtime;
use crate::telemetry::metrics::StreamFailure;

/// Number of concurrent renewals per stream. A follower forwards each to the leader in a separate
/// request.
const RENEWALS_MAX: Knob<usize> = Knob::new(32, 1..=3);
/// The most bytes that a busy stream may have in flight beyond its window, which is tiny on a
/// throttled connection. This allows 4,000 renewals in a round trip.
const EXTRA_WINDOW_MAX: usize = 64 << 10;
/// The extra window is renewed in steps of this size.
const EXTRA_WINDOW_STEP: usize = 1 << 10;

/// Serves a LeaseKeepAlive stream. Responses are produced when the connection polls for them, so a
/// renewal needs no task or queue.
pub(crate) fn keep_alive(requests: RequestStream, needs_leader: bool) -> Body {
    let core = Rc::clone(&requests.caller.core);
    let leaderless = needs_leader.then(|| Box::pin(wait_until_leaderless(Rc::clone(&core))));
    let window = ExtraWindow::default();
    let mut stream = KeepAliveStream { core, requests, leaderless, is_renewing: false, window };

    Body::from_stream(generate(async move |yielder| {
        loop {
            let (replies, end) = stream.next().await;
            for reply in replies {
                yielder.send(BodyPart::Message(framed(&reply))).await;
            }
            if let Some(status) = end {
                return status;
            }
        }
    }))
}

/// The renewals of one stream, which are served in order.
struct KeepAliveStream<L> {
    core: Rc<Core>,
    requests: RequestStream,
    /// Resolves when the cluster has had no leader for too long. `None` if the client does not
    /// require a leader.
    leaderless: Option<Pin<Box<L>>>,
    is_renewing: bool,
    window: ExtraWindow,
}

/// The flow-control window that a stream gets in addition to its own. It grows with the bytes that
/// the stream has received, so a new or quiet stream gets none.
#[derive(Default)]
struct ExtraWindow {
    size: usize,
    unused: usize,
}

impl ExtraWindow {
    /// Counts bytes that were read. Returns the number of bytes to release to the client, if a step
    /// is due.
    fn on_read(&mut self, bytes: usize) -> Option<usize> {
        self.size = (self.size + bytes).min(EXTRA_WINDOW_MAX);
        self.unused = self.unused.saturating_sub(bytes);
        let more = self.size - self.unused;
        if more < EXTRA_WINDOW_STEP {
            return None;
        }
        self.unused = self.size;
        Some(more)
    }
}

impl<L: Future<Output = ()>> KeepAliveStream<L> {
    /// Returns the next responses, and the status if the stream ends after them. Renewals that
    /// arrive together share a turn. A client with many leases sends them all at once, and gives up
    /// on those without a response within seconds.
    async fn next(&mut self) -> (Vec<Bytes>, Option<Status>) {
        let KeepAliveStream { core, requests, leaderless, is_renewing, window } = self;
        let responses = async {
            // Wait for one renewal, and take those that have arrived with it.
            let mut renewals = Vec::new();
            let mut end = None;
            let mut next = Some(requests.next().await);
            while let Some(received) = next {
                let validated = received
                    .map(|message| message.and_then(validate_message::<pb::LeaseKeepAliveRequest>));
                match validated {
                    Some(Ok(message)) => renewals.push((Rpc::from(&requests.caller), message)),
                    Some(Err(status)) => {
                        core.grpc_metrics.borrow_mut().stream_failed(StreamFailure::LeaseReceive);
                        end = Some(status);
                        break;
                    }
                    None => {
                        end = Some(Status::OK);
                        break;
                    }
                }
                next = if renewals.len() < RENEWALS_MAX.get() { requests.try_next() } else { None };
            }

            *is_renewing = !renewals.is_empty();
            let bytes = renewals.iter().map(|(_, message)| FRAME_HEAD_BYTES + message.len()).sum();
            if let Some(more) = window.on_read(bytes) {
                requests.release_ahead(more);
            }

            let span = requests.span.as_ref();
            let renewed = renewals.into_iter().map(async |(rpc, message)| {
                let _span = span.map(|span| span.operation(&message));
                renew(&rpc, message).await
            });

            let mut replies = Vec::new();
            for reply in join_all(renewed).await {
                match reply {
                    Ok(reply) => replies.push(reply),
                    Err(status) => {
                        end = Some(status);
                        break;
                    }
                }
            }
            (replies, end)
        };

        let responses = match leaderless {
            None => responses.await,
            Some(leaderless) => runtime::select! {
                responses = responses => responses,
                () = leaderless => (Vec::new(), Some(Error::NoLeader.into())),
            },
        };
        self.is_renewing = false;
        responses
    }
}

impl<L> Drop for KeepAliveStream<L> {
    fn drop(&mut self) {
        if self.is_renewing {
            // The client has gone.
            self.core.grpc_metrics.borrow_mut().stream_failed(StreamFailure::LeaseSend);
        }
    }
}
