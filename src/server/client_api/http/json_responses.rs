//! Converts the gateway's responses to JSON in chunks, no faster than the client reads them.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures_util::{Stream, stream};
use norn_knobs::Knob;
use norn_node::Code;
use prost_reflect::MessageDescriptor;
use serde_json::json;

use crate::admission::account::Charge;
use crate::admission::budget::Use;
use crate::admission::fair_queue::Client;
use crate::connections::reply::{Body, BodyPart, FRAME_HEAD_BYTES, Status};
use crate::formats::json;
use crate::formats::json::transcoder::{MalformedMessage, Transcoder};
use crate::platform::runtime::run_on_helper;
use crate::platform::runtime::sync::{OwnedSemaphorePermit, Semaphore};

/// Size at which a chunk of JSON ends. A shorter response is never divided.
const CHUNK_BYTES: Knob<usize> = Knob::new(32 << 10, 16..=200);
/// Number of chunks that the connection may hold: one is written while the next is converted. The
/// HTTP/1.1 library would queue 400 KB.
const UNSENT_CHUNKS_MAX: usize = 2;
/// Size from which a chunk counts toward that limit.
const COUNTED_BYTES_MIN: Knob<usize> = Knob::new(4 << 10, 16..=200);
/// Size up to which input is converted on the node's thread, which takes about 0.2 ms at most, and
/// up to which a message is converted as a whole.
const INLINE_BYTES_MAX: Knob<usize> = Knob::new(4 << 10, 16..=200);

/// The JSON text of one call.
pub(super) struct JsonResponses {
    source: Body,
    is_stream: bool,
    /// `None` while a helper thread has it.
    converter: Option<Box<Converter>>,
    client: Rc<Client>,
    /// Covers the chunk that is being filled.
    buffered: Charge,
    unsent: Arc<Semaphore>,
    /// Whether the last chunk ended within a response.
    is_within_response: bool,
}

impl JsonResponses {
    /// `source` has gRPC frames, divided into parts in any way. With `is_stream`, each becomes a
    /// line.
    pub(super) fn from_frames(
        source: Body,
        (descriptor, is_stream): (MessageDescriptor, bool),
        client: Rc<Client>,
    ) -> JsonResponses {
        let converter = Converter {
            descriptor,
            is_stream,
            input: Bytes::new(),
            state: State::Prefix,
            pending: Vec::new(),
            out: Vec::new(),
            response_start: 0,
        };
        JsonResponses {
            source,
            is_stream,
            converter: Some(Box::new(converter)),
            buffered: client.account.charge(Use::Responses, 0),
            client,
            unsent: Arc::new(Semaphore::new(UNSENT_CHUNKS_MAX)),
            is_within_response: false,
        }
    }

    /// The response of a unary call.
    pub(super) fn from_message(
        message: Bytes,
        descriptor: MessageDescriptor,
        client: Rc<Client>,
    ) -> JsonResponses {
        let input = client.account.charge_buffer(Use::Responses, message);
        let mut responses = JsonResponses::from_frames(Body::empty(), (descriptor, false), client);
        let converter = responses.converter.as_mut().expect("it is new");
        converter.begin_response(input.len());
        converter.input = input;
        responses
    }

    pub(super) fn is_within_response(&self) -> bool {
        self.is_within_response
    }

    /// The next chunk, or `None` after the last one. It never waits for the memory budget, because
    /// converting is what releases the memory of the input.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let permit = Arc::clone(&self.unsent).acquire_owned().await.expect("it is never closed");
        loop {
            let mut converter =
                self.converter.take().expect("no call is cancelled or follows an end");
            let is_ready = if converter.input.len() <= INLINE_BYTES_MAX.get() {
                converter.fill_chunk()
            } else {
                let is_ready;
                (is_ready, converter) =
                    run_on_helper(async move { (converter.fill_chunk(), converter) }).await;
                is_ready
            };
            let converter = self.converter.insert(converter);
            if is_ready.map_err(|error| Status::new(Code::Internal, error.to_string()))? {
                self.is_within_response = !converter.is_between_responses();
                converter.response_start = 0;
                let mut text = std::mem::take(&mut converter.out);
                self.buffered.resize(0);
                if text.len() < COUNTED_BYTES_MIN.get() {
                    return Ok(Some(
                        self.client.account.charge_buffer(Use::Responses, text.into()),
                    ));
                }
                text.shrink_to_fit();
                let _charge = self.client.account.charge(Use::Responses, text.len());
                return Ok(Some(Bytes::from_owner(UnsentChunk { text, _charge, _permit: permit })));
            }
            self.buffered.resize(converter.out.capacity());
            match poll_fn(|cx| self.source.poll_part(cx)).await {
                Some(BodyPart::Message(bytes) | BodyPart::Raw(bytes)) => converter.input = bytes,
                Some(BodyPart::End(status)) if status.code != 0 => return Err(status),
                _ if converter.is_between_responses() => return Ok(None),
                _ => return Err(Status::new(Code::Unavailable, "the response ended early")),
            }
        }
    }

    /// The remaining chunks. A failure between responses becomes a line. One within a response
    /// becomes [`BodyPart::End`], at which the transport aborts the response.
    pub(super) fn into_parts(self) -> impl Stream<Item = BodyPart> {
        stream::unfold(Some(self), async |responses| {
            let mut responses = responses?;
            Some(match responses.next_chunk().await {
                Ok(chunk) => (BodyPart::Raw(chunk?), Some(responses)),
                Err(status) if responses.is_within_response => (BodyPart::End(status), None),
                Err(status) if responses.is_stream => (BodyPart::Raw(error_line(&status)), None),
                // The only response is complete.
                Err(_) => return None,
            })
        })
    }

    /// Reads the status that follows the response of a unary call, so that the call does not count
    /// as cancelled.
    pub(super) async fn finish(mut self) {
        poll_fn(|cx| self.source.poll_part(cx)).await;
    }
}

pub(super) fn error_line(status: &Status) -> Bytes {
    let error = json!({ "error": { "code": status.code, "message": status.message } });
    format!("{}\n", json::escaped_for_html(error.to_string())).into()
}

struct UnsentChunk {
    text: Vec<u8>,
    _charge: Charge,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for UnsentChunk {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

#[derive(Debug, thiserror::Error)]
enum ConvertError {
    #[error(transparent)]
    Small(#[from] json::EncodeError),
    #[error(transparent)]
    Large(#[from] MalformedMessage),
}

struct Converter {
    descriptor: MessageDescriptor,
    is_stream: bool,
    input: Bytes,
    state: State,
    /// The start of a length prefix or of a small message.
    pending: Vec<u8>,
    out: Vec<u8>,
    /// Offset in `out` of the current response.
    response_start: usize,
}

/// What the next input belongs to.
enum State {
    Prefix,
    /// A message of this length.
    Small(usize),
    Large(Transcoder),
}

impl Converter {
    fn is_between_responses(&self) -> bool {
        matches!(self.state, State::Prefix)
    }

    /// Returns whether `out` is ready to be sent. Otherwise more input is needed.
    fn fill_chunk(&mut self) -> Result<bool, ConvertError> {
        let is_ready = self.convert();
        if self.input.is_empty() {
            // Even an empty slice keeps its buffer, and the charge for it.
            self.input = Bytes::new();
        }
        is_ready
    }

    fn convert(&mut self) -> Result<bool, ConvertError> {
        loop {
            match &mut self.state {
                State::Prefix => {
                    let prefix =
                        (self.out.len() < CHUNK_BYTES.get()).then(|| self.take(FRAME_HEAD_BYTES));
                    let Some(prefix) = prefix.flatten() else { return Ok(!self.out.is_empty()) };
                    self.begin_response(prefix.slice(1..).get_u32() as usize);
                    continue;
                }
                &mut State::Small(length) => {
                    let Some(message) = self.take(length) else { return Ok(false) };
                    let text = json::from_protobuf(&self.descriptor, message)?;
                    let text = if self.is_stream { json::escaped_for_html(text) } else { text };
                    self.out.extend_from_slice(text.as_bytes());
                }
                State::Large(transcoder) => {
                    let out_max = self.response_start + CHUNK_BYTES.get();
                    let has_ended = transcoder.convert(&mut self.input, &mut self.out, out_max);
                    if !has_ended? {
                        return Ok(self.out.len() >= out_max);
                    }
                }
            }
            if self.is_stream {
                self.out.extend_from_slice(b"}\n");
            }
            self.state = State::Prefix;
        }
    }

    fn begin_response(&mut self, length: usize) {
        self.response_start = self.out.len();
        if self.is_stream {
            self.out.extend_from_slice(b"{\"result\":");
        }
        self.state = if length <= INLINE_BYTES_MAX.get() {
            State::Small(length)
        } else {
            let descriptor = self.descriptor.clone();
            State::Large(Transcoder::begin(descriptor, length, self.is_stream, &mut self.out))
        };
    }

    /// The next `count` bytes of input, once they have all arrived.
    fn take(&mut self, count: usize) -> Option<Bytes> {
        if self.pending.is_empty() && self.input.len() >= count {
            return Some(self.input.split_to(count));
        }
        let available = self.input.len().min(count - self.pending.len());
        self.pending.extend_from_slice(&self.input.split_to(available));
        (self.pending.len() == count).then(|| std::mem::take(&mut self.pending).into())
    }
}
