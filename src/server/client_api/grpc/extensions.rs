//! Serves Norn's own methods.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Code;

use super::framing::MessageReader;
use super::{scrub, top};
use crate::client_api::auth::Caller;
use crate::connections::grpc_deadline::Deadline;
use crate::connections::http2_stream::{self, RequestBody, Responder, send_status};
use crate::connections::reply::{Body, BodyPart, Status, framed, grpc_response};
use crate::platform::runtime;
pub(super) use crate::routes::pages::Extension;
use crate::routes::table::EXTENSIONS;

impl Extension {
    pub(super) fn at(path: &[u8]) -> Option<Extension> {
        let found = EXTENSIONS.iter().find(|(known, ..)| known.as_bytes() == path);
        found.map(|(.., extension)| *extension)
    }

    pub(super) async fn serve(
        self,
        caller: Caller,
        mut frames: MessageReader,
        mut body: RequestBody,
        timeout: Option<Duration>,
        respond: Responder,
    ) {
        let served = async {
            let message = poll_fn(|cx| frames.poll_message(&mut body, cx)).await;
            let message = message.ok_or_else(|| Status::new(Code::Unknown, "unexpected EOF"))??;
            match self {
                Extension::Scrub => scrub::serve(caller, message).await,
                Extension::Top => top::serve(caller, message).await,
            }
        };

        let deadline = Deadline::after(timeout);
        let result: Result<Bytes, Status> = runtime::select! {
            result = deadline.run(served) => result,
            () = http2_stream::cancelled(&respond) => return,
        };

        match result {
            Ok(response) => {
                let parts = [BodyPart::Message(framed(&response)), BodyPart::End(Status::OK)];
                let body = Body::from_stream(futures_util::stream::iter(parts));
                http2_stream::send(respond, grpc_response(body)).await;
            }
            Err(status) => send_status(respond, &status),
        }
    }
}
