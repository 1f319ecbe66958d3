//! Lets an HTTP/1.1 response fail after it has begun.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};

use crate::connections::reply::{Body, BodyPart};

/// Closes the connection without the final chunk if the body ends with an error status, so that the
/// client does not take the response for complete.
pub(crate) struct AbortableBody(pub(crate) Body);

impl http_body::Body for AbortableBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_part(cx).map(|part| match part? {
            BodyPart::Message(bytes) | BodyPart::Raw(bytes) => Some(Ok(Frame::data(bytes))),
            BodyPart::End(status) if status.code == 0 => None,
            BodyPart::End(_) => Some(Err(io::ErrorKind::ConnectionAborted.into())),
        })
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}
