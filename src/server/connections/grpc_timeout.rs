//! The deadline of a call.

use std::time::Duration;

use norn_grpc::call::timeout;

use super::metadata::Metadata;
use super::reply::Status;

/// How long a call is kept after its deadline.
///
/// A client that gets "deadline exceeded" while its own clock still has time left treats that as
/// the end of one attempt and retries, even a write. etcd's Go client does so. On a busy machine
/// its timer may be a few milliseconds late, but not this late. The delay costs nothing, because
/// clients enforce their own deadlines.
pub(crate) const DEADLINE_GRACE: Duration = Duration::from_millis(50);

/// Parses the `grpc-timeout` header. `None` if the call has no deadline.
pub(crate) fn read(headers: &impl Metadata) -> Result<Option<Duration>, Status> {
    let value = headers.value("grpc-timeout");
    Ok(value.map(timeout::parse).transpose()?)
}
