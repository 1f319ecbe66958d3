//! Sends a snapshot: its raft message and its database, in one POST. A large one is
//! [resumed](crate::peers::resumable) if the connection breaks.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Builder;
use norn_node::NodeInput;
use norn_raft::{Message, codec};
use norn_storage::FileName;

use super::{LocalMember, Transport, error_text, snapshot_index};
use crate::connections::dialer::{self, DialError};
use crate::connections::reply::{Body, BodyPart};
use crate::log::Value;
use crate::peers::export_reader::{ExportError, ExportReader};
use crate::peers::resend_buffer::ResendBuffer;
use crate::peers::resumable::{Position, TRANSFER_HEADER, TransferId, resume_timeout};
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task, time};

/// Delay between the parts of a snapshot under client load. It limits it to 200 MB/s, a small
/// share of this thread's capacity.
const PART_PAUSE: Duration = Duration::from_millis(1);
/// A request is aborted after this long without progress. The receiver may have lost power and
/// would never respond.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// A receiver reads its part again before it accepts the rest. It gets time to do so at this rate,
/// which is that of a slow network disk.
const VERIFIED_BYTES_PER_SECOND_MIN: u64 = 20_000_000;
/// Interval at which a member is asked whether it can resume.
const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Transport {
    pub fn send_snapshot(
        self: &Rc<Self>,
        local: &Rc<impl LocalMember + 'static>,
        message: Message,
        file: FileName,
    ) {
        let mut urls = Vec::new();
        if let Some(peer) = self.peers.borrow_mut().get_mut(&message.to.0) {
            urls.clone_from(&peer.urls);
            urls.rotate_left(peer.snapshots % peer.urls.len().max(1));
            peer.snapshots += 1;
        }

        let export = self.exports.open(local, file);
        let sender = SnapshotSender {
            transport: Rc::clone(self),
            local: Rc::clone(local),
            urls,
            message,
            buffer: RefCell::new(ResendBuffer::for_database(export.len())),
            export,
            sent_parts: Cell::new(0),
        };
        task::spawn_local(sender.run());
    }
}

struct SnapshotSender<L: LocalMember> {
    transport: Rc<Transport>,
    local: Rc<L>,
    urls: Vec<String>,
    message: Message,
    export: ExportReader<L>,
    /// `None` if the transfer is not resumable.
    buffer: RefCell<Option<ResendBuffer>>,
    /// Number of parts that connections have accepted, including repeated ones.
    sent_parts: Cell<u64>,
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Export(ExportError),
    #[error("{0}")]
    Peer(DialError),
}

/// The error of each URL that was tried.
struct Failures(Vec<(String, SendError)>);

impl fmt::Display for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("the member has no peer URL");
        }

        let each: Vec<String> =
            self.0.iter().map(|(url, error)| format!("{url}: {error}")).collect();
        f.write_str(&each.join("; "))
    }
}

impl<L: LocalMember> SnapshotSender<L> {
    async fn run(self) {
        let to = self.message.to.0;
        let len = self.export.len();
        let metrics = &self.transport.metrics;

        self.log_info("sending database snapshot", &[]);
        metrics.snapshot_send_started(to);
        let began = Instant::now();

        let result = self.transfer().await;
        let ok = result.is_ok();
        metrics.snapshot_sent(to, began.elapsed(), ok);

        match result {
            Ok(()) => {
                self.log_info("sent database snapshot", &[]);
                metrics.sent(to, usize::try_from(len).unwrap_or(usize::MAX));
            }
            Err(failures) => {
                let why = failures.to_string();
                let peer = format!("{to:x}");
                let fields = self.log_fields(&peer, &[("error", Value::Text(&why))]);
                self.local.log().warn("failed to send database snapshot", &fields);
                metrics.send_failed(to);
            }
        }
        self.local.enqueue(NodeInput::SnapshotSent { peer: to, is_ok: ok });
    }

    /// Tries each URL until one has taken some of the database.
    async fn transfer(&self) -> Result<(), Failures> {
        let mut failures = Vec::new();

        for url in self.urls.iter().take_while(|_| self.export.offset() == 0) {
            let id = self.buffer.borrow().is_some().then(|| TransferId(runtime::seed()));
            let mut request = dialer::request("POST", url, "/raft/snapshot");
            if let Some(id) = id {
                request = request.header(TRANSFER_HEADER, id.to_string());
            }

            let result = match (self.post(url, request).await, id) {
                (Err(SendError::Peer(error)), Some(id)) if self.start().offset > 0 => {
                    self.resume(id, error).await
                }
                (result, _) => result,
            };
            match result {
                Ok(()) => return Ok(()),
                Err(error) => failures.push((url.clone(), error)),
            }
        }

        Err(Failures(failures))
    }

    /// Continues a transfer that has failed with `error`, as long as it makes progress.
    async fn resume(&self, id: TransferId, mut error: DialError) -> Result<(), SendError> {
        let mut deadline = Instant::now() + resume_timeout();

        while let Some(url) = self.find_partial(id, deadline).await {
            let start = self.start();
            let cause = error.to_string();
            let offset = Value::Number(start.offset.cast_signed());
            self.log_info(
                "resuming database snapshot",
                &[("offset", offset), ("error", Value::Text(&cause))],
            );

            let request = start.add_headers(dialer::request("POST", url, &id.path()));
            error = match self.post(url, request).await {
                Err(SendError::Peer(error)) => error,
                result => return result,
            };

            if self.start() != start {
                deadline = Instant::now() + resume_timeout();
            }
        }

        Err(SendError::Peer(error))
    }

    /// Waits until the member is ready for the rest, and returns the URL at which it is. `None` if
    /// it has no part, has left the cluster, or has not responded in time.
    async fn find_partial(&self, id: TransferId, deadline: Instant) -> Option<&str> {
        for url in self.urls.iter().cycle() {
            time::sleep(RESUME_POLL_INTERVAL).await;
            if Instant::now() >= deadline || !self.transport.has_peer(self.message.to.0) {
                return None;
            }

            match self.transport.get(url, &id.path()).await {
                Ok((200, _)) => return Some(url),
                Ok((409 | 503, _)) | Err(_) => {}
                Ok(_) => return None,
            }
        }

        None
    }

    /// The position from which the next request sends the database.
    fn start(&self) -> Position {
        self.buffer.borrow().as_ref().map(ResendBuffer::start).unwrap_or_default()
    }

    /// Sends the message, and the database from [`SnapshotSender::start`] on.
    async fn post(&self, url: &str, request: Builder) -> Result<(), SendError> {
        let connected = self.transport.dialer.connect::<Body>(url).await;
        let mut connection = connected.map_err(SendError::Peer)?;

        let mut head = (codec::message_len(&self.message) as u64).to_be_bytes().to_vec();
        codec::encode_message_into(&self.message, &mut head);
        let offset = self.start().offset;
        let (parts, body) = mpsc::channel(4);
        // The length prevents the receiver from mistaking a truncated file for a complete one.
        let request = (self.transport.add_peer_headers(request))
            .header("Content-Type", "application/octet-stream")
            .header("Content-Length", head.len() as u64 + self.export.len() - offset)
            .body(Body::Stream(body))
            .map_err(|error| SendError::Peer(error.into()))?;

        let verification = Duration::from_secs(offset / VERIFIED_BYTES_PER_SECOND_MIN);
        let response = runtime::select! {
            response = connection.send_request(request) => response.map_err(DialError::from),
            error = self.feed(head.into(), parts) => return Err(SendError::Export(error)),
            () = self.wait_for_stall(verification) => Err("no progress".into()),
        };

        let response = response.map_err(SendError::Peer)?;
        let status = response.status().as_u16();
        if status == 204 {
            return Ok(());
        }
        let reason = error_text(response.into_body()).await;
        Err(SendError::Peer(format!("status {status}: {reason}").into()))
    }

    /// Writes a request's body. It ends only with an error: if the connection closes, the response
    /// tells why.
    async fn feed(&self, head: Bytes, body: mpsc::Sender<BodyPart>) -> ExportError {
        let mut parts = vec![head];
        parts.extend(self.buffer.borrow().iter().flat_map(ResendBuffer::parts));

        while !body.is_closed() {
            for part in parts {
                let _ = body.send(BodyPart::Raw(part)).await;
                self.sent_parts.set(self.sent_parts.get() + 1);
            }
            if self.local.is_asked() {
                time::sleep(PART_PAUSE).await;
            }
            // A failed request must not move the position from which the next one starts.
            if body.is_closed() {
                break;
            }

            parts = match self.export.read().await {
                Ok(Some(parts)) => parts,
                Ok(None) => break,
                Err(error) => return error,
            };
            if let Some(buffer) = self.buffer.borrow_mut().as_mut() {
                parts.iter().for_each(|part| buffer.push(part.clone()));
            }
        }

        drop(body);
        std::future::pending().await
    }

    async fn wait_for_stall(&self, grace_period: Duration) {
        time::sleep(grace_period).await;

        let mut before = None;
        while before.replace(self.sent_parts.get()) != Some(self.sent_parts.get()) {
            time::sleep(STALL_TIMEOUT).await;
        }
    }

    fn log_info(&self, text: &str, more: &[(&'static str, Value<'_>)]) {
        let peer = format!("{:x}", self.message.to.0);

        self.local.log().info(text, &self.log_fields(&peer, more));
    }

    fn log_fields<'a>(
        &self,
        peer: &'a str,
        more: &[(&'static str, Value<'a>)],
    ) -> Vec<(&'static str, Value<'a>)> {
        let common = [
            ("snapshot-index", Value::Number(snapshot_index(&self.message).cast_signed())),
            ("remote-peer-id", Value::Text(peer)),
            ("bytes", Value::Number(self.export.len().cast_signed())),
        ];

        [&common, more].concat()
    }
}
