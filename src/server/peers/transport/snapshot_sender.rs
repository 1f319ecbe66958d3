//! Sends a snapshot: its raft message and its database, in one POST. A snapshot that consists of
//! segments is [resumed](crate::peers::resumable) if the connection breaks.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::NodeInput;
use norn_raft::{Message, codec};
use norn_storage::FileName;
use norn_storage::revlog::{ResendBuffer, SegmentList, TransferId};

use super::{LocalMember, Transport, error_text, snapshot_index};
use crate::connections::dialer::{self, DialError};
use crate::connections::reply::{Body, BodyPart};
use crate::log::Value;
use crate::peers::export_reader::{ExportError, ExportReader};
use crate::peers::resumable::{self, resume_timeout};
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task, time};

/// Length of the pauses in a transfer under client load.
const PAUSE: Duration = Duration::from_millis(1);
/// A database pauses after each part, which limits it to 200 MB/s, a small share of this thread's
/// capacity. Segments cost less to encode, and their cluster lacks a member for longer, so they
/// pause only after this many bytes.
const SEGMENT_BYTES_PER_PAUSE: u64 = 2 << 20;
/// A request is aborted after this long without progress. The receiver may have lost power and
/// would never respond. etcd notices that after 30 s, with a TCP keepalive.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// A receiver reads its part again before it accepts the rest. It gets time to do so at this rate,
/// which is that of a slow network disk.
const VERIFIED_BYTES_PER_SECOND_MIN: u64 = 20_000_000;
/// Failed attempts in a row that still restart the timeout for resuming. The limit keeps a member
/// that always fails from blocking the leader's collector for good.
const RENEWALS_WITHOUT_PROGRESS_MAX: u32 = 3;
/// Interval at which a member is asked whether it can resume.
const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between two queries for an acknowledgement doubles from the first value to the second.
const INITIAL_ACKNOWLEDGEMENT_BACKOFF: Duration = Duration::from_millis(2);
const ACKNOWLEDGEMENT_BACKOFF_MAX: Duration = Duration::from_millis(250);

impl Transport {
    pub(crate) fn send_snapshot(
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
            segments: export.segments(),
            buffer: RefCell::default(),
            export,
            progressed_at: Cell::new(Instant::now()),
            reported_offset: Cell::new(None),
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
    /// `None` for a database.
    segments: Option<SegmentList>,
    /// The bytes to resend. It stays empty for a database, whose transfer is not resumable.
    buffer: RefCell<ResendBuffer>,
    /// When a connection last accepted a part, or the member reported a new offset.
    progressed_at: Cell<Instant>,
    /// The offset in the member's last acknowledgement. `None` until it has sent one.
    reported_offset: Cell<Option<u64>>,
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Export(ExportError),
    #[error("{0}")]
    Peer(DialError),
    #[error("a majority contradicts its data")]
    Contradicted,
}

/// The error of each URL that was tried.
struct Failures(Vec<(String, SendError)>);

impl fmt::Display for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("the member has no peer URL");
        }

        let texts: Vec<String> =
            self.0.iter().map(|(url, error)| format!("{url}: {error}")).collect();
        f.write_str(&texts.join("; "))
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

        // A leader that was elected again would take this for the result of its new transfer, and
        // would start another one beside it.
        if self.local.has_left_term(self.message.term) {
            return;
        }
        self.local.enqueue(NodeInput::SnapshotSent { peer: to, is_ok: ok });
    }

    /// Tries each URL in turn. It stops once a part of the export has been read, because the export
    /// cannot be read again.
    async fn transfer(&self) -> Result<(), Failures> {
        if !self.local.prepare_to_send_store().await {
            return Err(Failures(vec![("this member".to_owned(), SendError::Contradicted)]));
        }
        self.progressed_at.set(Instant::now());

        let mut failures = Vec::new();
        for url in self.urls.iter().take_while(|_| self.export.offset() == 0) {
            let result = match (self.post(url).await, &self.segments) {
                (Err(SendError::Peer(error)), Some(list)) if self.start_offset() > 0 => {
                    self.resume(list.id(), error).await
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
        let mut attempts_without_progress = 0;

        while let Some(url) = self.find_partial(id, deadline).await {
            let start = self.start_offset();
            let cause = error.to_string();
            let offset = Value::Number(start.cast_signed());
            self.log_info(
                "resuming database snapshot",
                &[("offset", offset), ("error", Value::Text(&cause))],
            );

            error = match self.post(url).await {
                Err(SendError::Peer(error)) => error,
                result => return result,
            };

            // An attempt can outlast the deadline without progress, while the member verifies.
            attempts_without_progress =
                if self.start_offset() == start { attempts_without_progress + 1 } else { 0 };
            if attempts_without_progress <= RENEWALS_WITHOUT_PROGRESS_MAX {
                deadline = Instant::now() + resume_timeout();
            }
        }

        Err(SendError::Peer(error))
    }

    /// Waits until the member is ready for the rest of the transfer, and returns the URL that says
    /// so. Returns `None` if the member has no part of it, has left the cluster, or has not
    /// responded in time, and if the sender's term has ended.
    async fn find_partial(&self, id: TransferId, deadline: Instant) -> Option<&str> {
        for url in self.urls.iter().cycle() {
            time::sleep(RESUME_POLL_INTERVAL).await;
            let is_needed = self.transport.has_peer(self.message.to.0)
                && !self.local.has_left_term(self.message.term);
            if !is_needed || Instant::now() >= deadline {
                return None;
            }

            match self.transport.get(url, &resumable::path(id)).await {
                Ok((200, body)) => {
                    self.record_acknowledgement(&body);
                    return Some(url);
                }
                Ok((202 | 409 | 500..=599, _)) | Err(_) => {}
                Ok(_) => return None,
            }
        }

        None
    }

    /// Takes note of the offset in the body of a response, if it has one.
    fn record_acknowledgement(&self, body: &[u8]) {
        let Some(offset) = resumable::parse_acknowledgement(body) else { return };
        self.buffer.borrow_mut().acknowledge(offset);

        if self.reported_offset.replace(Some(offset)) != Some(offset) {
            self.progressed_at.set(Instant::now());
        }
    }

    /// Asks the member how much of a resumable transfer it has.
    async fn query_acknowledgement(&self, url: &str) {
        let Some(list) = &self.segments else { return };

        let path = resumable::path(list.id());
        if let Ok((_, response)) = self.transport.get_pooled(url, &path).await {
            self.record_acknowledgement(&response);
        }
    }

    /// Waits until the member has acknowledged enough for another part, or the request has ended.
    async fn wait_for_window(&self, url: &str, body: &mpsc::Sender<BodyPart>) {
        let is_resumable = self.segments.is_some();
        let is_blocked = || is_resumable && self.buffer.borrow().is_full() && !body.is_closed();
        let mut backoff = INITIAL_ACKNOWLEDGEMENT_BACKOFF;

        while is_blocked() {
            self.query_acknowledgement(url).await;

            // The member runs Norn 0.4, or a proxy passes on the request only once it is complete.
            if self.reported_offset.get().is_none() {
                self.buffer.borrow_mut().assume_received();
            }

            if is_blocked() {
                time::sleep(backoff).await;
                backoff = (backoff * 2).min(ACKNOWLEDGEMENT_BACKOFF_MAX);
            }
        }
    }

    /// The offset from which the next request sends the export.
    fn start_offset(&self) -> u64 {
        self.buffer.borrow().start().offset
    }

    /// Sends the message, and the export from [`SnapshotSender::start_offset`] on.
    async fn post(&self, url: &str) -> Result<(), SendError> {
        let connected = self.transport.dialer.connect::<Body>(url).await;
        let mut connection = connected.map_err(SendError::Peer)?;

        let mut head = (codec::message_len(&self.message) as u64).to_be_bytes().to_vec();
        codec::encode_message_into(&self.message, &mut head);

        let start = self.buffer.borrow().start();
        let mut rest_len = self.export.len() - start.offset;
        let request = match &self.segments {
            None => dialer::request("POST", url, "/raft/snapshot"),
            Some(list) => {
                let encoded = list.encode();
                head.extend_from_slice(&(encoded.len() as u64).to_be_bytes());
                head.extend_from_slice(&encoded);
                rest_len += start.trailer().len() as u64;

                let request = dialer::request("POST", url, &resumable::path(list.id()));
                resumable::add_position(request, start)
            }
        };

        // The length prevents the receiver from mistaking a truncated file for a complete one.
        let (parts, body) = mpsc::channel(4);
        let request = (self.transport.add_peer_headers(request))
            .header("Content-Type", "application/octet-stream")
            .header("Content-Length", head.len() as u64 + rest_len)
            .body(Body::Stream(body))
            .map_err(|error| SendError::Peer(error.into()))?;

        let verification = Duration::from_secs(start.offset / VERIFIED_BYTES_PER_SECOND_MIN);
        let response = runtime::select! {
            response = connection.send_request(request) => response.map_err(DialError::from),
            error = self.feed(url, head.into(), parts) => return Err(SendError::Export(error)),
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

    /// Writes a request's body. Returns only if the export fails. If the connection closes instead,
    /// the response tells why.
    async fn feed(&self, url: &str, head: Bytes, body: mpsc::Sender<BodyPart>) -> ExportError {
        let mut parts = vec![head];
        parts.extend(self.buffer.borrow().parts());
        let mut paused_at = self.export.offset();

        while !body.is_closed() {
            // A send fails only if the body is closed, which ends this loop.
            for part in parts {
                let _ = body.send(BodyPart::Raw(part)).await;
                self.progressed_at.set(Instant::now());
            }

            let is_pause_due = self.segments.is_none()
                || self.export.offset() - paused_at >= SEGMENT_BYTES_PER_PAUSE;
            if is_pause_due && self.local.is_under_load() {
                paused_at = self.export.offset();
                time::sleep(PAUSE).await;
            }

            self.wait_for_window(url, &body).await;
            if body.is_closed() {
                break;
            }
            parts = match self.export.read().await {
                Ok(Some(parts)) => parts,
                Ok(None) => break,
                Err(error) => return error,
            };
            if self.segments.is_some() {
                let mut buffer = self.buffer.borrow_mut();
                for part in &parts {
                    buffer.push(part.clone());
                }
            }
        }

        if self.segments.is_some() {
            let trailer = self.buffer.borrow().end().trailer();
            let _ = body.send(BodyPart::Raw(Bytes::copy_from_slice(&trailer))).await;
        }
        drop(body);

        // A proxy may hold the rest for long, and the member's progress keeps the request alive.
        loop {
            time::sleep(STALL_TIMEOUT / 4).await;
            self.query_acknowledgement(url).await;
        }
    }

    /// Completes when there has been no progress for [`STALL_TIMEOUT`], after the grace period.
    /// That period ends early once the member accepts new bytes, because it has verified its part
    /// then.
    async fn wait_for_stall(&self, grace_period: Duration) {
        let began = Instant::now();
        let grace_end = began + grace_period;
        let resumed_at = self.start_offset();

        loop {
            let may_be_verifying = self.start_offset() == resumed_at;
            let earliest = if may_be_verifying { grace_end } else { began };
            let deadline = self.progressed_at.get().max(earliest) + STALL_TIMEOUT;

            let now = Instant::now();
            if now >= deadline {
                return;
            }
            // The deadline comes sooner if the grace period ends early.
            time::sleep((deadline - now).min(STALL_TIMEOUT)).await;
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
