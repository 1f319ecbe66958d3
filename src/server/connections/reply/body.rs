//! Bodies of responses: a page, or a stream of parts.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::Stream;
use http_body::{Frame, SizeHint};

use super::Status;
use crate::platform::runtime::sync::mpsc;

/// A part of a response that is streamed.
#[derive(Debug)]
pub enum BodyPart {
    /// One gRPC message with its prefix. In a watch stream it may be several, if the reader accepts
    /// that.
    Message(Bytes),
    /// Bytes that are sent as they are.
    Raw(Bytes),
    End(Status),
}

pub enum Body {
    Full(Option<Bytes>),
    Stream(mpsc::Receiver<BodyPart>),
    /// A stream that produces each part on demand.
    Pulled(Pin<Box<dyn Stream<Item = BodyPart>>>),
}

impl Body {
    /// Creates a body whose parts are produced on demand.
    pub(crate) fn from_stream(parts: impl Stream<Item = BodyPart> + 'static) -> Body {
        Body::Pulled(Box::pin(parts))
    }

    pub(crate) fn empty() -> Body {
        Body::Full(None)
    }

    pub fn text(text: impl Into<Bytes>) -> Body {
        Body::Full(Some(text.into()))
    }

    /// Returns the next part. `None`: there are no more.
    pub(crate) fn poll_part(&mut self, cx: &mut Context<'_>) -> Poll<Option<BodyPart>> {
        match self {
            Body::Full(bytes) => Poll::Ready(bytes.take().map(BodyPart::Raw)),
            Body::Stream(parts) => parts.poll_recv(cx),
            Body::Pulled(parts) => parts.as_mut().poll_next(cx),
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = |part: BodyPart| match part {
            BodyPart::Message(bytes) | BodyPart::Raw(bytes) => Frame::data(bytes),
            BodyPart::End(status) => Frame::trailers(status.trailers()),
        };
        self.get_mut().poll_part(cx).map(|part| part.map(|part| Ok(frame(part))))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Full(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64),
            _ => SizeHint::default(),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Body::Full(bytes) => bytes.is_none(),
            _ => false,
        }
    }
}
