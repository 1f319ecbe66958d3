//! Reads the raft messages of one stream from a peer, and reports whether the peer is active.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{self, Either};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use norn_node::{NodeInput, parse_version};
use norn_raft::{MessageKind, NodeId};

use super::{
    FAST_FAILOVER, LocalMember, NORN_VERSION, READ_TIMEOUT, REDIAL_INTERVAL, STREAM_ESTABLISHED,
    Transport, error_chain, error_text,
};
use crate::connections::dialer;
use crate::connections::nonces::NONCE_HEADER;
use crate::log::{Level, Value};
use crate::peers::codec::{Decoder, StreamDecodeError, StreamKind};
use crate::peers::keys::SIGNATURE_HEADER;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, time};

/// Minimum time between two reports that part of an append has arrived: half a default heartbeat.
const PARTIAL_APPEND_INTERVAL: Duration = Duration::from_millis(50);

/// Opens one kind of stream to one member, and opens it again whenever it breaks.
pub(super) struct StreamReader<L> {
    pub(super) transport: Rc<Transport>,
    pub(super) local: Rc<L>,
    pub(super) peer: u64,
    pub(super) kind: StreamKind,
    pub(super) live_streams: Rc<Cell<usize>>,
}

impl<L: LocalMember> StreamReader<L> {
    pub(super) async fn run(self) {
        let mut attempt = 0;
        // After a stream broke, this is the number of URLs that must still fail before the peer is
        // reported as down. It is `None` after that report, or if the peer does not allow a fast
        // failover.
        let mut urls_left = None;

        loop {
            // The delay counts from the start of the attempt, so a stream that breaks later is
            // reopened immediately. The stream may have been closed because this member was
            // removed. The member learns that only from a new attempt, and its clients wait until
            // then.
            let mut pause = pin!(time::sleep(REDIAL_INTERVAL));
            let url = self.transport.url_for_attempt(self.peer, attempt);
            attempt += 1;
            if let Some(url) = &url {
                match self.open(url).await {
                    Ok(response) => {
                        let may_fail_over = response.headers().contains_key(FAST_FAILOVER);
                        let runs_norn = response.headers().contains_key(NORN_VERSION);
                        self.local.enqueue(NodeInput::PeerRunsNorn { peer: self.peer, runs_norn });
                        self.log_stream(Level::Info, STREAM_ESTABLISHED, None);
                        let error = match self.read(response.into_body()).await {
                            Ok(()) => "EOF".to_owned(),
                            Err(error) => error_chain(&*error),
                        };
                        let text = "lost TCP streaming connection with remote peer";
                        self.log_stream(Level::Warn, text, Some(&error));
                        if !runs_norn {
                            self.transport.keys.on_stream_of_etcd_ended(self.peer);
                        }

                        let urls = self.transport.registered_urls(self.peer);
                        urls_left = may_fail_over.then_some(urls.len());
                    }
                    Err(error) => {
                        self.log_dial_error(url, &error_chain(&*error));
                        urls_left = urls_left.map(|left| left.saturating_sub(1));
                        match urls_left {
                            // The next URL is tried without a pause.
                            Some(1..) => continue,
                            // While the other stream is open, its reader will report.
                            Some(0) if self.live_streams.get() == 0 => runtime::select! {
                                () = self.transport.wait_for_writers_closed(self.peer) => {
                                    self.local.enqueue(NodeInput::PeerDown { peer: self.peer });
                                    urls_left = None;
                                }
                                () = &mut pause => continue,
                            },
                            _ => {}
                        }
                    }
                }
            }
            pause.await;
        }
    }

    fn log_stream(&self, level: Level, text: &str, error: Option<&str>) {
        let local = format!("{:x}", self.transport.id());
        let remote = format!("{:x}", self.peer);
        let mut fields = vec![
            ("stream-reader-type", self.kind.log_name().into()),
            ("local-member-id", (&local).into()),
            ("remote-peer-id", (&remote).into()),
        ];
        if let Some(error) = error {
            fields.push(("error", error.into()));
        }

        self.local.log().line(level, None, text, &fields);
    }

    /// Logs each cause once. Repeats are counted.
    fn log_dial_error(&self, url: &str, error: &str) {
        let id = format!("{:x}", self.peer);
        let cause = format!("{url} {error}");
        let Some(suppressed) = self.transport.dial_errors.count(&id, &cause) else { return };

        // Programs that start etcd wait for this line, to tell that the lists of members differ.
        if error == "cluster ID mismatch" {
            let text = "request sent was ignored due to cluster ID mismatch";
            self.local.log().line(Level::Error, None, text, &[("remote-peer-id", (&id).into())]);
        }

        let suppressed = i64::try_from(suppressed).unwrap_or(i64::MAX);
        let fields = [
            ("remote-peer-id", (&id).into()),
            ("url", url.into()),
            ("error", error.into()),
            ("repeated", suppressed.into()),
        ];
        self.local.log().warn("cannot connect to a member", &fields);
    }

    async fn open(&self, url: &str) -> Result<http::Response<Incoming>, dialer::DialError> {
        let mut sender = self.transport.dialer.connect::<Full<Bytes>>(url).await?;

        let path = format!("/raft/stream/{}/{:x}", self.kind.path(), self.transport.id());
        let nonce = self.transport.dialer.nonces.issue();
        let request = self
            .transport
            .add_peer_headers(dialer::request("GET", url, &path))
            .header("X-Raft-To", format!("{:x}", self.peer))
            .header(NONCE_HEADER, &nonce.text)
            .header(SIGNATURE_HEADER, self.transport.keys.signature_for(url))
            .body(Full::default())?;

        let result = time::timeout(READ_TIMEOUT, sender.send_request(request)).await?;
        let response = result?;

        let cluster = dialer::cluster_id(response.headers());
        if cluster != 0 && cluster != self.transport.cluster_id() {
            self.transport.encounters.record(cluster, Some(url.to_owned()));
        }

        match response.status().as_u16() {
            200 => {}
            410 => {
                self.local.mark_removed();
                return Err("removed member".into());
            }
            // The body is the whole error, as in etcd's log: "cluster ID mismatch", for example.
            401 | 412 => return Err(error_text(response.into_body()).await.into()),
            // A member that does not know this member reads no stream from it. An outgoing stream
            // that seems open belongs to an earlier process of that member, and its reset may never
            // arrive, so it is closed here. But while the other incoming stream is live, the 404
            // comes from some other member at this URL.
            404 if response.headers().contains_key(dialer::CLUSTER_ID)
                && self.live_streams.get() == 0 =>
            {
                self.transport.detach(self.peer);
                return Err("status 404".into());
            }
            status => return Err(format!("status {status}").into()),
        }

        let version =
            response.headers().get("X-Server-Version").and_then(|value| value.to_str().ok());
        if version.and_then(parse_version).is_none() {
            return Err("no version".into());
        }
        Ok(response)
    }

    /// Passes the messages of a stream to the node, until the stream ends.
    async fn read(&self, mut body: Incoming) -> Result<(), dialer::DialError> {
        let _active = ActiveStreamGuard::new(self);
        let mut decoder = Decoder::new(self.kind, self.peer, self.transport.id());
        let keep_alive_len = self.kind.keep_alive().len();
        let mut last_report = Instant::now();

        // Postponing a timer costs much less than creating one for each frame.
        let mut silence = pin!(time::sleep(READ_TIMEOUT));

        loop {
            silence.as_mut().reset(Instant::now() + READ_TIMEOUT);

            // A frame counts even if the timer has fired too, as after a pause of this process.
            let Either::Left((frame, _)) = future::select(body.frame(), silence.as_mut()).await
            else {
                return Err("deadline has elapsed".into());
            };
            let Some(frame) = frame else { return Ok(()) };
            let Ok(data) = frame?.into_data() else { continue };

            decoder.push(&data);
            self.transport.metrics.received(self.peer, data.len());
            let mut is_partial = self.kind == StreamKind::MsgApp && data.len() > keep_alive_len;
            let on_malformed = |error: StreamDecodeError| {
                self.transport.metrics.receive_failed(self.peer);
                error.0
            };
            while let Some(message) = decoder.next_message().map_err(on_malformed)? {
                is_partial = false;
                // Messages must come from the stream's peer. Only forwarded requests may have
                // another sender.
                let is_forwarded =
                    matches!(message.kind, MessageKind::Prop | MessageKind::ReadIndex);
                if (message.from == NodeId(self.peer) || is_forwarded) && !message.kind.is_local() {
                    self.local.enqueue(NodeInput::Message(message));
                } else {
                    let reason = "its sender or type is not possible on this stream";
                    self.transport.log_drop(self.local.log(), self.peer, reason);
                }
            }

            if is_partial && last_report.elapsed() >= PARTIAL_APPEND_INTERVAL {
                last_report = Instant::now();
                self.local.enqueue(NodeInput::PartialAppend { peer: self.peer });
            }
        }
    }
}

/// Counts a stream as active until dropped.
struct ActiveStreamGuard<'a, L: LocalMember> {
    reader: &'a StreamReader<L>,
}

impl<'a, L: LocalMember> ActiveStreamGuard<'a, L> {
    fn new(reader: &'a StreamReader<L>) -> ActiveStreamGuard<'a, L> {
        let count = reader.live_streams.get();
        reader.live_streams.set(count + 1);
        if count == 0 {
            let id = reader.peer;
            reader.transport.metrics.set_active(id, true);
            reader.local.enqueue(NodeInput::PeerActive { peer: id, is_active: true });

            let text = format!("{id:x}");
            let mut fields = vec![("peer-id", Value::Text(&text))];
            if let Some(suppressed @ 1..) = reader.transport.dial_errors.clear(&text) {
                let suppressed = i64::try_from(suppressed).unwrap_or(i64::MAX);
                fields.push(("repeated-failures", suppressed.into()));
            }
            reader.local.log().info("peer became active", &fields);
        }
        ActiveStreamGuard { reader }
    }
}

impl<L: LocalMember> Drop for ActiveStreamGuard<'_, L> {
    fn drop(&mut self) {
        let count = self.reader.live_streams.get() - 1;
        self.reader.live_streams.set(count);
        if count == 0 {
            let id = self.reader.peer;
            self.reader.transport.metrics.set_active(id, false);
            self.reader.local.enqueue(NodeInput::PeerActive { peer: id, is_active: false });

            let text = format!("{id:x}");
            self.reader.local.log().warn(
                "peer became inactive (message send to peer failed)",
                &[("peer-id", Value::Text(&text))],
            );
        }
    }
}
