//! Serves a Snapshot stream.

use std::rc::Rc;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{Bytes, BytesMut};
use norn_knobs::Knob;
use norn_node::{Code, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::client_api::auth::Rpc;
use crate::connections::reply::{Body, BodyPart, FRAME_HEAD_BYTES, Status, frame_head};
use crate::event_loop::{Core, exports};
use crate::peers::export_reader::{ExportError, ExportReader};
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task};

/// Number of messages buffered for the connection. It sends them while the next ones are hashed.
const PARTS_MAX: Knob<usize> = Knob::new(12, 1..=2);
/// Bytes per message of a snapshot, as etcd sends them.
const BLOB_BYTES: Knob<usize> = Knob::new(32 << 10, 1_000..=8_000);

const NO_SPACE: &str = "etcdserver: the disk is full, and writes need the space of this snapshot: \
    free some space, or use another member";

const MAY_BE_STALE: &str = "etcdserver: this member cannot confirm with a leader that its data is \
    current: use another member. If the quorum is lost, stop it and run nornutl recover on its \
    data directory, or restart it with --serve-without-leader";

pub(crate) async fn snapshot(rpc: &Rpc) -> Result<Body, Status> {
    let began = Instant::now();

    // Clients retry `Unavailable` for ever, and a nightly job must fail instead.
    if !rpc.serves_without_leader
        && rpc.call_as_server(Method::Barrier, Bytes::new()).await.is_err()
    {
        return Err(Status::new(Code::FailedPrecondition, MAY_BE_STALE));
    }

    let export = exports::start(&rpc.core, rpc.context.clone()).await?;
    let version = rpc.with_node(|node| node.storage_version()).unwrap_or_default();

    let (sender, parts) = mpsc::channel(PARTS_MAX.get());
    let core = Rc::clone(&rpc.core);
    task::spawn_local(async move {
        let status = runtime::select! {
            sent = send_blobs(&export, version, &sender) => match sent {
                Ok(()) => Status::OK,
                Err(ExportError::Node(error)) => error.into(),
                Err(error) => Status::new(Code::Internal, error.to_string()),
            },
            () = exports::wait_until_space_is_needed(core.event_loop.node(), &export) => {
                Status::new(Code::Unavailable, NO_SPACE)
            }
            () = sender.closed() => Status::OK,
        };
        drop(export);
        core.disk_metrics.export.observe(began.elapsed());
        let _ = sender.send(BodyPart::End(status)).await;
    });

    Ok(Body::Stream(parts))
}

/// Sends a database and its hash.
async fn send_blobs(
    export: &ExportReader<Core>,
    version: String,
    parts: &mpsc::Sender<BodyPart>,
) -> Result<(), ExportError> {
    let hash = Context::new(&SHA256);
    let rest = BytesMut::new();
    let mut encoder = BlobEncoder { version, hash, rest, remaining_bytes: export.len() };

    while let Some(data) = export.read().await? {
        let frames;
        (frames, encoder) =
            runtime::run_on_helper(async move { (encoder.encode(data), encoder) }).await;
        for frame in frames {
            // An error means that the client is gone, which the caller notices.
            let _ = parts.send(BodyPart::Message(frame)).await;
        }
    }

    let hash = Bytes::copy_from_slice(encoder.hash.clone().finish().as_ref());
    let _ = parts.send(BodyPart::Message(encoder.frame(hash))).await;
    Ok(())
}

/// Hashes a database, and cuts it into messages.
struct BlobEncoder {
    version: String,
    hash: Context,
    /// The beginning of the next blob.
    rest: BytesMut,
    remaining_bytes: u64,
}

impl BlobEncoder {
    fn encode(&mut self, data: Vec<Bytes>) -> Vec<Bytes> {
        let mut frames = Vec::new();
        for mut bytes in data {
            self.hash.update(&bytes);
            while !bytes.is_empty() {
                let len = self.remaining_bytes.min(BLOB_BYTES.get() as u64) as usize;
                assert!(len > 0, "the database is longer than announced");

                // A blob that spans several buffers is collected in `rest`.
                let mut blob = bytes.split_to(bytes.len().min(len - self.rest.len()));
                if blob.len() < len {
                    self.rest.extend_from_slice(&blob);
                    if self.rest.len() < len {
                        break;
                    }
                    blob = self.rest.split().freeze();
                }
                self.remaining_bytes -= len as u64;
                frames.push(self.frame(blob));
            }
        }
        frames
    }

    fn frame(&self, blob: Bytes) -> Bytes {
        let remaining_bytes = self.remaining_bytes;
        let version = self.version.clone();
        let message = pb::SnapshotResponse { remaining_bytes, blob, version, ..Default::default() };

        let mut frame = Vec::with_capacity(FRAME_HEAD_BYTES + message.encoded_len());
        frame.extend_from_slice(&frame_head(message.encoded_len()));
        message.encode(&mut frame).expect("a vector grows");
        frame.into()
    }
}
