//! Sending to other members, like etcd's package rafthttp. Each member opens two streams to every
//! other one, and reads raft messages from them. A message without a stream goes as a single POST.

mod snapshot_sender;
mod stream_reader;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use norn_go::urls::address;
use norn_node::{Member, NodeInput, SERVER_VERSION, parse_version};
use norn_raft::{Message, MessageKind, codec};

use self::stream_reader::StreamReader;
use super::clock_drift::ClockDriftLog;
use super::codec::{ChunkedBuffer, Encoder, StreamKind};
use super::database_claims::DatabaseClaims;
use super::encounters::Encounters;
use super::export_reader::ExportParts;
use super::keys::PeerKeys;
pub(crate) use super::local_member::LocalMember;
use super::pool::ConnectionPool;
use super::resumable::ACCEPTS_SEGMENTS;
use crate::connections::dialer::{self, Dialer};
use crate::connections::reply::BodyPart;
use crate::log::Log;
use crate::log::throttle::LogThrottle;
use crate::platform::runtime::sync::{Semaphore, mpsc};
use crate::platform::runtime::task::JoinHandle;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{task, time};
use crate::telemetry::metrics::NetworkMetrics;

/// Maximum number of chunks queued per stream. Each turn adds one, or more if there are many
/// entries. When the queue is full, messages are dropped and raft resends them.
pub(crate) const QUEUE_MAX: usize = 4096;
/// Maximum number of POSTs in flight to one member, as in etcd. Each uses its own connection, and
/// an unresponsive member blocks them for seconds. Raft resends messages that are dropped
/// meanwhile.
const POSTS_MAX: usize = 4;
/// Maximum number of messages queued for a POST, as in etcd. A member sends fewer than this before
/// its peer has opened the streams.
const WAITING_POSTS_MAX: usize = 64;
/// Maximum number of unknown senders that are remembered. Far more than ever join at once.
const UNKNOWN_PEERS_MAX: usize = 16;
/// Time after which a silent stream counts as broken.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two keep-alives. Three fit into [`READ_TIMEOUT`].
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(1_667);

/// Sends messages by POST to a member that has no open stream, like etcd's pipeline.
#[derive(Default)]
struct Pipeline {
    in_flight: Cell<usize>,
    waiting: RefCell<VecDeque<Message>>,
    /// Number of messages that the member has accepted.
    accepted: Cell<u64>,
    /// The last message's connection and its URL. With TLS, a new connection takes three round
    /// trips, which can be longer than an election.
    idle: RefCell<Option<(String, SendRequest<Full<Bytes>>)>>,
}

impl Pipeline {
    /// Keeps the connection for the next message. Returns whether the member accepted this message.
    fn finish_post(&self, url: &str, sender: SendRequest<Full<Bytes>>, status: StatusCode) -> bool {
        self.idle.replace(Some((url.to_owned(), sender)));
        let is_accepted = status == StatusCode::NO_CONTENT;
        if is_accepted {
            self.accepted.set(self.accepted.get() + 1);
        }
        is_accepted
    }
}

/// Time from the start of one attempt to open a stream to the start of the next.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);
const VERSION_POLL_INTERVAL: Duration = Duration::from_secs(4);
/// Time between two probes: a second less than [`READ_TIMEOUT`], as in etcd.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// Maximum number of snapshots that are received at once. A leader sends one at a time, but each of
/// its attempts leaves a blocked thread behind while this member's disk hangs.
const SNAPSHOT_RECEPTIONS_MAX: usize = 8;
/// Maximum number of requests to join that are checked at once, each with a connection of its own.
/// No cluster has that many members to add.
const JOIN_REQUESTS_MAX: usize = 8;
/// Maximum number of bytes read from the error body when a member rejects a request.
const ERROR_BODY_BYTES_MAX: usize = 1 << 10;
/// Oldest cluster version that we can talk to.
const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// etcd's log message for a new stream. Start scripts wait for it to tell whether a member still
/// belongs to its cluster.
pub(crate) const STREAM_ESTABLISHED: &str = "established TCP streaming connection with remote peer";

/// Header of a stream whose sender renews leases only with a recent confirmation of its leadership.
/// Only such a leader may be replaced before the election timeout.
pub(crate) const FAST_FAILOVER: &str = "X-Norn-Fast-Failover";

/// Header of a stream whose sender runs Norn, with its version.
pub(crate) const NORN_VERSION: &str = "X-Norn-Version";

/// The sending end of a stream that a peer has opened.
struct StreamWriter {
    parts: mpsc::Sender<BodyPart>,
    encoder: Encoder,
    /// The messages of the current turn. It is empty between turns.
    encoded: ChunkedBuffer,
    /// Whether the stream is known to lead to the member.
    is_proved: bool,
}

impl StreamWriter {
    /// Passes the encoded messages to the connection. Returns whether it has accepted all of them.
    fn queue_encoded(&mut self) -> bool {
        self.encoded.drain().all(|chunk| self.parts.try_send(BodyPart::Raw(chunk)).is_ok())
    }
}

struct Peer {
    urls: Vec<String>,
    /// The URLs in the peer's last request. They may be newer than those in the local log.
    announced_urls: Vec<String>,
    writers: BTreeMap<StreamKind, StreamWriter>,
    /// Tasks that read the member's streams, and the task that probes it.
    readers: Vec<JoinHandle<()>>,
    pipeline: Rc<Pipeline>,
    /// Number of snapshots that were started. Each snapshot begins with another URL, because a
    /// failed transfer cannot read its database again to try the next URL.
    snapshots: usize,
}

impl Peer {
    /// An outgoing stream may rest on the proof that an address leads to the member. So the streams
    /// are closed if an address is withdrawn, and the member must open them again.
    fn set_urls(&mut self, urls: Vec<String>) {
        let is_kept = |old: &String| urls.iter().any(|new| address(new) == address(old));
        if !self.urls.iter().all(is_kept) {
            self.writers.clear();
        }

        self.urls = urls;
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        for reader in &self.readers {
            reader.abort();
        }
    }
}

pub(crate) struct Transport {
    pub metrics: NetworkMetrics,
    pub dialer: Dialer,
    pub(crate) keys: PeerKeys,
    pub(super) pool: ConnectionPool,
    pub(crate) exports: Rc<ExportParts>,
    /// A permit for each snapshot that is being received.
    pub(crate) snapshot_receptions: Semaphore,
    pub(crate) database_claims: DatabaseClaims,
    /// Whether this member asks leaders to send a large snapshot as segments.
    pub(crate) accepts_segments: Cell<bool>,
    /// A permit for each request to join that is being checked.
    pub(crate) join_requests: Semaphore,
    pub(crate) encounters: Encounters,
    id: Cell<u64>,
    cluster_id: Cell<u64>,
    /// The local member's peer URLs, sent to peers so that they can reach it.
    pub(crate) urls: Vec<String>,
    peers: RefCell<BTreeMap<u64, Peer>>,
    /// Members of the cluster being joined. Used until the local log contains the membership.
    remotes: RefCell<BTreeMap<u64, Vec<String>>>,
    removed: RefCell<BTreeSet<u64>>,
    /// Senders that belong to the cluster but are not in the local log yet, because they joined
    /// while this member was down. One of them may be the leader, and without responding to it this
    /// member would never learn of them.
    unknown_peers: RefCell<BTreeMap<u64, UnknownPeer>>,
    /// Throttles repeated log lines about streams that cannot be opened.
    dial_errors: LogThrottle,
}

struct UnknownPeer {
    urls: Vec<String>,
    pipeline: Rc<Pipeline>,
}

impl Transport {
    pub(crate) fn new(urls: Vec<String>, dialer: Dialer, keys: PeerKeys) -> Rc<Transport> {
        Rc::new(Transport {
            metrics: NetworkMetrics::default(),
            dialer,
            keys,
            pool: ConnectionPool::default(),
            exports: Rc::default(),
            snapshot_receptions: Semaphore::new(SNAPSHOT_RECEPTIONS_MAX),
            database_claims: DatabaseClaims::default(),
            accepts_segments: Cell::new(false),
            join_requests: Semaphore::new(JOIN_REQUESTS_MAX),
            encounters: Encounters::default(),
            id: Cell::new(0),
            cluster_id: Cell::new(0),
            urls,
            peers: RefCell::default(),
            remotes: RefCell::default(),
            removed: RefCell::default(),
            unknown_peers: RefCell::default(),
            dial_errors: LogThrottle::default(),
        })
    }

    pub(crate) fn set_identity(&self, id: u64, cluster_id: u64, remotes: &[Member]) {
        self.id.set(id);
        self.cluster_id.set(cluster_id);
        self.dialer.announce_cluster(cluster_id);

        let others = remotes.iter().filter(|member| member.id != id);
        self.remotes
            .borrow_mut()
            .extend(others.map(|member| (member.id, member.peer_urls.clone())));
    }

    pub(crate) fn id(&self) -> u64 {
        self.id.get()
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.cluster_id.get()
    }

    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.borrow().contains(&id)
    }

    pub(crate) fn has_peer(&self, id: u64) -> bool {
        self.peers.borrow().contains_key(&id)
    }

    pub(crate) fn peer_ids(&self) -> Vec<u64> {
        self.peers.borrow().keys().copied().collect()
    }

    /// The URLs that the cluster has recorded for a peer, and not those that a request claims.
    pub(crate) fn registered_urls(&self, id: u64) -> Vec<String> {
        self.peers.borrow().get(&id).map(|peer| peer.urls.clone()).unwrap_or_default()
    }

    /// Attempts to reach a peer go through its registered URLs in turn.
    fn url_for_attempt(&self, id: u64, attempt: usize) -> Option<String> {
        let urls = self.registered_urls(id);

        urls.get(attempt.checked_rem(urls.len())?).cloned()
    }

    pub(crate) fn set_members(
        self: &Rc<Self>,
        local: &Rc<impl LocalMember + 'static>,
        members: Vec<Member>,
        removed: Vec<u64>,
    ) {
        self.removed.borrow_mut().extend(removed);

        let mut wanted: BTreeMap<u64, Vec<String>> = self.remotes.borrow().clone();
        wanted.extend(members.into_iter().map(|member| (member.id, member.peer_urls)));
        wanted.retain(|id, _| *id != self.id() && !self.is_removed(*id));

        let mut peers = self.peers.borrow_mut();
        self.unknown_peers
            .borrow_mut()
            .retain(|id, _| !wanted.contains_key(id) && !self.is_removed(*id));

        // Dropping a peer stops its tasks.
        peers.retain(|id, _| wanted.contains_key(id));

        for (id, urls) in wanted {
            peers.entry(id).or_insert_with(|| self.start_peer(local, id)).set_urls(urls);
        }
    }

    /// Starts the tasks that read a member's two streams, and the task that probes the member.
    fn start_peer(self: &Rc<Self>, local: &Rc<impl LocalMember + 'static>, id: u64) -> Peer {
        let live_streams = Rc::new(Cell::new(0));
        let mut readers = Vec::new();
        for kind in [StreamKind::MsgApp, StreamKind::Message] {
            let reader = StreamReader {
                transport: Rc::clone(self),
                local: Rc::clone(local),
                peer: id,
                kind,
                live_streams: Rc::clone(&live_streams),
            };
            readers.push(task::spawn_local(reader.run()));
        }
        readers.push(task::spawn_local(Rc::clone(self).probe(Rc::clone(local), id)));

        Peer {
            urls: Vec::new(),
            announced_urls: Vec::new(),
            writers: BTreeMap::new(),
            readers,
            pipeline: Rc::default(),
            snapshots: 0,
        }
    }

    /// Remembers the ID and URLs of a request's sender.
    pub(crate) fn add_unknown_peer(&self, from: u64, urls: &str) {
        let urls = urls.split(',').map(str::to_owned).collect();
        if let Some(peer) = self.peers.borrow_mut().get_mut(&from) {
            peer.announced_urls = urls;
            return;
        }

        let mut unknown_peers = self.unknown_peers.borrow_mut();
        if from == self.id() || self.is_removed(from) || unknown_peers.len() >= UNKNOWN_PEERS_MAX {
            return;
        }
        unknown_peers.entry(from).or_insert_with(|| UnknownPeer { urls, pipeline: Rc::default() });
    }

    /// Logs that the member `from` has mistaken this member for the member `to`.
    pub(crate) fn log_id_mismatch(&self, log: &Log, from: u64, to: &str) {
        let local = format!("{:x}", self.id());
        let from = format!("{from:x}");
        if self.dial_errors.count("ID mismatch", &from).is_some() {
            let fields = [
                ("local-member-id", (&local).into()),
                ("remote-peer-id-from", (&from).into()),
                ("remote-peer-id-header", to.into()),
            ];
            log.warn("ignored streaming request; ID mismatch", &fields);
        }
    }

    /// Logs that a request for the stream of the member `from` is refused. Repeats are counted.
    pub(crate) fn log_refused_stream(&self, log: &Log, from: u64, reason: &str) {
        let from = format!("{from:x}");
        if self.dial_errors.count("refused stream", &from).is_some() {
            let fields = [("remote-peer-id", (&from).into()), ("reason", reason.into())];
            log.warn("refused a streaming request", &fields);
        }
    }

    /// Creates the outgoing stream that a peer has requested.
    pub(crate) fn attach(
        &self,
        peer: u64,
        kind: StreamKind,
        is_proved: bool,
    ) -> Option<mpsc::Receiver<BodyPart>> {
        let mut peers = self.peers.borrow_mut();
        let peer = peers.get_mut(&peer)?;

        let (parts, receiver) = mpsc::channel(QUEUE_MAX);
        let encoder = Encoder::new(kind);
        let encoded = ChunkedBuffer::default();
        peer.writers.insert(kind, StreamWriter { parts, encoder, encoded, is_proved });
        Some(receiver)
    }

    pub(crate) fn serves_stream_to(&self, peer: u64) -> bool {
        self.peers.borrow().get(&peer).is_some_and(|peer| !peer.writers.is_empty())
    }

    /// The peers with an outgoing stream that may not lead to them.
    pub(crate) fn unproved_peers(&self) -> Vec<u64> {
        let is_unproved = |peer: &Peer| peer.writers.values().any(|writer| !writer.is_proved);

        self.peers
            .borrow()
            .iter()
            .filter(|(_, peer)| is_unproved(peer))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Closes the outgoing streams that may not lead to their member.
    pub(crate) fn close_unproved_streams(&self) {
        for peer in self.peers.borrow_mut().values_mut() {
            peer.writers.retain(|_, writer| writer.is_proved);
        }
    }

    /// Closes the outgoing streams to a peer. Messages are posted until it opens new ones.
    fn detach(&self, peer: u64) {
        if let Some(peer) = self.peers.borrow_mut().get_mut(&peer) {
            peer.writers.clear();
        }
    }

    /// Completes when the connections that a peer has opened to this member are closed. They break
    /// when its process ends, but not when a proxy in front of it restarts.
    async fn wait_for_writers_closed(&self, peer: u64) {
        let senders: Vec<_> = match self.peers.borrow().get(&peer) {
            Some(peer) => peer.writers.values().map(|writer| writer.parts.clone()).collect(),
            None => Vec::new(),
        };

        for sender in senders {
            sender.closed().await;
        }
    }

    /// All known URLs by peer, including senders that are not in the local log.
    pub(crate) fn peer_urls(&self) -> BTreeMap<u64, BTreeSet<String>> {
        let mut urls_by_peer = BTreeMap::new();
        for (id, peer) in self.peers.borrow().iter() {
            urls_by_peer
                .insert(*id, peer.urls.iter().chain(&peer.announced_urls).cloned().collect());
        }
        for (id, peer) in self.unknown_peers.borrow().iter() {
            urls_by_peer.insert(*id, peer.urls.iter().cloned().collect());
        }

        urls_by_peer
    }

    /// Logs that a message to or from `peer` is dropped. Repeats are counted.
    pub(crate) fn log_drop(&self, log: &Log, peer: u64, reason: &str) {
        let Some(repeated) = self.dial_errors.count("dropped", reason) else { return };
        let peer = format!("{peer:x}");
        let count = repeated.saturating_add(1).cast_signed();

        let fields = [
            ("reason", reason.into()),
            ("remote-peer-id", (&peer).into()),
            ("count", count.into()),
        ];
        log.warn("dropped a raft message", &fields);
    }

    /// Records that messages to a peer were lost. Raft sends them again.
    fn on_send_failed(&self, local: &impl LocalMember, peer: u64, reason: &str) {
        self.metrics.send_failed(peer);
        self.log_drop(local.log(), peer, reason);
        local.enqueue(NodeInput::PeerUnreachable { peer });
    }

    /// Sends the messages of one turn.
    pub(crate) fn send(
        self: &Rc<Self>,
        local: &Rc<impl LocalMember + 'static>,
        messages: Vec<Message>,
    ) {
        let mut peers = self.peers.borrow_mut();

        // Encode the messages by stream. Those without a stream are posted.
        for message in messages {
            let to = message.to.0;
            let Some(peer) = peers.get_mut(&to) else {
                match self.unknown_peers.borrow().get(&to) {
                    Some(unknown) => self.post(local, &unknown.urls, &unknown.pipeline, message),
                    None => self.log_drop(local.log(), to, "the recipient's URLs are not known"),
                }
                continue;
            };

            let is_append = message.kind == MessageKind::App;
            let kind = if is_append && peer.writers.contains_key(&StreamKind::MsgApp) {
                StreamKind::MsgApp
            } else {
                StreamKind::Message
            };
            match peer.writers.get_mut(&kind) {
                Some(writer) => writer.encoder.encode(&message, &mut writer.encoded),
                None => self.post(local, &peer.urls, &peer.pipeline, message),
            }
        }

        // Queue each stream's bytes.
        for (to, peer) in peers.iter_mut() {
            peer.writers.retain(|_, writer| {
                let len = writer.encoded.len();
                if len == 0 {
                    return true;
                }

                // If the queue is full or closed, the decoder is now out of sync with the encoder,
                // so the peer has to open a new stream.
                let is_queued = writer.queue_encoded();
                if is_queued {
                    self.metrics.sent(*to, len);
                } else {
                    self.on_send_failed(&**local, *to, "the stream to the peer is full or closed");
                }
                is_queued
            });
        }
    }

    /// Sends a message in a POST of its own. Up to [`POSTS_MAX`] tasks drain the pipeline's queue.
    fn post(
        self: &Rc<Self>,
        local: &Rc<impl LocalMember + 'static>,
        urls: &[String],
        pipeline: &Rc<Pipeline>,
        message: Message,
    ) {
        let to = message.to.0;
        if pipeline.in_flight.get() >= POSTS_MAX {
            // Queue the message, because raft does not resend proposals. A lost one would keep its
            // client waiting until the request times out.
            let mut waiting = pipeline.waiting.borrow_mut();
            if waiting.len() < WAITING_POSTS_MAX {
                waiting.push_back(message);
                return;
            }
            drop(waiting);
            self.on_send_failed(&**local, to, "too many messages wait for the peer");
            return;
        }

        pipeline.in_flight.set(pipeline.in_flight.get() + 1);
        let pipeline = Rc::clone(pipeline);
        let transport = Rc::clone(self);
        let local = Rc::clone(local);
        let urls = urls.to_vec();

        task::spawn_local(async move {
            let mut next = Some(message);
            while let Some(message) = next {
                let mut body = Vec::new();
                codec::encode_message_into(&message, &mut body);
                let len = body.len();

                let accepted_before = pipeline.accepted.get();
                let is_proposal = message.kind == MessageKind::Prop;
                if transport.try_post(&urls, &pipeline, body.into(), is_proposal).await {
                    transport.metrics.sent(to, len);
                } else {
                    // The queued messages would fail too, unless the member has accepted others in
                    // the meantime.
                    let is_silent = pipeline.accepted.get() == accepted_before;
                    let queued = if is_silent { pipeline.waiting.take().len() } else { 0 };
                    for _ in 0..queued {
                        transport.metrics.send_failed(to);
                    }
                    transport.on_send_failed(&*local, to, "the peer did not accept a POST");
                }

                next = pipeline.waiting.borrow_mut().pop_front();
            }
            pipeline.in_flight.set(pipeline.in_flight.get() - 1);
        });
    }

    /// Posts a message, reusing the previous connection if possible. The next URL is tried only if
    /// nothing was sent, because a proposal that arrives twice is applied twice. Proposals always
    /// get a new connection: a restarted member resets the old one, and nothing would resend the
    /// proposal.
    async fn try_post(
        &self,
        urls: &[String],
        pipeline: &Pipeline,
        body: Bytes,
        is_proposal: bool,
    ) -> bool {
        let request = |url: &str| {
            self.add_peer_headers(dialer::request("POST", url, "/raft"))
                .header("Content-Type", "application/protobuf")
                .body(Full::new(body.clone()))
        };

        let sent = async {
            if !is_proposal
                && let Some((url, mut sender)) = pipeline.idle.take()
                && sender.ready().await.is_ok()
                && let Ok(request) = request(&url)
            {
                match sender.try_send_request(request).await {
                    Ok(response) => return pipeline.finish_post(&url, sender, response.status()),
                    // The member had closed the connection and has not seen the message.
                    Err(error) if error.message().is_some() => {}
                    Err(_) => return false,
                }
            }

            for url in urls {
                // A URL may contain characters that are invalid in a header.
                let Ok(request) = request(url) else { continue };
                let Ok(mut sender) = self.dialer.connect(url).await else { continue };
                let response = sender.send_request(request).await;
                return response
                    .is_ok_and(|response| pipeline.finish_post(url, sender, response.status()));
            }
            false
        };
        time::timeout(READ_TIMEOUT, sent).await.unwrap_or(false)
    }

    /// Adds the headers that all requests between members have.
    fn add_peer_headers(&self, request: http::request::Builder) -> http::request::Builder {
        let request = if self.accepts_segments.get() {
            request.header(ACCEPTS_SEGMENTS, "1")
        } else {
            request
        };

        request
            .header("X-Server-From", format!("{:x}", self.id()))
            .header("X-Server-Version", SERVER_VERSION)
            .header("X-Min-Cluster-Version", MIN_CLUSTER_VERSION)
            .header(dialer::CLUSTER_ID, format!("{:x}", self.cluster_id()))
            .header("X-PeerURLs", self.urls.join(","))
    }

    /// Sends keep-alives, so that idle streams stay open.
    pub(crate) async fn keep_alive(self: Rc<Self>) {
        loop {
            time::sleep(KEEP_ALIVE_INTERVAL).await;
            self.pool.close_idle();
            for peer in self.peers.borrow_mut().values_mut() {
                peer.writers.retain(|kind, writer| {
                    writer.parts.try_send(BodyPart::Raw(kind.keep_alive())).is_ok()
                });
            }

            if self.keys.forget_absent_etcds(Instant::now(), |peer| self.serves_stream_to(peer)) {
                // After a failure, the next start forgets them again.
                let transport = Rc::clone(&self);
                task::spawn_local(async move { transport.keys.file.save().await.is_ok() });
            }
        }
    }

    /// Probes a member for as long as it is a peer. Records the round-trip time, and compares the
    /// clocks.
    async fn probe(self: Rc<Self>, local: Rc<impl LocalMember>, peer: u64) {
        let drift = ClockDriftLog::new(peer);

        for attempt in 0..=usize::MAX {
            time::sleep(PROBE_INTERVAL).await;
            let Some(url) = self.url_for_attempt(peer, attempt) else { continue };

            let began = Instant::now();
            if let Ok((200, body)) = self.get(&url, "/raft/probing").await {
                self.metrics.record_round_trip(peer, began.elapsed());
                drift.observe(local.log(), &body, time::unix(), began.elapsed());
            }
        }
    }

    /// Polls the other members for their versions. The leader derives the cluster version from
    /// them.
    pub(crate) async fn poll_versions(self: Rc<Self>, local: Rc<impl LocalMember>) {
        loop {
            let peers: Vec<(u64, Vec<String>)> =
                self.peers.borrow().iter().map(|(id, peer)| (*id, peer.urls.clone())).collect();
            for (id, urls) in peers {
                let mut version = None;
                for url in urls {
                    if let Ok((200, body)) = self.get(&url, "/version").await {
                        version = server_version(&body);
                        break;
                    }
                }
                local.enqueue(NodeInput::PeerVersion { peer: id, version });
            }

            let pause =
                if local.knows_cluster_version() { VERSION_POLL_INTERVAL } else { REDIAL_INTERVAL };
            time::sleep(pause).await;
        }
    }
}

/// Reads the reason from the body of an error response.
async fn error_text(body: Incoming) -> String {
    let body = http_body_util::Limited::new(body, ERROR_BODY_BYTES_MAX).collect();
    let body = time::timeout(READ_TIMEOUT, body).await.ok().and_then(Result::ok);
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    String::from_utf8_lossy(&body).trim_end().to_owned()
}

pub(crate) fn snapshot_index(message: &Message) -> u64 {
    message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index.0)
}

pub(crate) fn server_version(body: &[u8]) -> Option<(u64, u64)> {
    let json: serde_json::Value = serde_json::from_slice(body).ok()?;
    parse_version(json.get("etcdserver")?.as_str()?)
}

/// Formats an error followed by its causes.
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
    // Some errors repeat the text of their cause.
    texts.dedup_by(|cause, error| error.contains(&**cause));
    texts.join(": ")
}

pub(crate) fn hex_header(id: u64) -> HeaderValue {
    HeaderValue::from_str(&format!("{id:x}")).expect("hex digits are a header value")
}
