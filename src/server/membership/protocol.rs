//! The requests on the peer port by which members find their cluster. All are POSTs of JSON.
//! A refusal has a text for the operator. Its status is 401 for another token, 421 for a connection
//! that does not fit its certificate, and otherwise 409.

use std::error::Error;
use std::io;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
pub(crate) use norn_membership::MemberList;
use norn_membership::{Activity, Epoch, EpochRecord, EpochStart, Position};
use norn_node::Member;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::MemberConfig;
use crate::connections::dialer::{self, DialError, Dialer};
use crate::connections::reply::{Body, JSON, PLAIN, page};
use crate::peers::transport::error_chain;
use crate::routes::paths::QUERY_PATH;

/// Maximum size of a request's body, which has only a token and a few URLs.
const REQUEST_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Query {
    /// The URL that was dialled. A stale DNS record may have led to another member.
    pub(crate) url: String,
    pub(crate) token: String,
    pub(crate) sender: Sender,
    #[serde(default)]
    pub(crate) origin: Option<Origin>,
}

/// The cluster of a sender that has data.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Origin {
    /// The ID of the sender's cluster, or of the cluster from which the sender was recovered.
    pub(crate) cluster: u64,
    /// A peer URL of the sender, if it is a running member.
    pub(crate) url: Option<String>,
    /// Whether the sender has found that the recipient has this ID, but another history.
    #[serde(default)]
    pub(crate) is_foreign: bool,
}

impl Origin {
    /// The origin of a sender that names no URL.
    pub(crate) fn of_cluster(cluster: u64) -> Origin {
        Origin { cluster, url: None, is_foreign: false }
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Sender {
    pub(crate) id: u64,
    /// Whether the sender is about to bootstrap a cluster with the receiver in it.
    pub(crate) claims: bool,
}

/// What a server reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Report {
    pub(crate) id: u64,
    pub(crate) directory: Directory,
    pub(crate) details: Details,
}

/// The part of a report from which advice follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Details {
    pub(crate) activity: Activity,
    pub(crate) position: Position,
    pub(crate) revision: i64,
    /// See [`norn_membership::Data::unapplied_writes`].
    pub(crate) unapplied_writes: i64,
    pub(crate) has_removed_members: bool,
    pub(crate) initial_state: Option<u64>,
    #[serde(rename = "source")]
    pub(crate) record: Option<EpochRecord>,
    pub(crate) data_dir: String,
    pub(crate) wal_dir: Option<String>,
    /// Whether the server has `--initial-root-password-file`.
    pub(crate) enables_auth: bool,
    /// Whether `nornctl init` has just asked the server to bootstrap a cluster.
    pub(crate) is_init_requested: bool,
    /// The URLs of the running members that have just queried an empty server. They may belong to a
    /// cluster that no list names, and are only what those members claim.
    pub(crate) callers: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Directory {
    Empty {
        list: MemberList,
        may_bootstrap: bool,
    },
    Initialized(Cluster),
    /// The files are damaged or incomplete. The report has the member ID 0.
    Unusable,
}

/// A cluster, as one of its members knows it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Cluster {
    pub(crate) id: u64,
    pub(crate) members: Vec<Member>,
    /// The ID of the leader, or 0 if the member knows none.
    pub(crate) leader: u64,
    pub(crate) term: u64,
    /// Whether a leader or a restore has written to the member's log, which may therefore hold
    /// data.
    pub(crate) is_used: bool,
    /// Whether the sender of the query was removed from this cluster.
    pub(crate) has_removed_sender: bool,
}

impl Report {
    pub(crate) fn epoch_start(&self) -> Option<EpochStart> {
        Some(self.details.record.clone()?.read(Some(self.cluster()?.id)))
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        match &self.directory {
            Directory::Empty { .. } | Directory::Unusable => None,
            Directory::Initialized(cluster) => Some(cluster),
        }
    }

    /// Whether the server takes part in its cluster.
    pub(crate) fn is_running(&self) -> bool {
        self.details.activity == Activity::Running
    }

    pub(crate) fn is_init_requested(&self) -> bool {
        self.details.is_init_requested
    }
}

/// A request for the next step towards voting.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Join {
    pub(crate) id: u64,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) token: String,
    pub(crate) version: String,
    /// Shows that the sender knows root's password.
    #[serde(default)]
    pub(crate) proof: Option<String>,
}

/// Why a server refuses a request. The text is sent to the sender of the request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the request is malformed")]
    Malformed,
    #[error("it has another --initial-cluster-token")]
    Token,
    #[error("it leads to the member at {0}; check DNS and --initial-cluster")]
    OtherUrl(String),
    #[error("it is not a running member: it is starting, or was removed")]
    NotRunning,
    #[error("it refuses the connection: {0}")]
    Certificate(String),
    #[error("it is another server")]
    NotTheSender,
    #[error("it admits no members; restart it with --initial-cluster-state=auto or join")]
    Manual,
    #[error("it is checking too many other requests")]
    Overloaded,
    #[error("the cluster version is {0}; use a newer binary")]
    Version(String),
    #[error("it cannot reach this member: {0}")]
    CallBack(PeerError),
    #[error("it finds another server at {0}; check DNS, and stop any earlier process")]
    OtherServer(String),
    #[error("it cannot reach a quorum: {0}")]
    NoQuorum(norn_node::Error),
    #[error("this member was a standby, and cannot be added as one: {0}")]
    Standby(norn_node::Error),
    #[error(
        "root has another password than this member's --initial-root-password-file, or none. \
         Correct the file, or let root run nornctl member add for this member's peer URLs"
    )]
    RootPassword,
    #[error(transparent)]
    Leader(norn_node::JoinRefusal),
}

/// Why a request to a peer has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{url}: {cause}")]
pub(crate) struct PeerError {
    pub(crate) url: String,
    pub(crate) cause: String,
    pub(crate) failure: Failure,
}

/// What a request without a result shows about the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// No server has responded, so nothing is known.
    Silent,
    /// The peer is opening its data directory.
    Starting,
    /// One side refuses the other's certificate.
    Tls,
    /// The peer has another token or URL, or has another reason to refuse.
    Refused,
    /// The peer does not know the request, like etcd.
    Etcd,
}

impl PeerError {
    pub(crate) fn silent(url: &str, cause: impl ToString) -> PeerError {
        PeerError { url: url.to_owned(), cause: cause.to_string(), failure: Failure::Silent }
    }
}

impl Query {
    /// Checks that the query is meant for a server with this configuration. `own` is that server's
    /// report.
    pub(crate) fn check(&self, config: &MemberConfig, own: Option<&Report>) -> Result<(), Refusal> {
        // Another token is accepted from a sender of this cluster or of one of its ancestors: with
        // `new` and `existing`, the members of one cluster need not have the same token.
        let origin = self.origin.as_ref().map(|origin| origin.cluster);
        let is_own_cluster =
            own.and_then(Report::cluster).is_some_and(|own| Some(own.id) == origin);
        let is_related = is_own_cluster || own.is_some_and(|own| self.is_from_source_of(own));
        if self.token != config.token && !is_related {
            return Err(Refusal::Token);
        }

        let listed = config.initial_cluster.get(&config.name).into_iter().flatten();
        if !listed.chain(&config.advertise_peer_urls).any(|url| *url == self.url) {
            return Err(Refusal::OtherUrl(config.advertise_peer_urls.join(",")));
        }

        Ok(())
    }

    /// Whether the sender belongs to a cluster from which that of `own` was recovered. A snapshot
    /// without a record names only the members of its cluster.
    pub(crate) fn is_from_source_of(&self, own: &Report) -> bool {
        let Some(origin) = &self.origin else { return false };
        let has_sender = |source: &Epoch| match source.cluster {
            Some(cluster) => cluster == origin.cluster,
            None => source.has_member(self.sender.id),
        };

        own.epoch_start().is_some_and(|start| start.source.history().any(has_sender))
    }
}

pub(crate) async fn read<T: DeserializeOwned>(request: Request<Incoming>) -> Result<T, Refusal> {
    let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await;
    let body = body.map_err(|_| Refusal::Malformed)?.to_bytes();
    serde_json::from_slice(&body).map_err(|_| Refusal::Malformed)
}

pub(crate) fn respond(result: Result<impl Serialize, Refusal>) -> Response<Body> {
    match result {
        Ok(value) => page(200, JSON, to_json(&value)),
        Err(refusal @ Refusal::Token) => page(401, PLAIN, refusal.to_string()),
        Err(refusal @ Refusal::Certificate(_)) => page(421, PLAIN, refusal.to_string()),
        Err(refusal) => page(409, PLAIN, refusal.to_string()),
    }
}

pub(crate) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain data has a JSON form").into()
}

/// Posts `body` as JSON. Returns the response's status, body and cluster ID.
async fn exchange(
    dialer: &Dialer,
    url: &str,
    path: &str,
    body: &impl Serialize,
) -> Result<(u16, Bytes, u64), DialError> {
    let request = dialer::request("POST", url, path).body(Full::new(to_json(body)))?;
    dialer.exchange(url, request).await
}

/// The cluster ID of the server at `url`, if that server is known to have this member's token.
pub(crate) async fn cluster_with_same_token(
    dialer: &Dialer,
    config: &MemberConfig,
    url: &str,
) -> Option<u64> {
    // The sender ID 0 names no member.
    let sender = Sender { id: 0, claims: false };
    let query = Query { url: url.to_owned(), token: config.token.clone(), sender, origin: None };

    match exchange(dialer, url, QUERY_PATH, &query).await {
        // Another token would give status 401, so even a refusal shows the same token.
        Ok((200 | 409, _, cluster)) => Some(cluster),
        _ => None,
    }
}

/// Sends a request to each URL of a member in turn, until one has a result. `body` builds the
/// request for a URL.
pub(crate) async fn post<Q: Serialize, R: DeserializeOwned>(
    dialer: &Dialer,
    urls: &[String],
    path: &str,
    body: impl Fn(&str) -> Q,
) -> Result<R, PeerError> {
    let mut error = PeerError::silent("", "the member has no URL");

    for url in urls {
        let (failure, cause) = match exchange(dialer, url, path, &body(url)).await {
            Ok((200, body, _)) => match serde_json::from_slice(&body) {
                Ok(response) => return Ok(response),
                Err(error) => (Failure::Refused, error.to_string()),
            },
            Ok((401 | 409, text, _)) => {
                let text = String::from_utf8_lossy(&text).into_owned();
                let is_starting = text == Refusal::NotRunning.to_string();
                let failure = if is_starting { Failure::Starting } else { Failure::Refused };
                (failure, text)
            }
            Ok((421, text, _)) => (Failure::Tls, String::from_utf8_lossy(&text).into_owned()),
            Ok((404, ..)) => {
                (Failure::Etcd, "it runs etcd or Norn 0.2, which admit no members".to_owned())
            }
            // Any other status counts as silence: it probably comes from a proxy whose server is
            // down.
            Ok((status, ..)) => (Failure::Silent, format!("status {status}")),
            Err(error) if is_tls_error(&*error) => (Failure::Tls, error_chain(&*error)),
            Err(error) => (Failure::Silent, error_chain(&*error)),
        };

        // Keep the first error that is a response, which says more than silence at another URL.
        if error.failure == Failure::Silent {
            error = PeerError { url: url.clone(), cause, failure };
        }
    }

    Err(error)
}

/// Whether a server has accepted the connection, and TLS has then failed. rustls reports all its
/// errors as invalid data.
fn is_tls_error(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    let is_invalid_data = |error: &io::Error| error.kind() == io::ErrorKind::InvalidData;

    causes.any(|cause| cause.downcast_ref().is_some_and(is_invalid_data))
}

/// Asks the server at `urls` for its report. `origin` is the sender's cluster, if it has one.
pub(crate) async fn query(
    dialer: &Dialer,
    config: &MemberConfig,
    urls: &[String],
    sender: Sender,
    origin: Option<&Origin>,
) -> Result<Report, PeerError> {
    let query = |url: &str| Query {
        url: url.to_owned(),
        token: config.token.clone(),
        sender,
        origin: origin.cloned(),
    };

    post(dialer, urls, QUERY_PATH, query).await
}
