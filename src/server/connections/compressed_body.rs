//! Compresses the messages of a gRPC response with gzip, on a helper thread.
//!
//! A message begins with its length, so its compressed form must be complete before any of it is
//! sent. Each message has its own compression flag. One that is too short to gain, or for which the
//! memory budget has no room, is passed on as it arrives.

use std::future::poll_fn;
use std::io::Write as _;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use flate2::write::GzEncoder;
use futures_util::stream;
use norn_grpc::call::message::{PREFIX_BYTES, compressed_prefix};
use norn_knobs::Knob;

use super::reply::{Body, BodyPart, Status};
use crate::admission::account::{Account, Charge};
use crate::platform::runtime::run_on_helper;

/// Length from which a message is compressed. A shorter one would hardly shrink.
pub(super) const COMPRESSED_BYTES_MIN: Knob<usize> = Knob::new(256, 1..=100);
/// Bytes that a helper thread compresses at once, in about a millisecond.
const STEP_BYTES: Knob<usize> = Knob::new(64 << 10, 16..=500);
/// Memory of an encoder's tables. Only a message of several steps keeps them while it waits.
const ENCODER_BYTES: Knob<usize> = Knob::new(400 << 10, 10..=100);

const INFALLIBLE: &str = "a vector accepts every write";

type Encoder = GzEncoder<Vec<u8>>;

/// Compresses a body of gRPC frames, which may be divided into parts in any way. A proxy has no
/// `account`.
pub(super) fn compress(body: Body, account: Option<Arc<Account>>) -> Body {
    let frames = Frames { body, account, input: Bytes::new(), plain_bytes_left: 0 };

    Body::from_stream(stream::unfold(Some(frames), |frames| async {
        let mut frames = frames?;
        match frames.next_output().await {
            Ok(bytes) => Some((BodyPart::Raw(bytes), Some(frames))),
            Err(BodyEnd(status)) => Some((BodyPart::End(status?), None)),
        }
    }))
}

/// The uncompressed body has ended, usually with a status.
struct BodyEnd(Option<Status>);

struct Frames {
    body: Body,
    account: Option<Arc<Account>>,
    /// The unread rest of the body's last part.
    input: Bytes,
    /// Bytes that remain of a message that is sent uncompressed.
    plain_bytes_left: usize,
}

impl Frames {
    /// Returns a whole compressed frame, or the next piece of an uncompressed one.
    async fn next_output(&mut self) -> Result<Bytes, BodyEnd> {
        if self.plain_bytes_left > 0 {
            let piece = self.read(self.plain_bytes_left).await?;
            self.plain_bytes_left -= piece.len();
            return Ok(piece);
        }

        let mut prefix = Vec::with_capacity(PREFIX_BYTES);
        while prefix.len() < PREFIX_BYTES {
            prefix.extend(self.read(PREFIX_BYTES - prefix.len()).await?);
        }
        let length = (&prefix[1..]).get_u32() as usize;

        if length >= COMPRESSED_BYTES_MIN.get() {
            let Some(account) = &self.account else { return self.gzip(length, None).await };

            let encoder_bytes = if length > STEP_BYTES.get() { ENCODER_BYTES.get() } else { 0 };
            if let Some(charge) = account.charge_if_spare(length + encoder_bytes) {
                return self.gzip(length, Some(charge)).await;
            }
        }

        self.plain_bytes_left = length;
        Ok(prefix.into())
    }

    /// Reads a message of `length` bytes, and returns its compressed frame.
    async fn gzip(&mut self, length: usize, charge: Option<Charge>) -> Result<Bytes, BodyEnd> {
        let mut bytes_left = length;
        let mut encoder = None;

        while bytes_left > STEP_BYTES.get() {
            let input = self.read_exactly(STEP_BYTES.get()).await?;
            bytes_left -= STEP_BYTES.get();

            encoder = Some(run_on_helper(async move { encode(encoder, &input) }).await);
        }

        // The helper frees the encoder and its charge, because the body of a stalled stream may
        // not be polled again for a long time.
        let input = self.read_exactly(bytes_left).await?;
        let last_step = async move {
            let frame = finish_frame(*encode(encoder, &input));
            match charge {
                Some(charge) => charge.attach(frame),
                None => frame,
            }
        };
        Ok(run_on_helper(last_step).await)
    }

    /// Copies the bytes, because a large response sends its next part only when earlier ones are
    /// dropped.
    async fn read_exactly(&mut self, len: usize) -> Result<Vec<u8>, BodyEnd> {
        let mut bytes = Vec::with_capacity(len);

        while bytes.len() < len {
            bytes.extend_from_slice(&self.read(len - bytes.len()).await?);
        }
        Ok(bytes)
    }

    /// Returns at least one byte of the body, and at most `bytes_max`.
    async fn read(&mut self, bytes_max: usize) -> Result<Bytes, BodyEnd> {
        while self.input.is_empty() {
            self.input = match poll_fn(|cx| self.body.poll_part(cx)).await {
                Some(BodyPart::Message(bytes) | BodyPart::Raw(bytes)) => bytes,
                Some(BodyPart::End(status)) => return Err(BodyEnd(Some(status))),
                None => return Err(BodyEnd(None)),
            };
        }

        // Even an empty slice would keep the part's buffer, and the charge for it.
        if self.input.len() <= bytes_max {
            return Ok(std::mem::take(&mut self.input));
        }
        Ok(self.input.split_to(bytes_max))
    }
}

/// Compresses the input with the encoder of the previous step, or with a new one whose output has
/// room for the prefix. It is boxed to keep the future of an idle stream small.
fn encode(encoder: Option<Box<Encoder>>, input: &[u8]) -> Box<Encoder> {
    let mut encoder = encoder.unwrap_or_else(|| {
        Box::new(GzEncoder::new(vec![0; PREFIX_BYTES], flate2::Compression::fast()))
    });

    encoder.write_all(input).expect(INFALLIBLE);
    encoder
}

/// Returns the frame without spare capacity, for which nobody would be charged.
fn finish_frame(encoder: Encoder) -> Bytes {
    let mut frame = encoder.finish().expect(INFALLIBLE);

    let prefix = compressed_prefix(frame.len() - PREFIX_BYTES);
    frame[..PREFIX_BYTES].copy_from_slice(&prefix);

    frame.into_boxed_slice().into()
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use norn_grpc::call::{Compression, MessageDecoder};

    use super::*;
    use crate::admission::budget::MemoryBudget;
    use crate::connections::reply::framed;

    /// Sends the messages in parts of `part_bytes`, and returns the bytes that the client gets.
    async fn wire_bytes(messages: &[Vec<u8>], part_bytes: usize, budget_bytes: usize) -> usize {
        let frames: Vec<u8> = messages.iter().flat_map(|message| framed(message)).collect();
        let to_part = |chunk: &[u8]| BodyPart::Raw(Bytes::copy_from_slice(chunk));
        let parts: Vec<_> = frames.chunks(part_bytes).map(to_part).collect();

        let account = Account::open(&MemoryBudget::new(budget_bytes, 1, None), None);
        let mut body = compress(Body::from_stream(stream::iter(parts)), Some(account));

        let mut decoder = MessageDecoder::new(usize::MAX >> 1, Compression::Gzip);
        let mut received = 0;
        while let Some(BodyPart::Raw(bytes)) = poll_fn(|cx| body.poll_part(cx)).await {
            received += bytes.len();
            decoder.push(bytes);
        }

        for message in messages {
            assert_eq!(decoder.next_message().unwrap().as_deref(), Some(&message[..]));
        }
        assert!(decoder.buffered().is_empty());
        received
    }

    #[tokio::test]
    async fn messages_are_compressed_however_their_frames_are_divided() {
        let messages = [vec![], vec![1; 3_000], vec![2; 10], vec![3; 2_000]];

        for part_bytes in [1, 4, 7, 1_000, 10_000] {
            assert!(wire_bytes(&messages, part_bytes, 64 << 20).await < 500, "{part_bytes}");
        }
    }

    #[tokio::test]
    async fn a_stalled_stream_is_not_charged_for_an_encoder() {
        const BUDGET_BYTES: usize = 64 << 20;
        let budget = MemoryBudget::new(BUDGET_BYTES, 1, None);
        let parts = stream::iter([BodyPart::Raw(framed(&[1; 300]))]);
        let mut body = compress(Body::from_stream(parts), Some(Account::open(&budget, None)));

        let _first_poll = poll_fn(|cx| Poll::Ready(body.poll_part(cx))).await;

        let charged = BUDGET_BYTES - budget.free();
        assert!((1..=300).contains(&charged), "{charged}");
    }

    #[tokio::test]
    async fn a_message_beyond_the_budget_is_sent_uncompressed() {
        let messages = [vec![1; 3 << 20]];

        assert!(wire_bytes(&messages, 1 << 20, 16 << 20).await < 100_000);
        assert_eq!(wire_bytes(&messages, 1 << 20, 4 << 20).await, PREFIX_BYTES + (3 << 20));
    }
}
