//! Reads the messages of a request.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use norn_grpc::call::MessageDecoder;
pub use norn_grpc::call::message::check_len;
use norn_node::Code;

use crate::connections::compression::Compression;
use crate::connections::http2_stream::RequestBody;
use crate::connections::reply::Status;

/// Splits a request body into messages.
pub struct MessageReader(pub(crate) MessageDecoder);

impl MessageReader {
    pub fn with_limit(bytes_max: usize, compression: Compression) -> MessageReader {
        MessageReader(MessageDecoder::new(bytes_max, compression))
    }

    /// The next message of a body; `None` when it has ended.
    pub fn poll_message(
        &mut self,
        body: &mut RequestBody,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if let Some(next) = self.0.next_message().transpose() {
                let charged = next.map(|message| body.charge_message(message));
                return Poll::Ready(Some(charged.map_err(Status::from)));
            }
            if let Some(len) = self.0.next_len()
                && ready!(body.poll_reserve(len, cx))
            {
                self.0.reserve();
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
