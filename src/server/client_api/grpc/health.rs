//! The gRPC health service. It knows only the empty service name, which stands for the whole
//! server.

use std::rc::Rc;

use bytes::Bytes;
use norn_node::Code;
use prost::Message;

use super::streams::decode;
use crate::connections::reply::{Body, BodyPart, Status, framed};
use crate::event_loop::{Core, Phase};
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::{self, task};

#[derive(Clone, PartialEq, Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

/// An encoded `HealthCheckResponse` with the status SERVING.
const SERVING: &[u8] = &[0x08, 1];
const SERVICE_UNKNOWN: &[u8] = &[0x08, 3];
/// An encoded `HealthListResponse` with one entry. Its key is empty and therefore left out; its
/// value is the response above.
pub(crate) const LIST: &[u8] = &[0x0a, 4, 0x12, 2, 0x08, 1];

/// Whether the request is for the whole server. Some libraries encode the empty name explicitly.
fn is_known(message: Bytes) -> Result<bool, Status> {
    decode::<HealthCheckRequest>(message).map(|request| request.service.is_empty())
}

/// Serves `Health.Check`.
///
/// # Errors
/// `NotFound`: the message names another service.
pub(crate) fn check(message: Bytes) -> Result<Bytes, Status> {
    if !is_known(message)? {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    Ok(Bytes::from_static(SERVING))
}

/// Serves `Health.Watch`, which sends one response.
///
/// # Errors
/// The message is malformed.
pub(crate) fn watch(core: &Rc<Core>, message: Bytes) -> Result<Body, Status> {
    let (sender, parts) = mpsc::channel(1);
    let first = framed(if is_known(message)? { SERVING } else { SERVICE_UNKNOWN });
    let mut phase = core.phase();

    task::spawn_local(async move {
        if sender.send(BodyPart::Message(first)).await.is_err() {
            return;
        }
        // The stream stays open until the client or the server ends.
        runtime::select! {
            () = sender.closed() => {}
            _ = phase.wait_for(|phase| matches!(phase, Phase::Failed(_))) => {}
        }
    });
    Ok(Body::Stream(parts))
}
