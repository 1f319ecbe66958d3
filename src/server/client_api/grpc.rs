//! gRPC over HTTP/2: routing, framing and status. Messages stay encoded, because only the node
//! interprets them, so the transport can be replaced without changing any service.

mod counted;
mod extensions;
pub(crate) mod framing;
mod generator;
pub(crate) mod health;
pub(crate) mod leader_calls;
pub(crate) mod locks_and_elections;
mod request_stream;
mod root_check;
mod scrub;
pub(crate) mod streams;
mod top;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::header::HeaderName;
use http::{Extensions, HeaderMap, Request};
use norn_node::{Code, Error, Method};

use self::counted::{CancelOnDrop, MeteredStream};
use self::framing::MessageReader;
use self::request_stream::MessageSource;
pub(crate) use self::request_stream::RequestStream;
use crate::client_api::auth::{Caller, ExpiringToken, Rpc, credentials, passwords, token};
use crate::connections::compression::{Compression, FromHeaders as _};
use crate::connections::grpc_deadline::Deadline;
use crate::connections::http2_stream::{self, Responder, refuse_stream_after_goaway, send_status};
use crate::connections::metadata::Metadata;
use crate::connections::reply::{Body, Status};
use crate::connections::tls::TlsPeerIdentity;
use crate::connections::traffic::RemoteAddress;
use crate::connections::{grpc_head, grpc_timeout};
use crate::event_loop::{CallContext, Core, UnaryResponder, UnaryResponse};
use crate::routes::{GrpcMethod, METHODS, Route};
use crate::telemetry::metrics::{CLIENT_API_VERSION, StartedCall};
// The alias makes `tokio::select!` work with the simulation's runtime, too.
use crate::platform::runtime as tokio;
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::time::Instant;
use crate::telemetry::spans::{self, CallSpan};

pub(crate) const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    has_grpc_content_type(request.headers())
}

/// Whether the metadata has a gRPC content type, in any letter case.
pub(crate) fn has_grpc_content_type(metadata: &impl Metadata) -> bool {
    const GRPC: &[u8] = b"application/grpc";
    let start = metadata.value("content-type").and_then(|value| value.get(..GRPC.len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(GRPC))
}

/// Serves one gRPC request. The common unary case needs no task: [`UnaryResponder`] sends its
/// response.
pub(crate) fn accept(
    core: &Rc<Core>,
    request: http2_stream::Request,
    extensions: &Extensions,
    mut respond: Responder,
) {
    if core.is_removed() {
        refuse_stream_after_goaway(respond);
        return;
    }

    let http2_stream::Request { head, body } = request;
    let head = &*head;
    if let Err(invalid) = grpc_head::check(head) {
        invalid.send(respond);
        return;
    }
    let deadline = match grpc_timeout::read(head) {
        Ok(Some(Duration::ZERO)) => {
            send_status(respond, &Error::DeadlineExceeded.into());
            return;
        }
        Ok(deadline) => deadline,
        Err(status) => {
            grpc_head::InvalidHead::malformed(status).send(respond);
            return;
        }
    };

    // Norn's own methods have no route, and are not counted in etcd's metrics.
    if let Some(extension) = extensions::Extension::at(head.path()) {
        let caller =
            Caller { core: Rc::clone(core), credentials: credentials(core, head, extensions) };
        match Compression::from_headers(head) {
            Ok(compression) => {
                respond.set_compression(compression);
                let frames = MessageReader::new(core, compression);
                tokio::task::spawn_local(extension.serve(caller, frames, body, deadline, respond));
            }
            Err(status) => send_status(respond, &status),
        }
        return;
    }

    let route_index = match route(&String::from_utf8_lossy(head.path())) {
        Ok(route_index) => route_index,
        Err(status) => {
            send_status(respond, &status);
            return;
        }
    };
    let call = match start_call(core, route_index, head) {
        Ok(call) => call,
        Err((call, status)) => {
            UnaryResponder { respond, call }.finish(&core.grpc_metrics, Err(status));
            return;
        }
    };

    let needs_leader = head.value(HAS_LEADER.as_str()) == Some(b"true");
    let mut response = UnaryResponder { respond, call };
    if needs_leader && !core.with_node(|node| node.has_leader()) {
        response.finish(&core.grpc_metrics, Err(Error::NoLeader.into()));
        return;
    }

    let compression = match Compression::from_headers(head) {
        Ok(compression) => compression,
        Err(status) => {
            response.finish(&core.grpc_metrics, Err(status));
            return;
        }
    };
    response.respond.set_compression(compression);

    let source = MessageSource::Client { frames: MessageReader::new(core, compression), body };
    let stream_request = request_stream(core, route_index, source, head, extensions);
    match METHODS[route_index].route {
        Route::Unary(method) if core.event_loop.response_reservation(method, &[]).is_none() => {
            let GrpcMethod { service, name, .. } = METHODS[route_index];
            let telemetry = core.observers.tracer();
            let span = telemetry.and_then(|tracer| tracer.sample(head, service, name));
            serve_unary(method, stream_request, deadline, response, span);
        }
        _ => {
            let stream_request =
                RequestStream { span: sample_call(core, route_index, head), ..stream_request };
            let served = serve_in_task(stream_request, response, needs_leader, deadline);
            tokio::task::spawn_local(served);
        }
    }
}

/// Builds a call's request stream with the client's credentials. A stream may outlive its token.
fn request_stream(
    core: &Rc<Core>,
    route: usize,
    source: MessageSource,
    headers: &impl Metadata,
    extensions: &Extensions,
) -> RequestStream {
    let caller =
        Caller { core: Rc::clone(core), credentials: credentials(core, headers, extensions) };
    let expiring = match METHODS[route].route {
        Route::Watch | Route::KeepAlive => ExpiringToken::from_metadata(core, headers),
        _ => None,
    };
    let remote = RemoteAddress::of(extensions);
    let certificate = TlsPeerIdentity::common_name_of(extensions);
    let forwarded_token = match METHODS[route].route {
        Route::Promote => token(headers).map(Box::from),
        _ => None,
    };

    RequestStream {
        caller,
        route,
        source,
        expiring,
        forwarded_token,
        remote,
        certificate,
        span: None,
        accepts_parts: true,
        needs_previews: false,
    }
}

/// Starts the span of a call that a task serves, if the call is sampled.
fn sample_call(core: &Core, route: usize, headers: &impl Metadata) -> Option<CallSpan> {
    let tracer = core.observers.tracer()?;
    let GrpcMethod { service, name, .. } = METHODS[route];
    let sampled = tracer.sample(headers, service, name)?;

    Some(CallSpan::new(tracer, sampled))
}

/// Records the status of a call in its span. A stream gets its status when it ends.
fn end_span(span: Option<&CallSpan>, result: &Result<Reply, Status>) {
    match (span, result) {
        (Some(span), Ok(Reply::Message(_))) => span.set_code(0),
        (Some(span), Err(status)) => span.set_code(status.code),
        _ => {}
    }
}

/// Records the start of a call and its client's API version. Calls that a learner does not serve
/// are rejected first.
fn start_call(
    core: &Core,
    route_index: usize,
    headers: &impl Metadata,
) -> Result<StartedCall, (StartedCall, Status)> {
    let mut metrics = core.grpc_metrics.borrow_mut();
    let call = metrics.record_started(route_index);
    if !is_allowed_on_learner(route_index) && core.with_node(|node| node.is_learner()) {
        return Err((call, Error::NotSupportedForLearner.into()));
    }

    let version = match headers.value(CLIENT_API_VERSION) {
        None => "unknown",
        Some(bytes) => {
            std::str::from_utf8(bytes).map_err(|_| (call, Error::InvalidClientApiVersion.into()))?
        }
    };
    metrics.record_client_version(!METHODS[route_index].is_unary(), version);
    Ok(call)
}

/// Whether a learner serves this method. The node checks that a range is serializable.
fn is_allowed_on_learner(route_index: usize) -> bool {
    matches!(
        (METHODS[route_index].service, METHODS[route_index].name),
        ("etcdserverpb.KV", "Range") | ("etcdserverpb.Maintenance", "Status" | "Snapshot")
    )
}

/// The index in `METHODS` of the method that a path names.
pub(crate) fn route(path: &str) -> Result<usize, Status> {
    let path = path.strip_prefix('/').unwrap_or_default();
    let (service, method) = path.split_once('/').unwrap_or((path, ""));

    let known = METHODS.iter().position(|known| known.name == method && known.service == service);
    known.ok_or_else(|| {
        let knows_service = METHODS.iter().any(|known| known.service == service);
        let message = if knows_service {
            format!("unknown method {method} for service {service}")
        } else {
            format!("unknown service {service}")
        };
        Status::new(Code::Unimplemented, message)
    })
}

/// Submits a plain unary request to the node. It needs a task only if its message is late.
fn serve_unary(
    method: Method,
    mut stream_request: RequestStream,
    timeout: Option<Duration>,
    response: UnaryResponder,
    span: Option<spans::SampledRequest>,
) {
    let submit = move |rpc: Rpc, message, timeout: Option<Duration>, response| {
        let deadline = timeout.map(|timeout| rpc.core.event_loop.client_deadline(timeout));
        let context = CallContext { deadline, span: span.map(Box::new), ..rpc.context };
        rpc.core.submit(context, method, message, response);
    };

    // The message usually arrives together with the headers.
    match stream_request.poll_unary(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(message)) => submit(stream_request.into_rpc(), message, timeout, response),
        Poll::Ready(Err(status)) => {
            response.finish(&stream_request.caller.grpc_metrics, Err(status));
        }
        Poll::Pending => {
            let deadline = Deadline::after(timeout);
            tokio::task::spawn_local(async move {
                let message = deadline.run(poll_fn(|cx| stream_request.poll_unary(cx))).await;
                let rpc = stream_request.into_rpc();
                match message {
                    Ok(message) => submit(rpc, message, deadline.remaining(), response),
                    Err(status) => response.finish(&rpc.core.grpc_metrics, Err(status)),
                }
            });
        }
    }
}

/// Serves every call that is not a plain unary request to the node.
async fn serve_in_task(
    stream_request: RequestStream,
    response: UnaryResponder,
    needs_leader: bool,
    deadline: Option<Duration>,
) {
    let UnaryResponder { respond, call } = response;
    let core = Rc::clone(&stream_request.caller.core);
    let span = stream_request.span.clone();

    let deadline = Deadline::after(deadline);
    let served = deadline.run(dispatch(stream_request, needs_leader));
    let result = tokio::select! {
        result = served => result,
        () = http2_stream::cancelled(&respond) => {
            core.grpc_metrics.borrow_mut().record_handled(call, Code::Canceled as u8);
            return;
        }
    };

    end_span(span.as_ref(), &result);
    match result {
        Ok(Reply::Message(message)) => {
            UnaryResponder { respond, call }.finish(&core.grpc_metrics, Ok(message));
        }
        Ok(Reply::Stream(body)) => {
            let body = MeteredStream::body(core, call, deadline.limit(body), span);
            // The stream gets a task of its own, because it may last for months, and this task's
            // future is as large as that of the largest call.
            tokio::task::spawn_local(deadline.send(respond, body));
        }
        Err(status) => UnaryResponder { respond, call }.finish(&core.grpc_metrics, Err(status)),
    }
}

/// The response to a call: one message or a stream.
pub(crate) enum Reply {
    Message(Bytes),
    Stream(Body),
}

async fn dispatch(mut stream_request: RequestStream, needs_leader: bool) -> Result<Reply, Status> {
    let route = METHODS[stream_request.route].route;
    match route {
        Route::Watch => {
            return Ok(
                stream_request.attribute_stream(|requests| streams::watch(requests, needs_leader))
            );
        }
        Route::KeepAlive => {
            return Ok(stream_request
                .attribute_stream(|requests| streams::keep_alive(requests, needs_leader)));
        }
        _ => {}
    }

    let message = poll_fn(|cx| stream_request.poll_unary(cx)).await?;
    let _span = stream_request.span.as_ref().map(|span| span.operation(&message));

    let RequestStream { caller, remote, route: at, .. } = &stream_request;
    let began = Instant::now();
    let request_bytes = message.len();
    // A lock or a campaign may wait for a long time, and must not keep the memory of its request.
    let kept = if matches!(route, Route::Recipe(_)) { Bytes::new() } else { message.clone() };
    let result = serve_message(&stream_request, route, message).await;
    let result = result.map(|reply| stream_request.attribute_reply(kept, reply));

    // A plain request that is slow is logged by the node's turn. Streams and recipes, such as a
    // contended lock, are expected to last. The remaining calls are logged here.
    if METHODS[*at].is_unary() && !matches!(route, Route::Unary(_) | Route::Recipe(_)) {
        let response_bytes = match &result {
            Ok(Reply::Message(response)) => Some(response.len()),
            _ => None,
        };
        caller.observers.slow_log.log_composite_request(
            *at,
            *remote,
            began.elapsed(),
            request_bytes,
            response_bytes,
        );
    }
    result
}

/// Serves a call that has one request message.
async fn serve_message(
    request: &RequestStream,
    route: Route,
    message: Bytes,
) -> Result<Reply, Status> {
    let rpc = &Rpc::new(request.caller.clone(), request.origin());
    let response_bytes = match route {
        Route::Unary(method) => rpc.event_loop.response_reservation(method, &message),
        Route::TimeToLive => rpc.event_loop.response_reservation(Method::LeaseTimeToLive, &message),
        _ => None,
    };

    // The reservation lasts until the response is returned, which is then charged instead.
    let _reserved = match response_bytes {
        Some(bytes) => Some(Arc::clone(&request.client().account).promise_response(bytes).await),
        None => None,
    };

    Ok(match route {
        Route::Unary(method) if request.accepts_parts => {
            match rpc.call_streamed(rpc.context.clone(), method, message).await? {
                UnaryResponse::Whole(response) => Reply::Message(response),
                UnaryResponse::Parts(body) => Reply::Stream(body),
            }
        }
        Route::Unary(method) => Reply::Message(rpc.call(method, message).await?),
        Route::TimeToLive => Reply::Message(leader_calls::time_to_live(rpc, message).await?),
        Route::Downgrade => Reply::Message(leader_calls::downgrade(rpc, message).await?),
        Route::Promote => {
            let token = request.forwarded_token.as_deref();
            Reply::Message(leader_calls::promote(rpc, message, token).await?)
        }
        Route::HealthCheck => Reply::Message(health::check(message)?),
        Route::HealthList => Reply::Message(Bytes::from_static(health::LIST)),
        Route::Recipe(recipe) => {
            Reply::Message(locks_and_elections::run(rpc, recipe, message).await?)
        }
        Route::Observe => {
            let account = &request.client().account;
            Reply::Stream(locks_and_elections::observer::observe(account, rpc, message)?)
        }
        Route::HealthWatch => Reply::Stream(health::watch(&rpc.core, message)?),
        Route::RangeStream => Reply::Stream(streams::range(rpc, message).await?),
        Route::Snapshot => {
            streams::decode::<norn_proto::etcdserverpb::SnapshotRequest>(message)?;
            Reply::Stream(streams::snapshot(rpc).await?)
        }
        Route::AuthEnable => Reply::Message(passwords::enable_auth(rpc, message).await?),
        Route::Authenticate => Reply::Message(passwords::authenticate(rpc, message).await?),
        Route::UserAdd => Reply::Message(passwords::add_user(rpc, message).await?),
        Route::ChangePassword => Reply::Message(passwords::change_password(rpc, message).await?),
        Route::Watch | Route::KeepAlive => unreachable!("these have a stream of requests"),
    })
}

/// The client of a call that did not arrive over gRPC.
pub(crate) struct InProcessCaller {
    pub(crate) remote: Option<SocketAddr>,
    /// The CommonName of the client's certificate. It is reported, and is not a credential.
    pub(crate) certificate: Option<Arc<str>>,
    /// Whether the client accepts gRPC frames that are divided into body parts in any way. A large
    /// response of a unary call is then a [`Reply::Stream`].
    pub(crate) accepts_parts: bool,
    /// Whether the client must see each response of a stream as a whole before it passes any of it
    /// on. A response is then either within one body part, or follows its preview.
    pub(crate) needs_previews: bool,
}

/// Runs a call that did not arrive over gRPC, for example as JSON or over a WebSocket. `messages`
/// yields its requests.
///
/// # Errors
/// The status that a gRPC client would get.
pub(crate) async fn call(
    core: &Rc<Core>,
    at: usize,
    caller: InProcessCaller,
    messages: mpsc::Receiver<Bytes>,
    headers: &HeaderMap,
    deadline: Option<Duration>,
    needs_leader: bool,
) -> Result<Reply, Status> {
    let call = match start_call(core, at, headers) {
        Ok(call) => call,
        Err((call, status)) => {
            core.grpc_metrics.borrow_mut().record_handled(call, status.code);
            return Err(status);
        }
    };

    let stream_request =
        request_stream(core, at, MessageSource::Channel(messages), headers, &Extensions::new());
    let span = sample_call(core, at, headers);
    let InProcessCaller { remote, certificate, accepts_parts, needs_previews } = caller;
    let stream_request = RequestStream {
        remote,
        certificate,
        accepts_parts,
        needs_previews,
        span: span.clone(),
        ..stream_request
    };

    let deadline = Deadline::after(deadline);
    let served = async {
        if needs_leader && !core.with_node(|node| node.has_leader()) {
            return Err(Error::NoLeader.into());
        }
        deadline.run(dispatch(stream_request, needs_leader)).await
    };

    // The gateway drops this future when its client disconnects.
    let pending = CancelOnDrop::new(core, call);
    let result = served.await;
    pending.disarm();

    end_span(span.as_ref(), &result);
    let mut metrics = core.grpc_metrics.borrow_mut();
    match &result {
        Ok(Reply::Message(message)) => {
            metrics.record_handled(call, 0);
            metrics.record_sent(at, message.len());
        }
        Ok(Reply::Stream(_)) => {}
        Err(status) => metrics.record_handled(call, status.code),
    }
    drop(metrics);

    Ok(match result? {
        Reply::Stream(body) => {
            Reply::Stream(MeteredStream::body(Rc::clone(core), call, deadline.limit(body), span))
        }
        message => message,
    })
}
