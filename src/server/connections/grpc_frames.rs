//! Reads the messages of a request.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use norn_grpc::call::MessageDecoder;
use norn_grpc::call::message::PREFIX_BYTES;
pub(crate) use norn_grpc::call::message::check_len;
use norn_knobs::Knob;
use norn_node::Code;

use crate::connections::compression::Compression;
use crate::connections::http2_stream::{RequestBody, RequestCancelled};
use crate::connections::reply::Status;

/// Bytes of a message that are read without a reservation. They fit into a throttled window, and a
/// client that sends only a prefix holds nothing.
const UNRESERVED_BYTES: Knob<usize> = Knob::new(1 << 10, 16..=500);
/// The length up to which a compressed message needs no reservation for its expansion. It covers a
/// lease renewal, which must not wait.
const UNRESERVED_GZIP_BYTES: usize = 48;
/// The highest compression ratio of DEFLATE. The length in a gzip trailer may be false.
const GZIP_RATIO_MAX: usize = 1_032;

/// The message for a request that ends within a message, or before its only one.
pub(crate) const UNEXPECTED_EOF: &str = "unexpected EOF";

/// Splits a request body into messages.
pub(crate) struct MessageReader(pub(crate) MessageDecoder);

impl MessageReader {
    pub(crate) fn with_limit(bytes_max: usize, compression: Compression) -> MessageReader {
        MessageReader(MessageDecoder::new(bytes_max, compression))
    }

    /// The next message of a body; `None` when it has ended.
    pub(crate) fn poll_message(
        &mut self,
        body: &mut RequestBody,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let cancelled = |error: RequestCancelled| Status::new(Code::Canceled, error.to_string());
        loop {
            if let Some((bytes, missing)) = self.reservation()
                && ready!(body.poll_reserve(bytes, missing, cx)).map_err(cancelled)?
            {
                self.0.reserve();
            }

            if let Some(next) = self.0.next_message().transpose() {
                let charged = next.map(|message| body.charge_message(message));
                return Poll::Ready(Some(charged.map_err(Status::from)));
            }

            match ready!(body.poll_data(cx)) {
                Some(data) => self.0.push(data.map_err(cancelled)?),
                None if self.0.buffered().is_empty() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Err(Status::new(Code::Internal, UNEXPECTED_EOF)))),
            }
        }
    }

    /// The length for which the next message needs memory before it is read or decompressed, and
    /// the number of its bytes that have not arrived.
    fn reservation(&self) -> Option<(usize, usize)> {
        let buffered = self.0.buffered();
        let bytes_max = self.0.bytes_max();
        let len = self.0.next_len().filter(|len| *len <= bytes_max)?;

        let missing = (PREFIX_BYTES + len).saturating_sub(buffered.len());
        if missing > 0 {
            return (buffered.len() >= UNRESERVED_BYTES.get()).then_some((len, missing));
        }

        let is_compressed = buffered[0] != 0;
        if is_compressed && len > UNRESERVED_GZIP_BYTES {
            return Some((bytes_max.min(len * GZIP_RATIO_MAX), 0));
        }
        Some((len, 0))
    }
}
