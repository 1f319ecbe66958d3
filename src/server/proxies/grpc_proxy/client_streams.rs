//! The requests of a client's call, and the server-streaming calls that the proxy forwards.

use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::stream;
use norn_node::Code;

use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::connections::grpc_frames::MessageReader;
use crate::connections::http2_stream::RequestBody;
use crate::connections::reply::{Body, BodyPart, Status, framed};

/// The request messages of a client's call.
pub(crate) struct RequestMessages {
    pub frames: MessageReader,
    pub body: RequestBody,
}

impl RequestMessages {
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        poll_fn(|cx| self.frames.poll_message(&mut self.body, cx)).await
    }
}

/// Forwards a server-streaming call at the client's pace, applying `transform` to each response.
/// `norn-client` keeps an unread stream from delaying other calls.
pub(crate) fn forward_stream(
    upstream: &Rc<GrpcClient>,
    call: &UpstreamCall,
    message: &[u8],
    transform: impl Fn(Bytes) -> Result<Bytes, Status> + 'static,
) -> Result<Body, Status> {
    let mut stream = upstream.open(call)?;
    stream.send(message, true);

    let parts = stream::unfold(Some((stream, transform)), |state| async {
        let (mut stream, transform) = state?;
        Some(match stream.next().await.and_then(|next| next.map(&transform).transpose()) {
            Ok(Some(message)) => (BodyPart::Message(framed(&message)), Some((stream, transform))),
            Ok(None) => (BodyPart::End(Status::OK), None),
            Err(status) => (BodyPart::End(status), None),
        })
    });
    Ok(Body::from_stream(parts))
}

/// The error that etcd's proxy returns for an unimplemented method.
pub(crate) fn unimplemented_status(method: &str) -> Status {
    Status::new(Code::Unimplemented, format!("method {method} not implemented"))
}
