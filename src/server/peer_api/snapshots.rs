//! Receives a snapshot from the leader, as a database or as [segments]. It is stored and synced
//! before raft is notified.

mod segments;

use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use norn_knobs::sometimes;
use norn_node::NodeInput;
use norn_raft::Message;
use norn_storage::FileName;
use norn_storage::revlog::{TransferId, TransferPosition};

use super::{check_addresses, check_versions, empty_response, record_sender};
use crate::connections::reply::{Body, PLAIN, page};
use crate::event_loop::Core;
use crate::peers::codec::{SnapshotHeaderDecoder, SnapshotHeaderError};
use crate::peers::resumable::{acknowledgement, parse_position};
use crate::peers::segment_directories::{TransferState, snapshot_file};
use crate::peers::transport::snapshot_index;
use crate::platform::runtime::disk::{SnapshotReceiver, close_replaced};
use crate::platform::runtime::task;
use crate::platform::runtime::time::{self, Instant};

/// Interval at which a transfer without data checks whether its snapshot is obsolete.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive intervals without data after which a request is abandoned. etcd waits for 5 s.
const IDLE_CHECKS_MAX: usize = 10;

/// What follows the raft message in a request.
#[derive(Clone, Copy)]
enum Content {
    Database,
    /// The segments of this transfer, from this position on.
    Segments(TransferId, TransferPosition),
}

#[derive(Debug, thiserror::Error)]
enum SaveError {
    /// The request broke off. The bytes that were received are intact.
    #[error("{0}")]
    Interrupted(Box<dyn Error>),
    #[error("{0}")]
    Failed(Box<dyn Error>),
}

impl SaveError {
    fn failed(reason: &str) -> SaveError {
        SaveError::Failed(reason.into())
    }
}

impl From<std::io::Error> for SaveError {
    fn from(error: std::io::Error) -> SaveError {
        SaveError::Failed(error.into())
    }
}

/// A request whose message has been read.
struct Reception {
    core: Rc<Core>,
    message: Message,
    /// Bytes of the body that have arrived, and have not been processed yet.
    unread: Bytes,
    body: Incoming,
}

pub(super) async fn receive_database(
    core: &Rc<Core>,
    request: Request<Incoming>,
) -> Response<Body> {
    receive(core, request, Content::Database).await
}

/// Tells the sender of a transfer how much has arrived, and whether it can resume the transfer.
pub(super) fn serve_state(core: &Core, id: &str) -> Response<Body> {
    let directories = &core.segment_directories;
    let id = TransferId::parse(id);
    let offset = id.and_then(|id| directories.offset(id));
    let body = offset.map(acknowledgement).unwrap_or_default();

    // The member may have been restarted with flags under which it needs a database.
    let accepts_segments = core.transport.accepts_segments.get();

    match id.and_then(|id| directories.state(id)) {
        Some(state) if state.is_resumable() && accepts_segments => page(200, PLAIN, body),
        // A proxy may replace the body of an error.
        Some(TransferState::Receiving) => page(202, PLAIN, body),
        _ => page(404, PLAIN, "there is no such transfer\n"),
    }
}

pub(super) async fn receive_segments(
    core: &Rc<Core>,
    id: &str,
    request: Request<Incoming>,
) -> Response<Body> {
    if !core.transport.accepts_segments.get() {
        return page(404, PLAIN, "this member accepts a snapshot only as a database\n");
    }

    let Some(id) = TransferId::parse(id) else {
        return page(400, PLAIN, "the transfer's ID is malformed\n");
    };
    let Some(start) = parse_position(request.headers()) else {
        return page(400, PLAIN, "the transfer's position is malformed\n");
    };

    receive(core, request, Content::Segments(id, start)).await
}

async fn receive(core: &Rc<Core>, request: Request<Incoming>, content: Content) -> Response<Body> {
    if let Err(refused) = check_versions(core, request.headers()) {
        return *refused;
    }
    record_sender(core, request.headers());

    let mut body = request.into_body();
    let (message, unread) = match read_message(&mut body).await {
        Ok(found) => found,
        Err(reason) => return page(400, PLAIN, reason),
    };
    if let Some(refused) = check_addresses(core, &message) {
        return refused;
    }

    // The connection drops this future when it breaks. The task outlives the future, so a complete
    // file always reaches the node, which is responsible for removing it.
    let reception = Reception { core: Rc::clone(core), message, unread, body };
    let stored = task::spawn_local(reception.run(content));
    stored.await.unwrap_or_else(|_| page(500, PLAIN, "failed to save KV snapshot\n"))
}

/// Reads the raft message, and returns it with the bytes that have followed it.
async fn read_message(body: &mut Incoming) -> Result<(Message, Bytes), &'static str> {
    let mut head = SnapshotHeaderDecoder::default();

    loop {
        match head.try_decode() {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => {}
            Err(SnapshotHeaderError::TooLarge) => return Err("snapshot message too large\n"),
            Err(SnapshotHeaderError::NoSnapshot) => return Err("failed to decode raft message\n"),
        }

        let Some(Ok(frame)) = body.frame().await else {
            return Err("failed to read raft message\n");
        };
        if let Ok(data) = frame.into_data() {
            head.push(&data);
        }
    }
}

impl Reception {
    async fn run(mut self, content: Content) -> Response<Body> {
        let core = Rc::clone(&self.core);
        let Ok(_permit) = core.transport.snapshot_receptions.try_acquire() else {
            return page(503, PLAIN, "earlier snapshots are still being written; check the disk\n");
        };

        let from = self.message.from.0;
        let local = format!("{:x}", core.transport.id());
        let sender = format!("{from:x}");
        let mut fields = vec![
            ("local-member-id", (&local).into()),
            ("remote-snapshot-sender-id", (&sender).into()),
            ("incoming-snapshot-index", self.index().cast_signed().into()),
        ];
        core.log.info("receiving database snapshot", &fields);

        let metrics = &core.transport.metrics;
        let began = Instant::now();
        metrics.snapshot_receive_started(from);
        let saved = match (core.repairs.provenance.record_copy().await, content) {
            (Err(error), _) => Err(SaveError::Failed(error)),
            (Ok(()), Content::Database) => self.save_database().await,
            (Ok(()), Content::Segments(id, start)) => self.save_segments(id, start).await,
        };
        metrics.snapshot_received(from, began.elapsed(), saved.is_ok());

        match saved {
            Ok(len) => {
                let took = norn_go::format_duration(began.elapsed());
                fields.push(("incoming-snapshot-size-bytes", len.cast_signed().into()));
                fields.push(("download-took", (&took).into()));
                core.log.info("received and saved database snapshot", &fields);
                metrics.received(from, usize::try_from(len).unwrap_or(usize::MAX));
                core.disk_metrics.received.observe(began.elapsed());

                let file = self.final_name();
                core.enqueue(NodeInput::SnapshotReceived { message: self.message, file });
                empty_response(204)
            }
            Err(error) => {
                let text = error.to_string();
                fields.push(("error", (&text).into()));
                core.log.warn("failed to save incoming database snapshot", &fields);
                page(500, PLAIN, format!("failed to save KV snapshot: {text}\n"))
            }
        }
    }

    fn index(&self) -> u64 {
        snapshot_index(&self.message)
    }

    fn final_name(&self) -> FileName {
        snapshot_file(self.index())
    }

    /// Whether this member has applied all that the snapshot contains.
    fn is_obsolete(&self) -> bool {
        self.core.with_node(|node| node.applied() >= self.index())
    }

    /// Whether this member knows a later term than the sender's. Raft would ignore the snapshot.
    fn is_sender_deposed(&self) -> bool {
        self.core.with_node(|node| node.raft().term() > self.message.term)
    }

    /// Stores the database under its final name, and returns its length.
    async fn save_database(&mut self) -> Result<u64, SaveError> {
        if !self.is_sender_deposed() {
            self.core.segment_directories.remove_resumable().await;
        }

        let mut file = SnapshotReceiver::create(self.core.data_dir(), &self.final_name())?;

        let mut len = 0;
        let mut next = Some(std::mem::take(&mut self.unread));
        while let Some(data) = next {
            file.write(&data).await?;
            len += data.len() as u64;
            next = self.next_data().await.map_err(SaveError::Interrupted)?;
        }

        self.finish(file).await?;
        Ok(len)
    }

    /// The next bytes of the body: at least one, and at most `len_max`.
    async fn read_up_to(&mut self, len_max: u64) -> Result<Bytes, SaveError> {
        while self.unread.is_empty() {
            let next = self.next_data().await.map_err(SaveError::Interrupted)?;
            self.unread = next.ok_or_else(|| SaveError::failed("the request ends early"))?;
        }

        let len = len_max.min(self.unread.len() as u64);
        Ok(self.unread.split_to(len as usize))
    }

    async fn read_exact(&mut self, len: usize) -> Result<Vec<u8>, SaveError> {
        let mut bytes = Vec::new();

        while bytes.len() < len {
            let missing = len - bytes.len();
            let data = self.read_up_to(missing as u64).await?;
            bytes.extend_from_slice(&data);
        }
        Ok(bytes)
    }

    /// The next part of the body. A connection may break without either end noticing, so a silent
    /// request ends when it is obsolete, or after a while.
    async fn next_data(&mut self) -> Result<Option<Bytes>, Box<dyn Error>> {
        for _ in 0..IDLE_CHECKS_MAX {
            if let Ok(frame) = time::timeout(IDLE_CHECK_INTERVAL, self.body.frame()).await {
                let frame = frame.transpose()?;
                return Ok(frame.map(|frame| frame.into_data().unwrap_or_default()));
            }
            if self.is_obsolete() {
                sometimes!("a stalled snapshot transfer has become obsolete");
                break;
            }
        }

        Err("the transfer has stalled".into())
    }

    /// Syncs the file and gives it its final name, unless a database of that name is in use.
    async fn finish(&self, file: SnapshotReceiver) -> Result<(), SaveError> {
        let began = Instant::now();
        let name = self.final_name();
        let claims = &self.core.transport.database_claims;

        claims
            .claim(&self.core.reader(), &name)
            .map_err(|error| SaveError::Failed(error.into()))?;
        let finished = file.finish().await;
        close_replaced(&self.core.reader(), &name);
        claims.complete(&name, finished.is_ok());
        finished.map_err(SaveError::Failed)?;

        self.core.disk_metrics.received_sync.observe(began.elapsed());
        Ok(())
    }
}
