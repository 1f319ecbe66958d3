//! Turns the gRPC frames of a call into its JSON text, a bounded piece at a time.

use bytes::{Buf as _, Bytes};
use norn_knobs::Knob;
use prost_reflect::MessageDescriptor;

use super::own_chunks::{CHUNK_END, chunk_head};
use crate::client_api::http::json::transcoder::{self, MalformedMessage, Transcoder};
use crate::connections::reply::FRAME_HEAD_BYTES;
use crate::event_loop::PREVIEW_FLAG;

/// Size at which a piece of output ends. A shorter response is never divided.
const PIECE_BYTES: Knob<usize> = Knob::new(32 << 10, 16..=200);
/// Size up to which input is converted on the node's thread, which takes about 0.2 ms at most, and
/// up to which a message is converted as a whole.
pub(super) const INLINE_BYTES_MAX: Knob<usize> = Knob::new(4 << 10, 16..=200);

/// What surrounds each response of a stream.
const LINE_START: &[u8] = b"{\"result\":";
const LINE_END: &[u8] = b"}\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// The response of a unary call.
    Single,
    /// One line per response.
    Lines,
    /// One line per response, as one chunk of HTTP/1.1's chunked coding.
    Chunks,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ConvertError {
    #[error(transparent)]
    Malformed(#[from] MalformedMessage),
    #[error("the length of a response is not known")]
    NoPreview,
}

pub(super) struct Converter {
    descriptor: MessageDescriptor,
    framing: Framing,
    pub(super) input: Bytes,
    state: State,
    /// The start of a length prefix or of a small message.
    pending: Vec<u8>,
    out: Vec<u8>,
    /// Offset in `out` of the current response.
    response_start: usize,
    /// Length of the JSON text of the last preview.
    previewed_bytes: Option<usize>,
}

/// What the next input belongs to.
enum State {
    Prefix,
    /// A message of this length.
    Small(usize),
    Large(Transcoder),
    Preview(Measurer),
}

/// Counts the bytes of a message's JSON text.
struct Measurer {
    transcoder: Transcoder,
    bytes: usize,
}

impl Measurer {
    fn new(descriptor: MessageDescriptor, length: usize) -> Measurer {
        let mut text = Vec::new();
        let transcoder = Transcoder::begin(descriptor, length, true, &mut text);
        Measurer { transcoder, bytes: text.len() }
    }

    /// Consumes the message's input. Returns the length of the text once the message has ended.
    fn measure(&mut self, input: &mut Bytes) -> Result<Option<usize>, MalformedMessage> {
        let mut text = Vec::new();
        loop {
            text.clear();
            let has_ended = self.transcoder.convert(input, &mut text, PIECE_BYTES.get())?;
            self.bytes += text.len();
            if has_ended || input.is_empty() {
                return Ok(has_ended.then_some(self.bytes));
            }
        }
    }
}

impl Converter {
    pub(super) fn new(descriptor: MessageDescriptor, framing: Framing) -> Converter {
        Converter {
            descriptor,
            framing,
            input: Bytes::new(),
            state: State::Prefix,
            pending: Vec::new(),
            out: Vec::new(),
            response_start: 0,
            previewed_bytes: None,
        }
    }

    /// Takes the message of a unary call, without a length prefix.
    pub(super) fn set_only_message(&mut self, message: Bytes) {
        let length = message.len();
        self.state = if length <= INLINE_BYTES_MAX.get() {
            State::Small(length)
        } else {
            self.begin_large(length)
        };
        self.input = message;
    }

    /// Whether the output so far ends with a complete response.
    pub(super) fn is_between_responses(&self) -> bool {
        !matches!(self.state, State::Large(_))
    }

    /// Whether the input so far ends with a complete frame.
    pub(super) fn is_between_frames(&self) -> bool {
        matches!(self.state, State::Prefix)
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.out.capacity()
    }

    pub(super) fn take_output(&mut self) -> Vec<u8> {
        self.response_start = 0;
        std::mem::take(&mut self.out)
    }

    /// Converts input. Returns whether the output is ready to be sent. Otherwise more input is
    /// needed.
    pub(super) fn fill_chunk(&mut self) -> Result<bool, ConvertError> {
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
                    if self.out.len() >= PIECE_BYTES.get() {
                        return Ok(true);
                    }
                    let Some(prefix) = self.take(FRAME_HEAD_BYTES) else {
                        return Ok(!self.out.is_empty());
                    };
                    self.state = self.begin_frame(prefix)?;
                    continue;
                }
                State::Preview(measurer) => {
                    self.previewed_bytes = measurer.measure(&mut self.input)?;
                    if self.previewed_bytes.is_none() {
                        return Ok(!self.out.is_empty());
                    }
                }
                &mut State::Small(length) => {
                    let Some(message) = self.take(length) else { return Ok(!self.out.is_empty()) };
                    let is_stream = self.framing != Framing::Single;
                    let text =
                        transcoder::convert_whole(self.descriptor.clone(), message, is_stream)?;
                    self.write_chunk_head(text.len());
                    self.begin_line();
                    self.out.extend_from_slice(&text);
                    self.end_line();
                }
                State::Large(transcoder) => {
                    let out_max = self.response_start + PIECE_BYTES.get();
                    if !transcoder.convert(&mut self.input, &mut self.out, out_max)? {
                        return Ok(self.out.len() >= out_max);
                    }
                    self.end_line();
                }
            }
            self.state = State::Prefix;
        }
    }

    fn begin_frame(&mut self, mut prefix: Bytes) -> Result<State, ConvertError> {
        let flags = prefix.get_u8();
        let length = prefix.get_u32() as usize;
        let measurer = || Measurer::new(self.descriptor.clone(), length);

        if flags == PREVIEW_FLAG {
            return Ok(State::Preview(measurer()));
        }
        if length <= INLINE_BYTES_MAX.get() {
            return Ok(State::Small(length));
        }

        self.response_start = self.out.len();
        if self.framing == Framing::Chunks {
            // A chunk begins with its length. That is measured here if the whole message has
            // arrived, and otherwise comes from the preview.
            let bytes = if self.input.len() >= length {
                measurer().measure(&mut self.input.slice(..length))?
            } else {
                self.previewed_bytes.take()
            };
            self.write_chunk_head(bytes.ok_or(ConvertError::NoPreview)?);
        }
        Ok(self.begin_large(length))
    }

    fn begin_large(&mut self, length: usize) -> State {
        self.begin_line();
        let descriptor = self.descriptor.clone();
        let is_stream = self.framing != Framing::Single;
        State::Large(Transcoder::begin(descriptor, length, is_stream, &mut self.out))
    }

    fn write_chunk_head(&mut self, json_bytes: usize) {
        if self.framing == Framing::Chunks {
            let head = chunk_head(LINE_START.len() + json_bytes + LINE_END.len());
            self.out.extend_from_slice(head.as_bytes());
        }
    }

    fn begin_line(&mut self) {
        if self.framing != Framing::Single {
            self.out.extend_from_slice(LINE_START);
        }
    }

    fn end_line(&mut self) {
        if self.framing != Framing::Single {
            self.out.extend_from_slice(LINE_END);
        }
        if self.framing == Framing::Chunks {
            self.out.extend_from_slice(CHUNK_END);
        }
    }

    /// The next `count` bytes of input, once they have all arrived.
    fn take(&mut self, count: usize) -> Option<Bytes> {
        if self.pending.is_empty() && self.input.len() >= count {
            return Some(self.input.split_to(count));
        }

        // The bytes are spread over several inputs, and are collected in `pending`.
        let available = self.input.len().min(count - self.pending.len());
        self.pending.extend_from_slice(&self.input.split_to(available));
        (self.pending.len() == count).then(|| std::mem::take(&mut self.pending).into())
    }
}
