//! gRPC over HTTP/2: routing, framing and status. Messages stay encoded, because only the node
//! interprets them, so the transport can be replaced without changing any service.

mod counted;
pub mod framing;
pub(crate) mod health;
mod leader_calls;
pub mod locks_and_elections;
mod made_parts;
mod question;
mod scrub;
pub mod streams;

use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use http::header::HeaderName;
use http::{Extensions, HeaderMap, Request};
use norn_node::{Code, Error, Method};

use self::counted::Counted;
use self::framing::Frames;
pub use self::question::Question;
use self::question::Source;
use crate::api::auth::{Caller, Expiring, credentials, lasting_credentials, passwords};
use crate::connections::compression::{Compression, Named as _};
use crate::connections::grpc_methods::{ROUTES, Route};
use crate::connections::grpc_timeout;
use crate::connections::http2_stream::{self, Respond, refuse, send_elsewhere};
use crate::connections::metadata::Metadata;
use crate::connections::reply::{Body, Status, response};
use crate::members::core::{Answer, Core, pending_calls};
use crate::telemetry::metrics::{CLIENT_API_VERSION, Started};
// The alias makes `tokio::select!` work with the simulation's runtime, too.
use crate::machine::runtime as tokio;
use crate::machine::runtime::sync::mpsc;
use crate::telemetry::spans;

pub const HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");

pub fn is_grpc<B>(request: &Request<B>) -> bool {
    has_grpc(request.headers())
}

/// Whether the metadata has a gRPC content type.
pub fn has_grpc(metadata: &impl Metadata) -> bool {
    metadata.value("content-type").is_some_and(|value| value.starts_with(b"application/grpc"))
}

/// Serves one gRPC request. The common unary case needs no task: [`Answer`] sends its response.
pub fn accept(
    core: &Rc<Core>,
    request: http2_stream::Request,
    extensions: &Extensions,
    respond: Respond,
) {
    if core.is_removed() {
        return send_elsewhere(respond);
    }
    let http2_stream::Request { head, body } = request;
    let head = &*head;
    let deadline = match grpc_timeout::read(head) {
        Ok(Some(Duration::ZERO)) => return refuse(respond, &Error::DeadlineExceeded.into()),
        Ok(deadline) => deadline,
        Err(status) => return refuse(respond, &status),
    };
    if head.path() == scrub::PATH.as_bytes() {
        let caller = Caller { core: Rc::clone(core), by: credentials(core, head, extensions) };
        match Compression::of(head) {
            Ok(compression) => {
                let frames = Frames::new(core, compression);
                tokio::task::spawn_local(scrub::serve(caller, frames, body, respond));
            }
            Err(status) => refuse(respond, &status),
        }
        return;
    }
    let at = match route(&String::from_utf8_lossy(head.path())) {
        Ok(at) => at,
        Err(status) => return refuse(respond, &status),
    };
    let call = match begin(core, at, head) {
        Ok(call) => call,
        Err((call, status)) => {
            return Answer { respond, call }.finish(&core.grpc_metrics, Err(status));
        }
    };
    let needs_leader = head.value(HAS_LEADER.as_str()) == Some(b"true");
    let answer = Answer { respond, call };
    if needs_leader && !core.with_node(|node| node.has_leader()) {
        return answer.finish(&core.grpc_metrics, Err(Error::NoLeader.into()));
    }
    let compression = match Compression::of(head) {
        Ok(compression) => compression,
        Err(status) => return answer.finish(&core.grpc_metrics, Err(status)),
    };
    let source = Source::Client { frames: Frames::new(core, compression), body };
    let question = question(core, at, source, head, extensions);
    match ROUTES[at].3 {
        Route::Unary(method) => {
            let (service, name, ..) = ROUTES[at];
            let telemetry = core.telemetry();
            let followed = telemetry.and_then(|t| t.begin(head, (service, name)));
            ask(method, question, deadline, answer, followed);
        }
        _ => {
            let answered = stream(question, answer, needs_leader, deadline);
            tokio::task::spawn_local(answered);
        }
    }
}

/// Builds a call's request stream with the client's credentials. A stream may outlive its token.
fn question(
    core: &Rc<Core>,
    route: usize,
    source: Source,
    headers: &impl Metadata,
    extensions: &Extensions,
) -> Question {
    let (by, expiring) = match ROUTES[route].3 {
        Route::Watch | Route::KeepAlive => {
            (lasting_credentials(core, headers, extensions), Expiring::of(core, headers))
        }
        _ => (credentials(core, headers, extensions), None),
    };
    Question { caller: Caller { core: Rc::clone(core), by }, route, source, expiring }
}

/// Records the start of a call and its client's API version. Calls that a learner does not serve
/// are rejected first.
fn begin(core: &Core, at: usize, headers: &impl Metadata) -> Result<Started, (Started, Status)> {
    let mut metrics = core.grpc_metrics.borrow_mut();
    let call = metrics.started(at);
    if !suits_learner(at) && core.with_node(|node| node.is_learner()) {
        return Err((call, Error::NotSupportedForLearner.into()));
    }
    let version = match headers.value(CLIENT_API_VERSION) {
        None => "unknown",
        Some(bytes) => {
            std::str::from_utf8(bytes).map_err(|_| (call, Error::InvalidClientApiVersion.into()))?
        }
    };
    metrics.asked(ROUTES[at].2 != "unary", version);
    Ok(call)
}

/// Whether a learner serves this method. The node checks that a range is serializable.
fn suits_learner(at: usize) -> bool {
    let (service, method, ..) = ROUTES[at];
    matches!(
        (service, method),
        ("etcdserverpb.KV", "Range") | ("etcdserverpb.Maintenance", "Status" | "Snapshot")
    )
}

/// Index in `ROUTES` for a path.
pub fn route(path: &str) -> Result<usize, Status> {
    let path = path.strip_prefix('/').unwrap_or_default();
    let (service, method) = path.split_once('/').unwrap_or((path, ""));
    let known = ROUTES.iter().position(|(s, m, _, _)| *m == method && *s == service);
    known.ok_or_else(|| {
        let knows_service = ROUTES.iter().any(|(s, _, _, _)| *s == service);
        let message = if knows_service {
            format!("unknown method {method} for service {service}")
        } else {
            format!("unknown service {service}")
        };
        Status::new(Code::Unimplemented, message)
    })
}

fn ask(
    method: Method,
    mut question: Question,
    deadline: Option<Duration>,
    answer: Answer,
    followed: Option<spans::Request>,
) {
    // The message usually arrives together with the headers.
    match question.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(message)) => {
            let Caller { core, by } = question.caller;
            core.ask_followed(by, method, message, deadline, answer, followed);
        }
        Poll::Ready(Err(status)) => answer.finish(&question.caller.grpc_metrics, Err(status)),
        Poll::Pending => {
            tokio::task::spawn_local(async move {
                let message = poll_fn(|cx| question.poll(cx)).await;
                let Caller { core, by } = question.caller;
                match message {
                    Ok(message) => {
                        core.ask_followed(by, method, message, deadline, answer, followed);
                    }
                    Err(status) => answer.finish(&core.grpc_metrics, Err(status)),
                }
            });
        }
    }
}

/// Serves every call that is not a plain unary request to the node.
async fn stream(
    question: Question,
    answer: Answer,
    needs_leader: bool,
    deadline: Option<Duration>,
) {
    let Answer { mut respond, call } = answer;
    let core = Rc::clone(&question.caller.core);
    let answered = within(deadline, reply(question, needs_leader));
    let result = tokio::select! {
        result = answered => result,
        () = http2_stream::withdrawn(&mut respond) => {
            return core.grpc_metrics.borrow_mut().handled(call, Code::Canceled as u8);
        }
    };
    match result {
        Ok(Reply::Message(message)) => {
            Answer { respond, call }.finish(&core.grpc_metrics, Ok(message));
        }
        Ok(Reply::Stream(body)) => {
            http2_stream::send(respond, response(Counted::body(core, call, body))).await;
        }
        Err(status) => Answer { respond, call }.finish(&core.grpc_metrics, Err(status)),
    }
}

/// The response to a call: one message or a stream.
pub enum Reply {
    Message(Bytes),
    Stream(Body),
}

async fn reply(mut question: Question, needs_leader: bool) -> Result<Reply, Status> {
    let route = ROUTES[question.route].3;
    match route {
        Route::Watch => return Ok(Reply::Stream(streams::watch(question, needs_leader))),
        Route::KeepAlive => return Ok(Reply::Stream(streams::keep_alive(question, needs_leader))),
        _ => {}
    }
    let message = poll_fn(|cx| question.poll(cx)).await?;
    let caller = &question.caller;
    Ok(match route {
        Route::Unary(method) => Reply::Message(caller.call(method, message).await?),
        Route::TimeToLive => Reply::Message(leader_calls::time_to_live(caller, message).await?),
        Route::Downgrade => Reply::Message(leader_calls::downgrade(caller, message).await?),
        Route::Promote => Reply::Message(leader_calls::promote(caller, message).await?),
        Route::HealthCheck => Reply::Message(health::check(message)?),
        Route::HealthList => Reply::Message(Bytes::from_static(health::LIST)),
        Route::Recipe(recipe) => {
            Reply::Message(locks_and_elections::run(caller, recipe, message).await?)
        }
        Route::Observe => Reply::Stream(locks_and_elections::observe(caller, message)?),
        Route::HealthWatch => Reply::Stream(health::watch(&caller.core, message)?),
        Route::RangeStream => Reply::Stream(streams::range(caller, message).await?),
        Route::Snapshot => {
            streams::decode::<norn_proto::etcdserverpb::SnapshotRequest>(message)?;
            Reply::Stream(streams::snapshot(caller).await?)
        }
        Route::Authenticate => Reply::Message(passwords::authenticate(caller, message).await?),
        Route::UserAdd => Reply::Message(passwords::add_user(caller, message).await?),
        Route::ChangePassword => Reply::Message(passwords::change(caller, message).await?),
        Route::Watch | Route::KeepAlive => unreachable!("streaming routes are handled above"),
    })
}

/// Runs a call that did not arrive over gRPC, for example as JSON or over a WebSocket. `messages`
/// yields its requests.
///
/// # Errors
/// The status that a gRPC client would get.
pub async fn call(
    core: &Rc<Core>,
    at: usize,
    given: mpsc::Receiver<Bytes>,
    headers: &HeaderMap,
    deadline: Option<Duration>,
    needs_leader: bool,
) -> Result<Reply, Status> {
    let call = match begin(core, at, headers) {
        Ok(call) => call,
        Err((call, status)) => {
            core.grpc_metrics.borrow_mut().handled(call, status.code);
            return Err(status);
        }
    };
    let question = question(core, at, Source::Given(given), headers, &Extensions::new());
    let answered = async {
        if needs_leader && !core.with_node(|node| node.has_leader()) {
            return Err(Error::NoLeader.into());
        }
        within(deadline, reply(question, needs_leader)).await
    };
    let result = answered.await;
    let mut metrics = core.grpc_metrics.borrow_mut();
    match &result {
        Ok(Reply::Message(message)) => {
            metrics.handled(call, 0);
            metrics.sent(at, message.len());
        }
        Ok(Reply::Stream(_)) => {}
        Err(status) => metrics.handled(call, status.code),
    }
    drop(metrics);
    Ok(match result? {
        Reply::Stream(body) => Reply::Stream(Counted::body(Rc::clone(core), call, body)),
        message => message,
    })
}

async fn within(
    deadline: Option<Duration>,
    answered: impl Future<Output = Result<Reply, Status>>,
) -> Result<Reply, Status> {
    match deadline {
        Some(after) => {
            let given_up = after.saturating_add(pending_calls::GRACE);
            let answered = tokio::time::timeout(given_up, answered).await;
            answered.unwrap_or_else(|_| Err(Error::DeadlineExceeded.into()))
        }
        None => answered.await,
    }
}
