//! `nornpb.Maintenance/Scrub`. It is not among the routes, which are etcd's methods and label its
//! metrics.

use std::future::poll_fn;
use std::time::Duration;

use norn_node::{Code, Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::{ScrubRequest, ScrubResponse};
use prost::Message;

use super::framing::MessageReader;
use crate::api::auth::Caller;
use crate::connections::grpc_deadline::Deadline;
use crate::connections::http2_stream::{self, RequestBody, Responder, send_status};
use crate::connections::reply::{Body, BodyPart, Status, framed, grpc_response};
use crate::machine::runtime::task;
use crate::members::repair::scrub;

pub(super) const PATH: &str = "/nornpb.Maintenance/Scrub";

/// Runs a scrub to its end, even if the client goes away or its deadline passes.
pub(super) async fn serve(
    caller: Caller,
    mut frames: MessageReader,
    mut body: RequestBody,
    timeout: Option<Duration>,
    respond: Responder,
) {
    let running = task::spawn_local(async move { run(&caller, &mut frames, &mut body).await });
    let interrupted = || Err(Status::new(Code::Unavailable, "the scrub was interrupted"));
    let report = async { running.await.unwrap_or_else(|_| interrupted()) };
    match Deadline::after(timeout).run(report).await {
        Ok(report) => {
            let parts =
                [BodyPart::Message(framed(&report.encode_to_vec())), BodyPart::End(Status::OK)];
            let body = Body::from_stream(futures_util::stream::iter(parts));
            http2_stream::send(respond, grpc_response(body)).await;
        }
        Err(status) => send_status(respond, &status),
    }
}

async fn run(
    caller: &Caller,
    frames: &mut MessageReader,
    body: &mut RequestBody,
) -> Result<ScrubResponse, Status> {
    let message = poll_fn(|cx| frames.poll_message(body, cx)).await;
    let message = message.unwrap_or_else(|| Err(Status::new(Code::Internal, "unexpected EOF")))?;
    ScrubRequest::decode(message).map_err(|error| Error::Malformed(error.to_string()))?;
    let core = &caller.core;
    // A scrub requires the same permission as HashKV. Hashing a future revision checks it at no
    // cost.
    let probe = pb::HashKvRequest { revision: i64::MAX }.encode_to_vec().into();
    match core.call_as(caller.by.clone(), Method::HashKv, probe).await {
        Ok(_) | Err(Error::FutureRevision) => {}
        Err(error) => return Err(error.into()),
    }
    let _permit = core.repairs.scrub_requests.try_acquire().map_err(|_| Error::TooManyRequests)?;
    let report = scrub::run(core).await;
    // A restart lets responses in flight finish.
    scrub::restart_if_needed(core, &report);
    Ok(report)
}
