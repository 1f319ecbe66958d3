//! `nornpb.Diagnostics/Top`.

use std::time::Duration;

use bytes::Bytes;
use norn_node::{Code, Error};
use norn_proto::nornpb::TopRequest;
use prost::Message as _;

use super::root_check::check_root;
use crate::client_api::auth::Caller;
use crate::connections::reply::Status;
use crate::telemetry::activity::MEASUREMENTS_MAX;

/// Longest measurement. It bounds how long a client that has vanished slows down requests.
const DURATION_MAX: Duration = Duration::from_secs(60);

pub(super) async fn serve(caller: Caller, message: Bytes) -> Result<Bytes, Status> {
    let request =
        TopRequest::decode(message).map_err(|error| Error::Malformed(error.to_string()))?;

    check_access(&caller).await?;

    let duration = Duration::from_millis(request.duration_ms.into());
    if duration.is_zero() || duration > DURATION_MAX || request.depth == 0 {
        let text = "duration_ms must be between 1 and 60000, and depth at least 1";
        return Err(Status::new(Code::InvalidArgument, text));
    }

    let depth = request.depth as usize;
    let limit = request.limit as usize;
    let measurement = caller.observers.load.measure(duration, depth, limit, request.order());

    let report = measurement.await.ok_or_else(|| {
        let text = format!("{MEASUREMENTS_MAX} measurements are running: stop another `top` first");
        Status::new(Code::ResourceExhausted, text)
    })?;

    // The report names keys, and the caller may have lost its access during the measurement.
    check_access(&caller).await?;
    Ok(report.encode_to_vec().into())
}

/// Skips the check without authentication, so that the call does not queue behind the load that it
/// is meant to explain.
async fn check_access(caller: &Caller) -> Result<(), Error> {
    if caller.with_node(|node| node.is_auth_enabled()) { check_root(caller).await } else { Ok(()) }
}
