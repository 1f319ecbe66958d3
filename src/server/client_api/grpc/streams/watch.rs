//! Serves a Watch stream.

use std::iter;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use norn_knobs::Knob;
use norn_node::{Credentials, Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use super::leaderless::wait_until_leaderless;
use super::message::validate_message;
use crate::client_api::auth::Caller;
use crate::client_api::grpc::leader_calls::header;
use crate::client_api::grpc::request_stream::RequestStream;
use crate::connections::reply::{Body, BodyPart, Status};
use crate::event_loop::{Core, WatchRequests};
use crate::platform::runtime::{self, task};
use crate::telemetry::metrics::StreamFailure;

/// Size of the slices in which a connection takes a large watch response: one HTTP/2 frame.
const SLICE_BYTES: Knob<usize> = Knob::new(16 << 10, 30..=1_000);

/// Serves a Watch stream. A task passes the client's requests to the node, and the returned body
/// yields the node's responses.
pub(crate) fn watch(mut requests_in: RequestStream, needs_leader: bool) -> Body {
    let Caller { core, credentials } = requests_in.caller.clone();
    let (mut requests, responses) =
        core.event_loop.watch(&requests_in.client(), credentials, requests_in.accepts_parts);
    let may_slice = requests_in.accepts_parts && !requests_in.needs_previews;

    if requests_in.needs_previews {
        requests.enable_previews();
    }
    if needs_leader {
        requests.require_leader();
    }

    task::spawn_local(async move {
        let result = runtime::select! {
            result = read_requests(&mut requests_in, &mut requests) => result,
            () = wait_until_leaderless(core), if needs_leader => Err(Error::NoLeader.into()),
        };
        if let Err(status) = result {
            requests.end(status);
        }
    });

    if may_slice {
        Body::from_stream(responses.flat_map(|part| stream::iter(slices(part))))
    } else {
        Body::from_stream(responses)
    }
}

/// Cuts a large part into slices, so that the connection asks for the next part only when this part
/// is nearly sent.
fn slices(mut part: BodyPart) -> impl Iterator<Item = BodyPart> {
    let mut rest = match &mut part {
        BodyPart::Message(bytes) | BodyPart::Raw(bytes) if bytes.len() > SLICE_BYTES.get() => {
            bytes.split_off(SLICE_BYTES.get())
        }
        _ => Bytes::new(),
    };

    iter::once(part).chain(iter::from_fn(move || {
        let len = rest.len().min(SLICE_BYTES.get());
        (len > 0).then(|| BodyPart::Raw(rest.split_to(len)))
    }))
}

/// Reads the requests of a watch stream until the client half-closes. While it waits, HTTP/2 flow
/// control stops the client.
async fn read_requests(
    requests_in: &mut RequestStream,
    requests: &mut WatchRequests,
) -> Result<(), Status> {
    while let Some(next) = requests_in.next().await {
        let body = match next.and_then(validate_message::<pb::WatchRequest>) {
            Ok(body) => body,
            Err(status) => {
                let metrics = &requests_in.caller.core.grpc_metrics;
                metrics.borrow_mut().stream_failed(StreamFailure::WatchReceive);
                return Err(status);
            }
        };

        // The future is boxed, so that an idle stream does not carry its size.
        Box::pin(submit(requests_in, requests, body)).await;
    }
    Ok(())
}

async fn submit(requests_in: &RequestStream, requests: &mut WatchRequests, body: Bytes) {
    let core = &requests_in.caller.core;
    let _span = requests_in.span.as_ref().map(|span| span.operation(&body));

    let is_creation = creates_watch(&body);
    if is_creation && !requests_in.client().account.admits_watcher() {
        requests.respond(|| watch_rejection(core, &Error::TooManyRequests)).await;
        return;
    }

    // Only a creation uses the token. A proxy's progress requests must not keep it from expiring.
    if is_creation && matches!(requests_in.caller.credentials, Credentials::Token(_)) {
        // The node learns of a token later than the member that issued it, so this call waits
        // until it has caught up. If the token is invalid, the node rejects the watch request.
        let known = requests_in.caller.call(Method::Identify, Bytes::new()).await;
        if let Err(error) = known
            && requests_in.has_expired()
        {
            requests.respond(|| watch_rejection(core, &error)).await;
            return;
        }
    }

    requests.submit(body);
    requests.ready().await;
}

/// The response to a client that may not create this watch.
fn watch_rejection(core: &Core, error: &Error) -> Bytes {
    let response = pb::WatchResponse {
        header: Some(header(core)),
        watch_id: -1,
        created: true,
        canceled: true,
        // Go's gRPC prints errors in this form.
        cancel_reason: format!("rpc error: code = {:?} desc = {error}", error.code()),
        ..Default::default()
    };
    response.encode_to_vec().into()
}

fn creates_watch(request: &Bytes) -> bool {
    let request = pb::WatchRequest::decode(request.clone()).unwrap_or_default().request_union;
    matches!(request, Some(pb::watch_request::RequestUnion::CreateRequest(_)))
}
