//! Reads the messages of a request.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use norn_grpc::call::Messages;
pub use norn_grpc::call::message::check_len;
use norn_node::Code;

use crate::connections::compression::Compression;
use crate::connections::http2_stream::Inbound;
use crate::connections::reply::Status;

/// Splits a request body into messages.
pub struct Frames(pub(crate) Messages);

impl Frames {
    pub fn with_limit(bytes_max: usize, compression: Compression) -> Frames {
        Frames(Messages::new(bytes_max, compression))
    }

    /// The next message of a body; `None` when it has ended.
    pub fn poll_message(
        &mut self,
        body: &mut Inbound,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if let Some(next) = self.0.next_message().transpose() {
                return Poll::Ready(Some(next.map_err(Status::from)));
            }
            match ready!(body.poll_data(cx)) {
                Some(Ok(data)) => self.0.push(data),
                Some(Err(error)) => {
                    return Poll::Ready(Some(Err(Status::new(Code::Canceled, error.to_string()))));
                }
                None => return Poll::Ready(None),
            }
        }
    }
}
