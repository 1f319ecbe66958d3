//! KV hashes up to a revision, from this member and from its peers.

use std::time::Duration;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::connections::dialer::{DialError, RESPONSE_TIMEOUT};
use crate::event_loop::Core;
use crate::platform::runtime;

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
    /// Whether the response names no revision, as that of etcd 3.5, whose hash is another function.
    pub is_old: bool,
    /// `None` from etcd and Norn 0.6, and for the local member's hashes.
    pub summary: Option<Summary>,
}

/// The state of a member that the hash does not cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Summary {
    /// The index of the last applied entry, which determines the next three fields.
    pub(crate) applied: u64,
    pub(crate) revision: i64,
    pub(crate) is_auth_enabled: bool,
    pub(crate) auth_checksum: u32,
    /// It shows whether one member's users have changed. Old versions of etcd counted differently
    /// after a restart, so it is never compared between members.
    pub(crate) auth_revision: u64,
    /// Whether the store may have another member's damage. See
    /// [`crate::event_loop::provenance`].
    pub(crate) is_copy: bool,
}

/// The field of a hash response that has the [`Summary`]. etcd ignores it, and so does Norn 0.6,
/// whose checksum covers passwords.
pub(crate) const SUMMARY_FIELD: &str = "norn_state";

impl Summary {
    pub(crate) fn of(core: &Core) -> Summary {
        core.with_node(|node| Summary {
            applied: node.applied(),
            revision: node.store().current(),
            is_auth_enabled: node.is_auth_enabled(),
            auth_revision: node.auth_revision(),
            auth_checksum: node.auth_checksum(),
            is_copy: core.repairs.provenance.is_copy(),
        })
    }
}

/// What two hashes say about the data of their members. Every corruption check decides by this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashVerdict {
    Equal,
    /// The members hold different data, although both hashed the same revisions.
    Different,
    /// The hashes begin at different compactions, and so cover different revisions.
    CompactedDifferently,
    /// The hashes end at different revisions, or identical data could have given both.
    Inconclusive,
}

impl DataHash {
    pub(crate) fn compare(&self, other: &DataHash) -> HashVerdict {
        if self.compacted != other.compacted {
            HashVerdict::CompactedDifferently
        } else if self.revision != other.revision {
            HashVerdict::Inconclusive
        } else if self.hash == other.hash {
            HashVerdict::Equal
        } else if self.is_ambiguous || other.is_ambiguous {
            HashVerdict::Inconclusive
        } else {
            HashVerdict::Different
        }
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
        hash: runtime::reported_hash(reply.hash),
        revision: reply.hash_revision,
        compacted: reply.compact_revision,
        newest: reply.header.unwrap_or_default().revision,
        is_ambiguous: is_ambiguous(core, reply.hash_revision, reply.compact_revision),
        is_old: false,
        summary: None,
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
    core: &Core,
    urls: &[String],
    revision: i64,
) -> Result<DataHash, FetchHashError> {
    fetch_within(core, urls, revision, RESPONSE_TIMEOUT).await
}

/// Like [`fetch_from_member`], but each URL has `timeout` to respond.
pub(super) async fn fetch_within(
    core: &Core,
    urls: &[String],
    revision: i64,
    timeout: Duration,
) -> Result<DataHash, FetchHashError> {
    let mut last_error = FetchHashError::NoUrl;
    for url in urls {
        match fetch_from_url(core, url, revision, timeout).await {
            Ok(hash) => return Ok(hash),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

async fn fetch_from_url(
    core: &Core,
    url: &str,
    revision: i64,
    timeout: Duration,
) -> Result<DataHash, FetchHashError> {
    let body = format!("{{\"revision\":{revision}}}").into();
    let response = core.transport.get_with_body(url, "/members/hashkv", body, timeout).await;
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
        is_old: number("hash_revision").is_none(),
        summary: json.get(SUMMARY_FIELD).and_then(|summary| Summary::deserialize(summary).ok()),
    })
}

/// The IDs and peer URLs of all other members.
pub(crate) fn other_members(core: &Core) -> Vec<(u64, Vec<String>)> {
    core.with_node(|node| {
        let others = node.members().iter().filter(|member| member.id != node.id());
        others.map(|member| (member.id, member.peer_urls.clone())).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_hashes_of_the_same_revisions_differ() {
        let own = DataHash {
            hash: 1,
            revision: 10,
            compacted: 5,
            newest: 10,
            is_ambiguous: false,
            is_old: false,
            summary: None,
        };
        let other = DataHash { hash: 2, ..own };

        for (theirs, verdict) in [
            (DataHash { newest: 11, ..own }, HashVerdict::Equal),
            (DataHash { is_ambiguous: true, ..own }, HashVerdict::Equal),
            (other, HashVerdict::Different),
            (DataHash { compacted: 4, ..other }, HashVerdict::CompactedDifferently),
            (DataHash { revision: 9, ..other }, HashVerdict::Inconclusive),
            (DataHash { is_ambiguous: true, ..other }, HashVerdict::Inconclusive),
        ] {
            assert_eq!(own.compare(&theirs), verdict, "{theirs:?}");
            assert_eq!(theirs.compare(&own), verdict, "{theirs:?}");
        }
    }
}
