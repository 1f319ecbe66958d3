//! Attributes requests and responses to their clients, for `nornctl top` and the logs.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::stream;
use norn_node::{Credentials, Method};
use norn_proto::nornpb::TopResponse;
use norn_proto::nornpb::top_request::Order;

use crate::connections::reply::{Body, BodyPart, FRAME_HEAD_BYTES, frame_lengths};
use crate::connections::threads::shared_node::SharedNode;
use crate::connections::traffic::ListenerKind;
use crate::platform::runtime::time;
use crate::routes::{METHODS, Route};
use crate::telemetry::activity::{Activity, OpenConnection, Usage};
use crate::telemetry::audit::Origin;
use crate::telemetry::metrics::RequestInfo;
use crate::telemetry::slow_log::ResponseStats;
use crate::telemetry::summary::request_key;

/// Counts the load of each client while `nornctl top` measures it.
#[derive(Clone)]
pub(crate) struct LoadMeter {
    activity: Rc<Activity>,
    /// The node knows the user of a token.
    node: Arc<SharedNode>,
    /// The cost decides how much CPU time a password check is charged.
    bcrypt_cost: u32,
}

impl LoadMeter {
    pub(crate) fn new(node: Arc<SharedNode>, bcrypt_cost: u32) -> LoadMeter {
        LoadMeter { activity: Rc::default(), node, bcrypt_cost }
    }

    pub(crate) fn is_measuring(&self) -> bool {
        self.activity.is_measuring()
    }

    /// Measures the load for `duration`. Returns `None` if too many measurements are running. Keys
    /// are grouped by prefixes of `depth` segments, and `limit` bounds the rows of the result.
    pub(crate) async fn measure(
        &self,
        duration: std::time::Duration,
        depth: usize,
        limit: usize,
        order: Order,
    ) -> Option<TopResponse> {
        let measurement = self.activity.measure(depth, order)?;
        let _reads = self.node.slow_reads.report_all();
        time::sleep(duration).await;
        Some(measurement.finish(limit))
    }

    /// Counts a client's connection as open until the result is dropped.
    pub(crate) fn count_connection(
        &self,
        serves: ListenerKind,
        remote: Option<SocketAddr>,
    ) -> Option<OpenConnection> {
        if serves == ListenerKind::Peers {
            return None;
        }
        Some(self.activity.open_connection(remote))
    }

    /// Counts a request message. `route` is the index in [`METHODS`].
    pub(crate) fn count_request(
        &self,
        route: usize,
        origin: &Origin,
        by: &Credentials,
        message: &[u8],
    ) {
        if self.is_measuring() {
            let route = METHODS[route].route;
            let usage = Usage::of_request(route, message, self.bcrypt_cost);
            self.count(origin, by, request_key(route, message), &usage);
        }
    }

    /// Counts a client's unary response while the load is being measured. `response` is `None` if
    /// the call has failed.
    pub(crate) fn count_response(&self, info: &RequestInfo, response: Option<ResponseStats>) {
        let Some(ResponseStats { bytes, count, .. }) = response else { return };
        let method = info.method();

        // Skip what `count_stream` counts while it is sent: the messages of keepalive and export
        // streams, and a large response, which has 0 bytes here.
        let is_step = matches!(method, Method::LeaseKeepAlive | Method::Export) || bytes == 0;
        let is_client = *info.credentials() != Credentials::Server;

        if self.is_measuring() && is_client && !is_step {
            let usage = Usage::of_response(method, info.body(), bytes, count);
            let key = request_key(Route::Unary(method), info.body());
            self.count(info.origin(), info.credentials(), key, &usage);
        }
    }

    /// Counts a large response while it is sent, which may take longer than a measurement.
    pub(crate) fn count_chunked_response(&self, info: &RequestInfo, body: Body) -> Body {
        let route = Route::Unary(info.method());
        let request = info.body().clone();
        self.count_stream(info.origin().clone(), info.credentials(), route, request, body)
    }

    /// Counts the parts of a response stream while they are sent. `request` is empty if the client
    /// streams its requests.
    pub(crate) fn count_stream(
        &self,
        origin: Origin,
        by: &Credentials,
        route: Route,
        request: Bytes,
        mut body: Body,
    ) -> Body {
        // The stream may outlive its token, so the user's name is looked up only once.
        let name = self.node.read(|node| node.user_name(by).map(Into::into));
        let by = name.map_or_else(|| by.clone(), Credentials::Name);
        let meter = self.clone();

        Body::from_stream(stream::poll_fn(move |cx| {
            let part = body.poll_part(cx);
            if meter.is_measuring()
                && let Poll::Ready(Some(BodyPart::Message(bytes) | BodyPart::Raw(bytes))) = &part
            {
                // Only a part that begins with a frame can be split into watch responses. The raw
                // parts that continue a large response are counted as plain bytes.
                let begins_with_frame = matches!(part, Poll::Ready(Some(BodyPart::Message(_))));
                if route == Route::Watch && begins_with_frame {
                    meter.count_watch_responses(&origin, &by, bytes);
                } else {
                    let usage = Usage::of_sent_bytes(bytes.len());
                    meter.count(&origin, &by, request_key(route, &request), &usage);
                }
            }
            part
        }))
    }

    /// Counts each watch response in a body part, which consists of gRPC frames.
    fn count_watch_responses(&self, origin: &Origin, by: &Credentials, frames: &Bytes) {
        let mut frame_start = 0;
        for len in frame_lengths(frames) {
            let start = frame_start + FRAME_HEAD_BYTES;
            let end = start + len;
            frame_start = end;

            // The last response may continue in the next body part.
            let response = &frames[start..end.min(frames.len())];
            let (usage, key) = Usage::of_watch_response(response);
            self.count(origin, by, key, &usage);
        }
    }

    /// Records usage. A client without a user is counted under the name in its certificate.
    fn count(&self, origin: &Origin, by: &Credentials, key: Option<&[u8]>, usage: &Usage) {
        self.node.read(|node| {
            let user = node.user_name(by).or(origin.certificate.as_deref());
            self.activity.record(origin.address, user, key, usage);
        });
    }
}
