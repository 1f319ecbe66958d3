//! Maintenance RPCs, which address one member: status, defragmentation, leadership transfer and
//! snapshots.

use norn_proto::etcdserverpb as pb;

use crate::call::ResponseStream;
use crate::client::Client;
use crate::error::Error;
use crate::method;
use crate::status::{Code, Status};

/// The state of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's ID.
    pub member_id: u64,
    /// The leader's ID, or 0 if there is none.
    pub leader: u64,
    /// The server's version.
    pub version: String,
    /// The member's current revision.
    pub revision: i64,
    /// The member's current Raft term.
    pub raft_term: u64,
    /// Size of the data on disk, in bytes.
    pub db_size: i64,
    /// Bytes of `db_size` that are in use. Defragmentation frees the rest.
    pub db_size_in_use: i64,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// The errors that the server reports, such as active alarms.
    pub errors: Vec<String>,
}

impl Client {
    /// Returns the status of the connected member. Use [`Client::with_endpoints`] to choose the
    /// member.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// for endpoint in client.endpoints() {
    ///     let status = client.with_endpoints(endpoint.as_str())?.status().await?;
    ///     println!("{endpoint} runs {}", status.version);
    /// }
    /// # Ok(()) });
    /// ```
    pub async fn status(&self) -> Result<MemberStatus, Error> {
        let reply = self.call(&method::STATUS, &pb::StatusRequest {}).await?;
        let header = reply.header.unwrap_or_default();
        Ok(MemberStatus {
            member_id: header.member_id,
            leader: reply.leader,
            version: reply.version,
            revision: header.revision,
            raft_term: reply.raft_term,
            db_size: reply.db_size,
            db_size_in_use: reply.db_size_in_use,
            is_learner: reply.is_learner,
            errors: reply.errors,
        })
    }

    /// Frees unused disk space on the connected member. etcd blocks all requests meanwhile. There
    /// is no timeout while the member is alive.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.defragment().await?;
    /// # Ok(()) });
    /// ```
    pub async fn defragment(&self) -> Result<(), Error> {
        self.without_response_timeout()
            .call(&method::DEFRAGMENT, &pb::DefragmentRequest {})
            .await
            .map(drop)
    }

    /// Transfers leadership to another member. Only the leader accepts this call.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let leader = client.status().await?.leader;
    /// client.move_leader(leader).await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The connected member is not the leader.
    pub async fn move_leader(&self, to: u64) -> Result<(), Error> {
        let request = pb::MoveLeaderRequest { target_id: to };
        self.call(&method::MOVE_LEADER, &request).await.map(drop)
    }

    /// Streams a snapshot of the connected member's store.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::io::Write as _;
    ///
    /// let mut file = tempfile::tempfile()?;
    /// let mut snapshot = client.snapshot().await?;
    /// while let Some(chunk) = snapshot.next().await? {
    ///     file.write_all(&chunk)?;
    /// }
    /// # Ok(()) });
    /// ```
    ///
    /// There is no timeout while the member is alive: it copies its store before it sends the first
    /// chunk, which can take minutes. If the member exits meanwhile, the request is retried for the
    /// client's timeout, and then fails.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        if let Err(absent @ (Error::NotSent(_) | Error::Unanswered(_))) = self.status().await {
            return Err(absent);
        }
        let client = self.without_response_timeout();
        let responses = client.stream(&method::SNAPSHOT, &pb::SnapshotRequest {}).await?;
        Ok(Snapshot { responses, version: String::new(), remaining: u64::MAX })
    }
}

/// A snapshot download. As in every etcd snapshot file, the last 32 bytes are the SHA-256 of the
/// rest.
pub struct Snapshot {
    responses: ResponseStream<pb::SnapshotResponse>,
    version: String,
    remaining: u64,
}

impl Snapshot {
    /// Returns the next chunk, or `None` when the snapshot is complete.
    ///
    /// # Errors
    /// The connection broke. A snapshot cannot be resumed: request a new one.
    pub async fn next(&mut self) -> Result<Option<bytes::Bytes>, Error> {
        let Some(reply) = self.responses.next().await? else {
            if self.remaining == 0 {
                return Ok(None);
            }
            let text = format!("the snapshot ended {} bytes too early", self.remaining);
            return Err(Error::Unanswered(Status::new(Code::DataLoss, text)));
        };

        self.remaining = reply.remaining_bytes;
        if !reply.version.is_empty() {
            self.version = reply.version;
        }
        Ok(Some(reply.blob))
    }

    /// Bytes remaining after the last chunk returned.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// The storage version. Empty if the server is too old to report it.
    pub fn version(&self) -> &str {
        &self.version
    }
}
