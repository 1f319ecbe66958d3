//! KV hashes up to a revision, from this member and from its peers.

use std::rc::Rc;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::connections::dialer::DialError;
use crate::event_loop::Core;

/// A member's response to a hash request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DataHash {
    pub hash: u32,
    /// Revision up to which data was hashed.
    pub revision: i64,
    /// Revision of the last compaction. Hashes can be compared only if it is the same.
    pub compacted: i64,
    /// The member's current revision.
    pub newest: i64,
    /// Whether identical data can yield a different hash. Only known for the local member's hashes.
    pub is_ambiguous: bool,
}

impl DataHash {
    /// Whether two members hold different data, although both hashed the same revisions.
    pub(crate) fn conflicts_with(&self, other: &DataHash) -> bool {
        self.revision == other.revision
            && self.compacted == other.compacted
            && self.hash != other.hash
            && !self.is_ambiguous
            && !other.is_ambiguous
    }
}

/// Why a call to the local node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Node(#[from] norn_node::Error),
    #[error(transparent)]
    Response(#[from] prost::DecodeError),
}

/// Why a peer's hash is not available.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchHashError {
    #[error("it has no peer URL")]
    NoUrl,
    #[error(transparent)]
    Request(DialError),
    #[error("{body}")]
    Refused { body: String },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The response lacks this field.
    #[error("no {0}")]
    Missing(&'static str),
}

/// Computes the local member's hash. Revision 0 means the current revision.
///
/// # Errors
/// The revision is compacted, or does not exist yet.
pub(crate) async fn local_hash(core: &Core, revision: i64) -> Result<DataHash, CallError> {
    let body = pb::HashKvRequest { revision }.encode_to_vec().into();
    let reply = core.call(Method::HashKv, body).await?;
    let reply = pb::HashKvResponse::decode(reply)?;

    Ok(DataHash {
        hash: reply.hash,
        revision: reply.hash_revision,
        compacted: reply.compact_revision,
        newest: reply.header.unwrap_or_default().revision,
        is_ambiguous: is_ambiguous(core, reply.hash_revision, reply.compact_revision),
    })
}

/// Whether the hash at `revision` depends on whether a member has compacted there yet.
pub(crate) fn is_ambiguous(core: &Core, revision: i64, compacted: i64) -> bool {
    core.with_node(|node| node.store().is_hash_ambiguous(revision, compacted))
}

/// Fetches the hash of a peer, trying its URLs in order.
///
/// # Errors
/// The member is down, is lagging, or has compacted the revision.
pub(crate) async fn fetch_from_member(
    core: &Rc<Core>,
    urls: &[String],
    revision: i64,
) -> Result<DataHash, FetchHashError> {
    let mut last_error = FetchHashError::NoUrl;
    for url in urls {
        match fetch_from_url(core, url, revision).await {
            Ok(hash) => return Ok(hash),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn fetch_from_url(
    core: &Rc<Core>,
    url: &str,
    revision: i64,
) -> Result<DataHash, FetchHashError> {
    let body = format!("{{\"revision\":{revision}}}").into();
    let response = core.transport.get_with_body(url, "/members/hashkv", body).await;
    let (status, body) = response.map_err(FetchHashError::Request)?;
    if status != 200 {
        let body = String::from_utf8_lossy(&body).trim().to_owned();
        return Err(FetchHashError::Refused { body });
    }

    let json: serde_json::Value = serde_json::from_slice(&body)?;
    let number = |name: &str| json.get(name).and_then(serde_json::Value::as_i64);
    let hash = number("hash").and_then(|hash| u32::try_from(hash).ok());
    let newest = json.get("header").and_then(|header| header.get("revision")?.as_i64());

    Ok(DataHash {
        hash: hash.ok_or(FetchHashError::Missing("hash"))?,
        // etcd 3.5 omits the revision and hashes the requested one.
        revision: number("hash_revision").unwrap_or(revision),
        compacted: number("compact_revision").ok_or(FetchHashError::Missing("compact revision"))?,
        newest: newest.unwrap_or(revision),
        is_ambiguous: false,
    })
}

/// The IDs and peer URLs of all other members.
pub(crate) fn other_members(core: &Core) -> Vec<(u64, Vec<String>)> {
    core.with_node(|node| {
        let others = node.members().iter().filter(|member| member.id != node.id());
        others.map(|member| (member.id, member.peer_urls.clone())).collect()
    })
}
