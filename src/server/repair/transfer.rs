//! Transfer of a member's state to a peer whose store is damaged.
//!
//! Raft cannot do this, because a leader sends no snapshot to a follower whose log is up to date.
//! The damaged member requests it on the peer port instead, where etcd responds with 404.
//!
//! ```text
//!   GET /norn/snapshot     X-Etcd-Cluster-ID, X-Server-From, X-Norn-Nonce
//!   200                    0x00 ...  0x01  database  SHA-256 of the database
//! ```
//!
//! The zeros are heartbeats while the export waits for other exports, which may take minutes. A
//! member whose disk hangs ends the response instead, so that the next peer is asked.

use std::fmt;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::{Bytes, BytesMut};
use http::Response;
use http::request::Parts;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use norn_knobs::sometimes;
use norn_node::{Credentials, Members};
use norn_proto::etcdserverpb::AlarmType;
use norn_storage::FileName;

use crate::connections::dialer::{self, CLUSTER_ID, Dialer, RESPONSE_TIMEOUT};
use crate::connections::nonces::NONCE_HEADER;
use crate::connections::reply::{Body, BodyPart, PLAIN, page};
use crate::event_loop::provenance;
use crate::event_loop::{Core, exports};
use crate::log::Log;
use crate::peers::export_reader::ExportReader;
use crate::platform::runtime::disk::SnapshotReceiver;
use crate::platform::runtime::sync::{OwnedSemaphorePermit, mpsc};
use crate::platform::runtime::{self, task, time};
use crate::routes::Needs;
use crate::routes::paths::REPAIR_PATH;
use crate::senders::{self, Refusal};
use crate::telemetry::audit::PeerDownload;

const FROM: &str = "X-Server-From";

const HEARTBEAT: Duration = Duration::from_secs(1);
/// Time without progress after which either side gives up.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of chunks queued for the connection.
const CHUNKS_MAX: usize = 4;
const HASH_BYTES: usize = 32;

/// Peer URLs of all members but `own`.
pub(crate) fn peer_urls(members: &Members, own: u64) -> Vec<String> {
    let others = members.iter().filter(|member| member.id != own);
    others.flat_map(|member| member.peer_urls.clone()).collect()
}

/// Handles a peer's request. The caller has checked the cluster ID if the request has one.
pub(crate) async fn serve(core: &Rc<Core>, needs: Needs, request: &Parts) -> Response<Body> {
    let headers = &request.headers;
    let from = senders::sender_id(headers);
    let download = PeerDownload::new("PeerSnapshot", &request.extensions, from);
    let refuse = |status, text: &'static str| {
        core.observers.audit.record_download(&download, text.trim_end(), true);
        page(status, PLAIN, text)
    };

    let from = match from {
        Some(from) if headers.contains_key(CLUSTER_ID) => from,
        _ => return refuse(400, "the request names no member and cluster\n"),
    };
    let refusal = core.with_node(|node| {
        let is_corrupt = node.alarms().any(|alarm| alarm == (node.id(), AlarmType::Corrupt.into()));
        if node.members().is_removed(from) {
            Some((410, "removed member\n"))
        } else if node.members().member(from).is_none() {
            Some((412, "unknown member\n"))
        } else if is_corrupt || node.is_contradicted() || core.disk_metrics.repair.has_unrepaired()
        {
            sometimes!("a damaged member is asked for a snapshot for a repair");
            Some((503, "this member's data is damaged, too\n"))
        } else if !node.can_write() {
            Some((507, "this member's disk is stalled or full\n"))
        } else {
            None
        }
    });
    if let Some((status, text)) = refusal {
        return refuse(status, text);
    }
    if let Err(refusal) = senders::check(core, needs, from, request).await {
        core.observers.audit.record_download(&download, &refusal.to_string(), true);
        return refusal.response();
    }
    let Ok(permit) = Arc::clone(&core.repairs.transfers).try_acquire_owned() else {
        return refuse(429, "too many snapshots are being sent\n");
    };

    let id = format!("{from:x}");
    let remote = download.origin.address.map(|address| address.to_string()).unwrap_or_default();
    let fields = [("remote-peer-id", (&id).into()), ("remote", (&remote).into())];
    core.log.info("sending a snapshot for a repair", &fields);
    core.observers.audit.record_download(&download, "started", false);

    let (parts, body) = mpsc::channel(CHUNKS_MAX);
    let core = Rc::clone(core);
    task::spawn_local(async move {
        let sent = export(&core, parts, permit).await;
        core.observers.audit.record_download(
            &download,
            sent.map_or("incomplete", |()| "ok"),
            false,
        );
    });
    Response::new(Body::Stream(body))
}

/// Exports the database, and sends it. Returns `None` if the export has failed, or the peer has
/// stopped reading.
async fn export(
    core: &Rc<Core>,
    parts: mpsc::Sender<BodyPart>,
    _permit: OwnedSemaphorePermit,
) -> Option<()> {
    let mut exported = pin!(async {
        provenance::prepare_to_send(core).await.then_some(())?;
        exports::start(core, Credentials::Server.into()).await.ok()
    });
    let export = loop {
        match time::timeout(HEARTBEAT, &mut exported).await {
            Ok(export) => break export?,
            Err(_) if !core.with_node(|node| node.can_write()) => return None,
            Err(_) => {
                // If the channel is full, the peer still has earlier heartbeats to read.
                let _ = parts.try_send(BodyPart::Raw(Bytes::from_static(&[0])));
            }
        }
    };

    // The peer detects a failure by the missing hash.
    send_database(&export, &parts).await
}

async fn send_database(export: &ExportReader<Core>, parts: &mpsc::Sender<BodyPart>) -> Option<()> {
    let send =
        async |data| time::timeout(IDLE_TIMEOUT, parts.send(BodyPart::Raw(data))).await.ok()?.ok();
    send(Bytes::from_static(&[1])).await?;

    let mut hash = Context::new(&SHA256);
    while let Some(mut data) = export.read().await.ok()? {
        (data, hash) = runtime::run_on_helper(async move {
            for bytes in &data {
                hash.update(bytes);
            }
            (data, hash)
        })
        .await;
        for bytes in data {
            send(bytes).await?;
        }
    }
    send(Bytes::copy_from_slice(hash.finish().as_ref())).await
}

/// Reason why a peer's state was not fetched.
#[derive(Debug)]
pub(crate) enum FetchError {
    /// The peer runs etcd, or a Norn without repairs.
    Unsupported,
    /// The cluster has removed this member.
    Removed,
    /// A failure that may be transient.
    Failed(Box<dyn std::error::Error>),
}

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FetchError::Unsupported => f.write_str("the peer runs etcd or an older Norn"),
            FetchError::Removed => {
                f.write_str("the member has been permanently removed from the cluster")
            }
            FetchError::Failed(error) => error.fmt(f),
        }
    }
}

fn failed(error: impl Into<Box<dyn std::error::Error>>) -> FetchError {
    FetchError::Failed(error.into())
}

/// Fetches a peer's snapshot into `file`.
pub(crate) struct SnapshotFetcher<'a> {
    pub(crate) dialer: &'a Dialer,
    pub(crate) log: &'a Log,
    pub(crate) member: u64,
    pub(crate) cluster: u64,
    pub(crate) data_dir: &'a Path,
    pub(crate) file: &'a FileName,
}

impl SnapshotFetcher<'_> {
    /// Fetches the snapshot of the peer at `url`. The file is renamed into place only when it is
    /// complete.
    pub(crate) async fn fetch(&self, url: &str) -> Result<(), FetchError> {
        let peer = ("remote-peer-url", url.into());
        let fetched = match self.request(url).await {
            Ok(body) => self.download(body).await,
            Err(error) => Err(error),
        };

        match &fetched {
            Ok(()) => self.log.info("fetched a snapshot for a repair", &[peer]),
            Err(error) => {
                let error = error.to_string();
                self.log.warn(
                    "failed to fetch a snapshot for a repair",
                    &[peer, ("error", (&error).into())],
                );
            }
        }
        fetched
    }

    async fn request(&self, url: &str) -> Result<Incoming, FetchError> {
        let cluster = format!("{:x}", self.cluster);
        let nonce = self.dialer.nonces.issue();
        let request = dialer::request("GET", url, REPAIR_PATH)
            .header(NONCE_HEADER, &nonce.text)
            .header(CLUSTER_ID, &cluster)
            .header(FROM, format!("{:x}", self.member))
            .body(Full::<Bytes>::default())
            .map_err(failed)?;

        let mut sender = self.dialer.connect(url).await.map_err(FetchError::Failed)?;
        let response = time::timeout(RESPONSE_TIMEOUT, sender.send_request(request)).await;
        let response = response.map_err(|_| failed("no response"))?.map_err(failed)?;

        let is_ours = response.headers().get(CLUSTER_ID).is_some_and(|id| *id == cluster);
        match response.status().as_u16() {
            404 => Err(FetchError::Unsupported),
            _ if !is_ours => Err(failed("the peer belongs to another cluster")),
            200 => Ok(response.into_body()),
            401 => Err(failed(Refusal::Unconfirmed)),
            410 => Err(FetchError::Removed),
            503 => Err(failed("the peer's data is damaged, too")),
            507 => Err(failed("the peer's disk is stalled or full")),
            status => Err(failed(format!("the peer responds with status {status}"))),
        }
    }

    async fn download(&self, mut body: Incoming) -> Result<(), FetchError> {
        let mut file = SnapshotReceiver::create(self.data_dir, self.file).map_err(failed)?;
        // The last bytes are held back: they may be the hash.
        let mut held = BytesMut::new();
        let mut hash = Context::new(&SHA256);
        let mut has_begun = false;

        loop {
            let next = time::timeout(IDLE_TIMEOUT, body.frame()).await;
            let Some(frame) = next.map_err(|_| failed("the transfer has stalled"))? else { break };
            let Ok(mut data) = frame.map_err(failed)?.into_data() else { continue };

            // Skip the heartbeats, and the byte that ends them.
            if !has_begun {
                let Some(at) = data.iter().position(|byte| *byte != 0) else { continue };
                data = data.slice(at + 1..);
                has_begun = true;
            }

            held.extend_from_slice(&data);
            let chunk = held.split_to(held.len().saturating_sub(HASH_BYTES));
            hash.update(&chunk);
            file.write(&chunk).await.map_err(failed)?;
        }

        if held != hash.finish().as_ref() {
            sometimes!("a snapshot for a repair is incomplete or has a wrong hash");
            return Err(failed("the snapshot is incomplete, or its checksum is wrong"));
        }
        file.finish().await.map_err(FetchError::Failed)
    }
}
