//! Attributes requests and responses to their clients, for `nornctl top` and the logs.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::stream;
use norn_node::{Credentials, Method};
use norn_proto::nornpb::TopResponse;
use norn_proto::nornpb::top_request::Order;

use super::Core;
use super::auditing::Auditing;
use super::outputs::CompletedCall;
use crate::connections::grpc_methods::{METHODS, Route};
use crate::connections::reply::{Body, BodyPart, FRAME_HEAD_BYTES, frame_lengths};
use crate::connections::traffic::ListenerKind;
use crate::platform::runtime::time;
use crate::telemetry::activity::{Activity, OpenConnection, Usage};
use crate::telemetry::audit::Origin;
use crate::telemetry::metrics::RequestInfo;
use crate::telemetry::slow_log::ResponseStats;
use crate::telemetry::summary::request_key;

#[derive(Default)]
pub(super) struct Diagnostics {
    activity: Rc<Activity>,
    pub(super) auditing: RefCell<Option<Auditing>>,
}

impl Core {
    /// Measures the load for `duration`. Returns `None` if too many measurements are running. Keys
    /// are grouped by prefixes of `depth` segments, and `limit` bounds the rows of the result.
    pub(crate) async fn measure_load(
        &self,
        duration: std::time::Duration,
        (depth, limit): (usize, usize),
        order: Order,
    ) -> Option<TopResponse> {
        let measurement = self.diagnostics.activity.measure(depth, order)?;
        let _reads = self.event_loop.node().slow_reads.report_all();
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
        Some(self.diagnostics.activity.open_connection(remote))
    }

    /// Counts a request message. `route` is the index in [`METHODS`].
    pub(crate) fn count_request(
        &self,
        route: usize,
        origin: &Origin,
        by: &Credentials,
        message: &[u8],
    ) {
        if self.diagnostics.activity.is_measuring() {
            let route = METHODS[route].route;
            let usage = Usage::of_request(route, message, self.bcrypt_cost);
            self.count(origin, by, request_key(route, message), &usage);
        }
    }

    /// Counts the responses of a turn.
    pub(super) fn count_responses(&self, completed: &[CompletedCall]) {
        if self.diagnostics.activity.is_measuring() {
            for call in completed {
                self.count_response(&call.info, call.result.as_ref().ok().copied());
            }
        }
    }

    /// Counts a client's unary response while the load is being measured. `response` is `None` if
    /// the call has failed.
    pub(super) fn count_response(&self, info: &RequestInfo, response: Option<ResponseStats>) {
        let Some(ResponseStats { bytes, count, .. }) = response else { return };
        let method = info.method();

        // Skip what `count_stream` counts while it is sent: the messages of keepalive and export
        // streams, and a large response, which has 0 bytes here.
        let is_step = matches!(method, Method::LeaseKeepAlive | Method::Export) || bytes == 0;
        let is_client = *info.credentials() != Credentials::Server;

        if self.diagnostics.activity.is_measuring() && is_client && !is_step {
            let usage = Usage::of_response(method, info.body(), bytes, count);
            let key = request_key(Route::Unary(method), info.body());
            self.count(info.origin(), info.credentials(), key, &usage);
        }
    }

    /// Counts a large response while it is sent, which may take longer than a measurement.
    pub(super) fn count_chunked_response(self: &Rc<Core>, info: &RequestInfo, body: Body) -> Body {
        let request = (Route::Unary(info.method()), info.body().clone());
        self.count_stream(info.origin().clone(), info.credentials(), request, body)
    }

    /// Counts the parts of a response stream while they are sent. `request` is empty if the client
    /// streams its requests.
    pub(crate) fn count_stream(
        self: &Rc<Core>,
        origin: Origin,
        by: &Credentials,
        (route, request): (Route, Bytes),
        mut body: Body,
    ) -> Body {
        // The stream may outlive its token, so the user's name is looked up only once.
        let name = self.with_node(|node| node.user_name(by).map(Into::into));
        let by = name.map_or_else(|| by.clone(), Credentials::Name);
        let core = Rc::clone(self);

        Body::from_stream(stream::poll_fn(move |cx| {
            let part = body.poll_part(cx);
            if core.diagnostics.activity.is_measuring()
                && let Poll::Ready(Some(BodyPart::Message(bytes) | BodyPart::Raw(bytes))) = &part
            {
                // Only a part that begins with a frame can be split into watch responses. The raw
                // parts that continue a large response are counted as plain bytes.
                let begins_with_frame = matches!(part, Poll::Ready(Some(BodyPart::Message(_))));
                if route == Route::Watch && begins_with_frame {
                    core.count_watch_responses(&origin, &by, bytes);
                } else {
                    let usage = Usage::of_sent_bytes(bytes.len());
                    core.count(&origin, &by, request_key(route, &request), &usage);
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
        let activity = &self.diagnostics.activity;
        self.with_node(|node| {
            let user = node.user_name(by).or(origin.certificate.as_deref());
            activity.record(origin.address, user, key, usage);
        });
    }
}
