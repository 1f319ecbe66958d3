//! Receives a snapshot from the leader. Its database is stored in the snapshot directory and synced
//! before raft is notified. A large one can be [resumed](crate::peers::resumable).

use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use norn_node::NodeInput;
use norn_raft::Message;
use norn_storage::FileName;

use super::{check_addresses, check_versions, empty_response, record_sender_urls};
use crate::connections::reply::{Body, PLAIN, page};
use crate::event_loop::Core;
use crate::peers::codec::{SnapshotHeaderDecoder, SnapshotHeaderError};
use crate::peers::partial_databases::{PartialDatabases, PartialState};
use crate::peers::resumable::{Position, TransferId};
use crate::peers::transport::snapshot_index;
use crate::platform::runtime::disk::{SnapshotReceiver, checksum_of_partial};
use crate::platform::runtime::task;
use crate::platform::runtime::time::{self, Instant};

/// Interval at which a transfer without data is reviewed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive intervals without data after which a request is abandoned. etcd waits for 5 s.
const IDLE_CHECKS_MAX: usize = 10;

/// Which bytes of a database a request carries.
#[derive(Clone, Copy)]
enum Extent {
    /// All of them, and the transfer cannot be resumed.
    Whole,
    Beginning(TransferId),
    Rest(TransferId, Position),
}

#[derive(Debug, thiserror::Error)]
enum SaveError {
    /// What was received is intact.
    #[error("{0}")]
    Interrupted(Box<dyn Error>),
    #[error("{0}")]
    Failed(Box<dyn Error>),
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
    /// The first bytes of the database, which have arrived with the message.
    first: Bytes,
    body: Incoming,
}

pub(super) async fn receive(core: &Rc<Core>, request: Request<Incoming>) -> Response<Body> {
    let id = TransferId::from_headers(request.headers());

    receive_extent(core, request, id.map_or(Extent::Whole, Extent::Beginning)).await
}

/// Tells the sender of a broken transfer whether it can send the rest.
pub(super) fn serve_state(core: &Core, id: &str) -> Response<Body> {
    match id.parse().ok().and_then(|id| core.partial_databases.state(id)) {
        Some(PartialState::Interrupted { .. }) => empty_response(200),
        Some(PartialState::Receiving) => page(503, PLAIN, "the transfer is still in progress\n"),
        None => page(404, PLAIN, "there is no such transfer\n"),
    }
}

pub(super) async fn receive_rest(
    core: &Rc<Core>,
    id: &str,
    request: Request<Incoming>,
) -> Response<Body> {
    let (Ok(id), Some(start)) = (id.parse(), Position::from_headers(request.headers())) else {
        return page(400, PLAIN, "the transfer's ID or position is malformed\n");
    };

    receive_extent(core, request, Extent::Rest(id, start)).await
}

async fn receive_extent(
    core: &Rc<Core>,
    request: Request<Incoming>,
    extent: Extent,
) -> Response<Body> {
    if let Err(refused) = check_versions(core, request.headers()) {
        return *refused;
    }
    record_sender_urls(core, request.headers());

    let mut body = request.into_body();
    let (message, first) = match read_message(&mut body).await {
        Ok(found) => found,
        Err(reason) => return page(400, PLAIN, reason),
    };
    if let Some(refused) = check_addresses(core, &message) {
        return refused;
    }

    // The connection drops this future when it breaks. A task outlives it, so a complete file
    // always reaches the node, which removes it.
    let reception = Reception { core: Rc::clone(core), message, first, body };
    let stored = task::spawn_local(reception.run(extent));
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
    async fn run(mut self, extent: Extent) -> Response<Body> {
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
            ("incoming-snapshot-index", snapshot_index(&self.message).cast_signed().into()),
        ];
        core.log.info("receiving database snapshot", &fields);

        let metrics = &core.transport.metrics;
        let began = Instant::now();
        metrics.snapshot_receive_started(from);
        let saved = self.save(extent).await;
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

    fn final_name(&self) -> FileName {
        FileName::new(format!("member/snap/{:016x}.snap.db", snapshot_index(&self.message)))
    }

    /// Whether raft would ignore the snapshot.
    fn is_obsolete(&self) -> bool {
        self.core.with_node(|node| node.applied() >= snapshot_index(&self.message))
    }

    /// Stores the database under its final name, and returns its length.
    async fn save(&mut self, extent: Extent) -> Result<u64, SaveError> {
        let partials = Rc::clone(&self.core.partial_databases);
        if !matches!(extent, Extent::Rest(..)) {
            partials.remove_interrupted();
        }

        let (id, start) = match extent {
            Extent::Beginning(id) if partials.state(id).is_none() => (id, Position::default()),
            Extent::Whole | Extent::Beginning(_) => {
                let mut file = SnapshotReceiver::create(self.core.data_dir(), &self.final_name())?;
                let len = self.copy_body(&mut file).await?;
                return self.finish(file).await.map(|()| len);
            }
            Extent::Rest(id, start) => match partials.state(id) {
                Some(PartialState::Interrupted { .. }) => (id, start),
                _ => return Err(SaveError::Failed("this transfer cannot be resumed".into())),
            },
        };

        partials.begin(id);
        let saved = self.save_resumably(&PartialDatabases::file(id), start).await;
        match saved {
            Ok(_) => partials.complete(id),
            Err(SaveError::Interrupted(_)) if !self.is_obsolete() => partials.keep(id),
            Err(_) => partials.remove(id),
        }
        saved
    }

    async fn save_resumably(
        &mut self,
        partial: &FileName,
        start: Position,
    ) -> Result<u64, SaveError> {
        if start.offset > 0 {
            self.verify_partial(partial, start).await?;
        }

        let data_dir = self.core.data_dir();
        let name = self.final_name();
        let mut file = SnapshotReceiver::open_partial(data_dir, &name, partial, start.offset)?;
        match self.copy_body(&mut file).await {
            Ok(len) => self.finish(file).await.map(|()| start.offset + len),
            Err(SaveError::Interrupted(error)) => {
                // No write may be in flight when the file is resumed or removed.
                file.sync().await?;
                Err(SaveError::Interrupted(error))
            }
            Err(error) => Err(error),
        }
    }

    /// Checks that the rest is still wanted, and that the file has the bytes before it.
    async fn verify_partial(&self, partial: &FileName, start: Position) -> Result<(), SaveError> {
        let is_deposed = self.core.with_node(|node| node.raft().term() > self.message.term);
        if is_deposed || self.is_obsolete() {
            return Err(SaveError::Failed("the snapshot is no longer needed".into()));
        }

        let checksum = checksum_of_partial(self.core.data_dir(), partial, start.offset).await?;
        if checksum != Some(start.checksum) {
            let reason = format!("{partial} lacks some of the first {} bytes", start.offset);
            return Err(SaveError::Failed(reason.into()));
        }
        Ok(())
    }

    /// Appends the request's part of the database to the file, and returns its length.
    async fn copy_body(&mut self, file: &mut SnapshotReceiver) -> Result<u64, SaveError> {
        let mut len = 0;
        let mut next = Some(std::mem::take(&mut self.first));

        while let Some(data) = next {
            file.write(&data).await?;
            len += data.len() as u64;
            next = self.next_data().await.map_err(SaveError::Interrupted)?;
        }
        Ok(len)
    }

    /// The next part of the body. A connection may break without either end noticing, so a silent
    /// request ends when it is obsolete, or after a while.
    async fn next_data(&mut self) -> Result<Option<Bytes>, Box<dyn Error>> {
        for _ in 0..IDLE_CHECKS_MAX {
            if let Ok(frame) = time::timeout(IDLE_CHECK_INTERVAL, self.body.frame()).await {
                return Ok(frame.transpose()?.map(|frame| frame.into_data().unwrap_or_default()));
            }
            if self.is_obsolete() {
                break;
            }
        }

        Err("the transfer has stalled".into())
    }

    async fn finish(&self, file: SnapshotReceiver) -> Result<(), SaveError> {
        let began = Instant::now();
        let name = self.final_name();
        let claims = &self.core.transport.database_claims;

        claims
            .claim(&self.core.reader(), &name)
            .map_err(|error| SaveError::Failed(error.into()))?;
        let finished = file.finish().await;
        claims.complete(&name, finished.is_ok());
        finished.map_err(SaveError::Failed)?;

        self.core.disk_metrics.received_sync.observe(began.elapsed());
        Ok(())
    }
}
