//! Converts the gateway's responses to JSON in chunks, no faster than the client reads them.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use norn_knobs::Knob;
use norn_node::Code;
use prost_reflect::MessageDescriptor;
use serde_json::json;

use super::json_converter::{Converter, Framing, INLINE_BYTES_MAX};
use super::own_chunks::{CHUNK_END, chunk_head};
use crate::admission::account::Charge;
use crate::admission::budget::Use;
use crate::admission::fair_queue::Client;
use crate::client_api::http::json;
use crate::connections::reply::{Body, BodyPart, Status};
use crate::platform::runtime::run_on_helper;
use crate::platform::runtime::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of chunks that the connection may hold: one is written while the next is converted. The
/// HTTP/1.1 library would queue 400 KB.
const UNSENT_CHUNKS_MAX: usize = 2;
/// Size from which a chunk counts toward that limit.
const COUNTED_BYTES_MIN: Knob<usize> = Knob::new(4 << 10, 16..=200);

/// The JSON text of one call.
pub(super) struct JsonResponses {
    source: Body,
    framing: Framing,
    /// The converter, or `None` while a helper thread has it.
    converter: Option<Box<Converter>>,
    client: Rc<Client>,
    /// Covers the chunk that is being filled.
    buffered: Charge,
    unsent: Arc<Semaphore>,
    /// Whether the last chunk ended within a response.
    is_within_response: bool,
}

impl JsonResponses {
    /// `source` has gRPC frames, divided into parts in any way. For [`Framing::Chunks`], a frame
    /// that takes several parts must follow its preview.
    pub(super) fn from_frames(
        source: Body,
        descriptor: MessageDescriptor,
        framing: Framing,
        client: Rc<Client>,
    ) -> JsonResponses {
        JsonResponses {
            source,
            framing,
            converter: Some(Box::new(Converter::new(descriptor, framing))),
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
        let mut responses =
            JsonResponses::from_frames(Body::empty(), descriptor, Framing::Single, client);
        let converter = responses.converter.as_mut().expect("it is new");
        converter.set_only_message(input);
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
                let mut text = converter.take_output();
                self.buffered.resize(0);

                // A small chunk needs no permit. A large chunk holds one until it is sent.
                if text.len() < COUNTED_BYTES_MIN.get() {
                    let chunk = self.client.account.charge_buffer(Use::Responses, text.into());
                    return Ok(Some(chunk));
                }
                text.shrink_to_fit();
                let _charge = self.client.account.charge(Use::Responses, text.len());
                return Ok(Some(Bytes::from_owner(UnsentChunk { text, _charge, _permit: permit })));
            }

            self.buffered.resize(converter.buffered_bytes());
            match poll_fn(|cx| self.source.poll_part(cx)).await {
                Some(BodyPart::Message(bytes) | BodyPart::Raw(bytes)) => converter.input = bytes,
                Some(BodyPart::End(status)) if status.code != 0 => return Err(status),
                _ if converter.is_between_frames() => return Ok(None),
                _ => return Err(Status::new(Code::Unavailable, "the response ended early")),
            }
        }
    }

    /// The remaining chunks. A failure between responses becomes a line of JSON. A failure within a
    /// response becomes [`BodyPart::End`], at which the transport aborts the response.
    pub(super) fn into_parts(self) -> impl Stream<Item = BodyPart> {
        stream::unfold(Some(self), async |responses| {
            let mut responses = responses?;
            Some(match responses.next_chunk().await {
                Ok(chunk) => (BodyPart::Raw(chunk?), Some(responses)),
                Err(status) if responses.is_within_response => (BodyPart::End(status), None),
                Err(status) => (BodyPart::Raw(responses.last_line(&status)?), None),
            })
        })
    }

    /// The line that reports a failure after the last response. A unary call has none, because its
    /// only response is complete.
    fn last_line(&self, status: &Status) -> Option<Bytes> {
        let line = error_line(status);
        match self.framing {
            Framing::Single => None,
            Framing::Lines => Some(line),
            Framing::Chunks => {
                Some([chunk_head(line.len()).as_bytes(), &line, CHUNK_END].concat().into())
            }
        }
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
