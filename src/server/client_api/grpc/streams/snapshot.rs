//! Serves a Snapshot stream.

use std::rc::Rc;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_node::Code;
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead, FileName};
use prost::Message;
use sha2::{Digest, Sha256};

use crate::client_api::auth::Caller;
use crate::connections::reply::{Body, BodyPart, FRAME_HEAD_BYTES, Status, frame_head, framed};
use crate::platform::runtime::disk::Reader;
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task};

/// Number of parts buffered for the connection before the producer pauses.
const PARTS_MAX: Knob<usize> = Knob::new(4, 1..=2);
/// Bytes per message of a snapshot, as etcd sends them.
const BLOB_BYTES: Knob<usize> = Knob::new(32 << 10, 1_000..=8_000);

const NO_SPACE: &str = "etcdserver: the disk is full, and writes need the space of this snapshot: \
    free some space, or use another member";

pub async fn snapshot(caller: &Caller) -> Result<Body, Status> {
    let began = Instant::now();
    let file = caller.core.export(caller.by.clone()).await?;
    let version = caller.with_node(|node| node.storage_version()).unwrap_or_default();
    let (sender, parts) = mpsc::channel(PARTS_MAX.get());
    let core = Rc::clone(&caller.core);
    task::spawn_local(async move {
        let (reader, name, blobs) = (core.reader(), file.name().clone(), sender.clone());
        let send = async move { send_blobs(&reader, &name, &version, &blobs).await };
        let sent = runtime::select! {
            sent = runtime::run_on_helper(send) => sent,
            () = file.wait_until_space_is_needed() => Err(Status::new(Code::Unavailable, NO_SPACE)),
        };
        drop(file);
        core.disk_metrics.export.observe(began.elapsed());
        let _ = sender.send(BodyPart::End(sent.err().unwrap_or(Status::OK))).await;
    });
    Ok(Body::Stream(parts))
}

/// Sends a file and its hash.
async fn send_blobs(
    reader: &Reader,
    file: &FileName,
    version: &str,
    parts: &mpsc::Sender<BodyPart>,
) -> Result<(), Status> {
    let failed = |error: norn_storage::DiskError| Status::new(Code::Internal, error.to_string());
    let len = reader.len(file).map_err(failed)?.unwrap_or(0);
    let mut hash = Sha256::new();
    let mut sent = 0;
    while sent < len {
        // Lets other tasks run first.
        task::yield_now().await;
        let blob = reader.read_at(file, sent, BLOB_BYTES.get()).map_err(failed)?;
        hash.update(&blob);
        if blob.is_empty() {
            return Err(Status::new(Code::Internal, format!("{file} ends early")));
        }
        sent += blob.len() as u64;
        let remaining_bytes = len - sent;
        let message = pb::SnapshotResponse {
            remaining_bytes,
            blob,
            version: version.to_owned(),
            ..Default::default()
        };
        let mut frame = Vec::with_capacity(FRAME_HEAD_BYTES + message.encoded_len());
        frame.extend_from_slice(&frame_head(message.encoded_len()));
        message.encode(&mut frame).expect("a vector grows");
        if parts.send(BodyPart::Message(frame.into())).await.is_err() {
            return Ok(());
        }
    }
    let blob = Bytes::copy_from_slice(&hash.finalize());
    let message = pb::SnapshotResponse { blob, version: version.to_owned(), ..Default::default() };
    let _ = parts.send(BodyPart::Message(framed(&message.encode_to_vec()))).await;
    Ok(())
}
