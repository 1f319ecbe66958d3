//! Queries of a cluster that take several requests, or that have no RPC of their own.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use crate::format::AuthVersion;
use crate::ports::{Cluster, ClusterError, Host};
use crate::revisions::{RevisionReader, StallTimeout};

/// The highest revision offset of a cluster that was never restored: revision 1 needs no entry.
pub(crate) const NEW_CLUSTER_OFFSET: i64 = 1;

/// A cluster that is read.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub cluster: &'a dyn Cluster,
    pub host: &'a dyn Host,
    pub stall_timeout: &'a StallTimeout,
}

impl Source<'_> {
    /// The header of a linearizable read at `revision`. 0: the current one.
    pub(crate) async fn read_at(&self, revision: i64) -> Result<pb::ResponseHeader, ClusterError> {
        let key = Bytes::from_static(&[0]);
        let request = pb::RangeRequest { key, revision, count_only: true, ..Default::default() };
        Ok(self.cluster.range(request).await?.header.unwrap_or_default())
    }

    pub(crate) async fn is_compacted(&self, revision: i64) -> Result<bool, ClusterError> {
        match self.read_at(revision.max(1)).await {
            Err(ClusterError::Compacted) => Ok(true),
            other => other.map(|_| false),
        }
    }

    /// The compacted revision, which is between `known` and `current`. No RPC returns it cheaply,
    /// so a change is located by a binary search.
    pub(crate) async fn compacted(&self, known: i64, current: i64) -> Result<i64, ClusterError> {
        if !self.is_compacted(known.min(current)).await? {
            return Ok(known);
        }

        let mut gone = known.max(1);
        let mut readable = current;
        while readable - gone > 1 {
            let middle = gone + (readable - gone) / 2;
            if self.is_compacted(middle).await? {
                gone = middle;
            } else {
                readable = middle;
            }
        }
        Ok(readable)
    }

    /// A lower bound of the revision minus the Raft index. An entry makes at most one revision, so
    /// only a restore increases that, and the revisions up to it precede the cluster's Raft log.
    pub(crate) async fn revision_offset(&self) -> Result<i64, ClusterError> {
        let status = self.cluster.status().await?;
        let revision = status.header.map_or(0, |header| header.revision);
        Ok(revision.saturating_sub_unsigned(status.raft_index))
    }

    /// An upper bound of the revision minus the Raft index, now and until the next restore. The
    /// read follows the status, and so includes every entry that the member had committed.
    pub(crate) async fn revision_offset_max(&self) -> Result<i64, ClusterError> {
        let raft_index = self.cluster.status().await?.raft_index;
        Ok(self.read_at(0).await?.revision.saturating_sub_unsigned(raft_index))
    }

    /// The version of the users and roles. The request is linearizable: it is a Raft entry.
    pub(crate) async fn auth_version(&self) -> Result<AuthVersion, ClusterError> {
        let status = self.cluster.auth_status().await?;
        Ok(AuthVersion { revision: status.auth_revision, is_enabled: status.enabled })
    }

    /// The peer URLs of all members, sorted.
    pub(crate) async fn peer_urls(&self) -> Result<Vec<String>, ClusterError> {
        let members = self.cluster.member_list().await?.members;
        let mut urls: Vec<String> =
            members.into_iter().flat_map(|member| member.peer_ur_ls).collect();

        urls.sort();
        Ok(urls)
    }

    pub(crate) fn watch(&self, start_revision: i64) -> RevisionReader {
        RevisionReader::new(self.cluster.watch(start_revision), self.stall_timeout.clone())
    }
}
