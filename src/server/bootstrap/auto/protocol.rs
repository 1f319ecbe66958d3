//! The two requests on the peer port by which members find their cluster. Both are POSTs of JSON.
//! A refusal has a text for the operator, and status 401 for another token or else 409.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use norn_node::Member;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::MemberConfig;
use crate::connections::dialer::{self, DialError, Dialer};
use crate::connections::reply::{Body, JSON, PLAIN, page};

/// Takes a [`Query`], and returns a [`Report`].
pub(super) const QUERY_PATH: &str = "/norn/member";
/// Takes a [`Join`].
pub(super) const JOIN_PATH: &str = "/norn/join";
/// A request has a token and a few URLs.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Peer URLs by name, as in `--initial-cluster`.
pub(super) type MemberList = BTreeMap<String, Vec<String>>;

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Query {
    /// The URL that was dialled. A stale DNS record may have led to another member.
    pub(super) url: String,
    pub(super) token: String,
    pub(super) sender: Sender,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Sender {
    pub(super) id: u64,
    /// Whether it is about to bootstrap a cluster with the receiver in it.
    pub(super) claims: bool,
}

/// What a server says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Report {
    pub(super) id: u64,
    pub(super) directory: Directory,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Directory {
    Empty { list: MemberList, may_bootstrap: bool },
    Initialized(Cluster),
}

/// A cluster, as one of its members knows it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Cluster {
    pub(super) id: u64,
    pub(super) members: Vec<Member>,
    /// 0 if the member knows none.
    pub(super) leader: u64,
    pub(super) term: u64,
    /// Whether the member's log is a leader's or a restored one, and so may hold data.
    pub(super) is_used: bool,
    pub(super) has_removed_sender: bool,
}

impl Report {
    pub(super) fn cluster(&self) -> Option<&Cluster> {
        match &self.directory {
            Directory::Empty { .. } => None,
            Directory::Initialized(cluster) => Some(cluster),
        }
    }
}

/// A request for the next step towards voting.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Join {
    pub(super) id: u64,
    pub(super) peer_urls: Vec<String>,
    pub(super) token: String,
    pub(super) version: String,
}

/// Why a server does not respond to a request. The text travels to the sender.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the request is malformed")]
    Malformed,
    #[error("it has another --initial-cluster-token")]
    Token,
    #[error("it leads to the member at {0}; check DNS and --initial-cluster")]
    OtherUrl(String),
    #[error("it is not a running member: it is starting, or was removed")]
    NotRunning,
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
    #[error(transparent)]
    Leader(norn_node::JoinRefusal),
}

/// Why a request to a peer has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{url}: {cause}")]
pub(super) struct PeerError {
    pub(super) url: String,
    pub(super) cause: String,
}

impl Query {
    /// Checks that the query is meant for a server with this configuration.
    pub(super) fn check(&self, config: &MemberConfig) -> Result<(), Refusal> {
        if self.token != config.token {
            return Err(Refusal::Token);
        }
        let listed = config.initial_cluster.get(&config.name).into_iter().flatten();
        if !listed.chain(&config.advertise_peer_urls).any(|url| *url == self.url) {
            return Err(Refusal::OtherUrl(config.advertise_peer_urls.join(",")));
        }
        Ok(())
    }
}

pub(super) async fn read<T: DeserializeOwned>(request: Request<Incoming>) -> Result<T, Refusal> {
    let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX).collect().await;
    let body = body.map_err(|_| Refusal::Malformed)?.to_bytes();
    serde_json::from_slice(&body).map_err(|_| Refusal::Malformed)
}

pub(super) fn respond(result: Result<impl Serialize, Refusal>) -> Response<Body> {
    match result {
        Ok(value) => page(200, JSON, to_json(&value)),
        Err(refusal @ Refusal::Token) => page(401, PLAIN, refusal.to_string()),
        Err(refusal) => page(409, PLAIN, refusal.to_string()),
    }
}

fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain data has a JSON form").into()
}

async fn exchange(
    dialer: &Dialer,
    url: &str,
    path: &str,
    body: &impl Serialize,
) -> Result<(u16, Bytes, u64), DialError> {
    dialer.exchange(url, dialer::request("POST", url, path).body(Full::new(to_json(body)))?).await
}

/// The cluster ID of the server at `url`, if that server is known to have this member's token.
pub(crate) async fn cluster_with_same_token(
    dialer: &Dialer,
    config: &MemberConfig,
    url: &str,
) -> Option<u64> {
    let sender = Sender { id: 0, claims: false };
    let query = Query { url: url.to_owned(), token: config.token.clone(), sender };
    match exchange(dialer, url, QUERY_PATH, &query).await {
        Ok((200 | 409, _, cluster)) => Some(cluster),
        _ => None,
    }
}

/// Sends a request to each URL of a member in turn, until one has a result.
pub(super) async fn post<Q: Serialize, R: DeserializeOwned>(
    dialer: &Dialer,
    urls: &[String],
    path: &str,
    body: impl Fn(&str) -> Q,
) -> Result<R, PeerError> {
    let mut error = PeerError { url: String::new(), cause: "the member has no URL".to_owned() };
    for url in urls {
        let cause = match exchange(dialer, url, path, &body(url)).await {
            Ok((200, body, _)) => match serde_json::from_slice(&body) {
                Ok(response) => return Ok(response),
                Err(error) => error.to_string(),
            },
            Ok((401 | 409, text, _)) => String::from_utf8_lossy(&text).into_owned(),
            Ok((404, ..)) => "it runs etcd or Norn 0.2, which admit no members".to_owned(),
            Ok((status, ..)) => format!("status {status}"),
            Err(error) => error.to_string(),
        };
        error = PeerError { url: url.clone(), cause };
    }
    Err(error)
}

pub(super) async fn query(
    dialer: &Dialer,
    config: &MemberConfig,
    urls: &[String],
    sender: Sender,
) -> Result<Report, PeerError> {
    let query = |url: &str| Query { url: url.to_owned(), token: config.token.clone(), sender };
    post(dialer, urls, QUERY_PATH, query).await
}
