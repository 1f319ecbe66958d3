//! Reads the messages of a request.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use norn_grpc::call::message::PREFIX_BYTES;
pub(crate) use norn_grpc::call::message::check_len;
use norn_grpc::call::{ErrorStatus, MessageDecoder};
use norn_knobs::Knob;
use norn_node::Code;

use crate::connections::compression::Compression;
use crate::connections::http2_stream::{RequestBody, RequestCancelled};
use crate::connections::reply::Status;
use crate::platform::runtime::run_on_helper;

/// Bytes of a message that are read without a reservation. They fit into a throttled window, and a
/// client that sends only a prefix holds nothing.
const UNRESERVED_BYTES: Knob<usize> = Knob::new(1 << 10, 16..=500);
/// The length up to which a compressed message needs no reservation for its expansion. It covers a
/// lease renewal, which must not wait.
const UNRESERVED_GZIP_BYTES: usize = 48;
/// The highest compression ratio of DEFLATE. The length in a gzip trailer may be false.
const GZIP_RATIO_MAX: usize = 1_032;
/// The compressed length from which a helper thread decompresses a message. A megabyte takes
/// several milliseconds, and a connection can deliver many at once.
const HELPER_BYTES_MIN: Knob<usize> = Knob::new(16 << 10, 1..=100);

/// The message for a request that ends within a message, or before its only one.
pub(crate) const UNEXPECTED_EOF: &str = "unexpected EOF";

/// Splits a request body into messages.
pub(crate) struct MessageReader {
    decoder: MessageDecoder,
    /// The next message, while a helper thread decompresses it.
    decompressing: Option<LocalBoxFuture<'static, Result<Bytes, ErrorStatus>>>,
}

impl MessageReader {
    pub(crate) fn with_limit(bytes_max: usize, compression: Compression) -> MessageReader {
        MessageReader { decoder: MessageDecoder::new(bytes_max, compression), decompressing: None }
    }

    /// The next message of a body; `None` when it has ended.
    pub(crate) fn poll_message(
        &mut self,
        body: &mut RequestBody,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let cancelled = |error: RequestCancelled| Status::new(Code::Canceled, error.to_string());
        loop {
            // The reservation for a message lasts until it is decompressed.
            if self.decompressing.is_none()
                && let Some((bytes, missing)) = self.reservation()
                && ready!(body.poll_reserve(bytes, missing, cx)).map_err(cancelled)?
            {
                self.decoder.reserve();
            }

            if let Some(next) = ready!(self.poll_buffered(cx)).transpose() {
                let charged = next.map(|message| body.charge_message(message));
                return Poll::Ready(Some(charged.map_err(Status::from)));
            }

            match ready!(body.poll_data(cx)) {
                Some(data) => self.decoder.push(data.map_err(cancelled)?),
                None if self.decoder.buffered().is_empty() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Err(Status::new(Code::Internal, UNEXPECTED_EOF)))),
            }
        }
    }

    /// The next message, if all of it has arrived.
    fn poll_buffered(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, ErrorStatus>> {
        let decompressing = match &mut self.decompressing {
            Some(decompressing) => decompressing,
            idle => {
                let Some(message) = self.decoder.next_received()? else {
                    return Poll::Ready(Ok(None));
                };
                if message.compressed_len() < HELPER_BYTES_MIN.get() {
                    return Poll::Ready(message.decompress().map(Some));
                }

                idle.insert(run_on_helper(async move { message.decompress() }).boxed_local())
            }
        };

        let message = ready!(decompressing.poll_unpin(cx));
        self.decompressing = None;
        Poll::Ready(message.map(Some))
    }

    /// The length for which the next message needs memory before it is read or decompressed, and
    /// the number of its bytes that have not arrived.
    fn reservation(&self) -> Option<(usize, usize)> {
        let buffered = self.decoder.buffered();
        let bytes_max = self.decoder.bytes_max();
        let len = self.decoder.next_len().filter(|len| *len <= bytes_max)?;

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

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::Write as _;
    use std::task::Waker;

    use flate2::write::GzEncoder;
    use norn_grpc::call::message::{compressed_prefix, framed};

    use super::*;

    #[tokio::test]
    async fn large_message_is_decompressed_on_a_helper_and_keeps_its_place() {
        let large = vec![7; HELPER_BYTES_MIN.get()];
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::none());
        encoder.write_all(&large).unwrap();
        let compressed = encoder.finish().unwrap();

        let mut reader = MessageReader::with_limit(2 * large.len(), Compression::Gzip);
        reader
            .decoder
            .push([&compressed_prefix(compressed.len())[..], &compressed].concat().into());
        reader.decoder.push(framed(b"next"));

        // While the helpers are kept busy, only this thread could decompress the message.
        let gate = std::sync::Arc::new(std::sync::RwLock::new(()));
        let closed = gate.write().unwrap();
        let block = || {
            let gate = std::sync::Arc::clone(&gate);
            run_on_helper(async move { drop(gate.read()) }).boxed_local()
        };
        let cx = &mut Context::from_waker(Waker::noop());
        let mut blockers: Vec<_> = std::iter::repeat_with(block).take(64).collect();
        assert!(blockers.iter_mut().all(|blocker| blocker.poll_unpin(cx).is_pending()));

        assert!(reader.poll_buffered(cx).is_pending());
        drop(closed);

        assert_eq!(poll_fn(|cx| reader.poll_buffered(cx)).await, Ok(Some(large.into())));
        assert_eq!(reader.poll_buffered(cx), Poll::Ready(Ok(Some("next".into()))));
    }
}
