//! `nornpb.Maintenance/Scrub`.

use bytes::Bytes;
use norn_node::{Code, Error};
use norn_proto::nornpb::ScrubRequest;
use prost::Message;

use super::root_check::check_root;
use crate::client_api::auth::Caller;
use crate::connections::reply::Status;
use crate::platform::runtime::task;
use crate::repair::scrub;

/// Runs a scrub to its end, even if the client goes away or its deadline passes.
pub(super) async fn serve(caller: Caller, message: Bytes) -> Result<Bytes, Status> {
    let running = task::spawn_local(async move { run(&caller, message).await });
    running
        .await
        .unwrap_or_else(|_| Err(Status::new(Code::Unavailable, "the scrub was interrupted")))
}

async fn run(caller: &Caller, message: Bytes) -> Result<Bytes, Status> {
    ScrubRequest::decode(message).map_err(|error| Error::Malformed(error.to_string()))?;
    check_root(caller).await?;

    let core = &caller.core;
    let _permit = core.repairs.scrub_requests.try_acquire().map_err(|_| Error::TooManyRequests)?;
    let report = scrub::run(core).await;

    // A restart lets responses in flight finish, so the client still gets the report.
    scrub::restart_if_needed(core, &report);
    Ok(report.encode_to_vec().into())
}
