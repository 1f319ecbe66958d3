//! Serves a RangeStream.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{iter, poll_fn};
use norn_knobs::Knob;
use norn_node::{Error, Method, RangeStream, StreamStep};
use norn_proto::etcdserverpb as pb;
use prost::encoding;

use super::message::decode;
use crate::admission::budget::Use;
use crate::client_api::auth::Rpc;
use crate::connections::reply::{Body, BodyPart, Status, frame_head, frame_lengths};
use crate::event_loop::UnaryResponse;
use crate::event_loop::large_reads::response_reader::{ResponseReader, Step};
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::{self, task};

/// Number of parts buffered for the connection before the producer pauses.
const PARTS_MAX: Knob<usize> = Knob::new(4, 1..=2);
/// Chunks of a range that are read on this thread before another thread reads the rest. Most ranges
/// are smaller, and waking another thread costs as much as reading a hundred keys.
const INLINE_CHUNKS: Knob<usize> = Knob::new(10, 1..=3);

pub(crate) async fn range(rpc: &Rpc, message: Bytes) -> Result<Body, Status> {
    let encoded = message.clone();
    let request: pb::RangeRequest = decode(message)?;
    let mut stream = RangeStream::new(&request)?.with_length_prefix(frame_head);
    if request.limit < 0 {
        return range_as_one_chunk(rpc, encoded).await;
    }

    if !stream.is_serializable {
        rpc.call(Method::Barrier, Bytes::new()).await?;
    }
    rpc.call(Method::MayRead, encoded).await?;

    let core = Rc::clone(&rpc.core);
    let account = Arc::clone(&rpc.clients.at(rpc.context.origin.address).account);
    let mut reader = ResponseReader::new(rpc.shared_node(), account);

    // An error before the first chunk fails the whole call, so no stream is opened until then.
    let first = core.event_loop.check_read_result(next_chunk(&mut reader, &mut stream).await)?;

    let (sender, mut parts) = mpsc::channel(PARTS_MAX.get());
    task::spawn_local(async move {
        let mut result = send_chunks(reader, stream, sender, INLINE_CHUNKS.get()).await;
        if let Ok(Some((reader, stream, sender))) = result {
            result = runtime::run_on_helper(send_chunks(reader, stream, sender, usize::MAX)).await;
        }

        // `send_chunks` has already reported any error to the client.
        let _ = core.event_loop.check_read_result(result);
    });

    let rest = poll_fn(move |cx| parts.poll_recv(cx));
    Ok(Body::from_stream(iter(first.map(BodyPart::Message)).chain(rest)))
}

/// With a negative limit, etcd sends the response of a Range as the only chunk.
async fn range_as_one_chunk(rpc: &Rpc, request: Bytes) -> Result<Body, Status> {
    let chunk_prefix = |len: usize| {
        let mut field = Vec::new();
        encoding::encode_key(1, encoding::WireType::LengthDelimited, &mut field);
        encoding::encode_varint(len as u64, &mut field);
        [&frame_head(field.len() + len)[..], &field].concat()
    };

    match rpc.call_streamed(rpc.context.clone(), Method::Range, request).await? {
        UnaryResponse::Whole(range) => {
            let chunk = [&chunk_prefix(range.len())[..], &range].concat().into();
            let client = rpc.clients.at(rpc.context.origin.address);
            let chunk = client.account.charge_buffer(Use::Responses, chunk);
            Ok(Body::from_stream(iter([BodyPart::Message(chunk), BodyPart::End(Status::OK)])))
        }
        UnaryResponse::Parts(mut parts) => {
            // Only the length prefix is a `Message` part. It is replaced by that of the chunk.
            let parts = poll_fn(move |cx| parts.poll_part(cx));
            let wrapped = parts.map(move |part| match part {
                BodyPart::Message(prefix) => {
                    BodyPart::Message(chunk_prefix(frame_lengths(&prefix).sum()).into())
                }
                part => part,
            });
            Ok(Body::from_stream(wrapped))
        }
    }
}

/// Sends up to `count` more chunks of a range. Returns its arguments if there may be more.
async fn send_chunks(
    mut reader: ResponseReader,
    mut stream: RangeStream,
    sender: mpsc::Sender<BodyPart>,
    count: usize,
) -> Result<Option<(ResponseReader, RangeStream, mpsc::Sender<BodyPart>)>, Error> {
    for _ in 0..count {
        let next = runtime::select! {
            next = next_chunk(&mut reader, &mut stream) => next,
            () = sender.closed() => return Ok(None),
        };

        let Ok(Some(chunk)) = next else {
            let status = match &next {
                Ok(_) => Status::OK,
                Err(error) => error.clone().into(),
            };
            let _ = sender.send(BodyPart::End(status)).await;
            return next.map(|_| None);
        };
        let _ = sender.send(BodyPart::Message(chunk)).await;
    }
    Ok(Some((reader, stream, sender)))
}

/// The next message of the stream. `None`: there are no more.
async fn next_chunk(
    reader: &mut ResponseReader,
    stream: &mut RangeStream,
) -> Result<Option<Bytes>, Error> {
    loop {
        let step = reader.step(|node| {
            let step = match stream.next(node) {
                Ok(StreamStep::Later) => Step::Partial,
                Ok(StreamStep::Message(chunk)) => Step::Chunk(chunk),
                end => Step::Other(end.map(|_| None)),
            };
            (step, stream.would_block())
        });
        match step.await {
            Step::Partial => {}
            Step::Chunk(chunk) => return Ok(Some(chunk)),
            Step::Other(end) => return end,
        }
    }
}
