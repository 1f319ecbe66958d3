//! Calls to single members: status, defragmentation, leadership and snapshots.

use norn_proto::etcdserverpb as pb;

use crate::call::Answers;
use crate::client::Client;
use crate::error::Error;
use crate::method;
use crate::status::{Code, Status};

/// The state of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    pub member_id: u64,
    /// Member that leads. 0: none.
    pub leader: u64,
    /// Version of the server program.
    pub version: String,
    pub revision: i64,
    pub raft_term: u64,
    /// Size of the data on disk, and how much of it is in use, in bytes.
    pub db_size: i64,
    pub db_size_in_use: i64,
    pub is_learner: bool,
    /// Troubles such as a full disk, in the server's words.
    pub errors: Vec<String>,
}

impl Client {
    /// The state of the member that answers. For a certain member use [`Client::at`] first.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// for endpoint in client.endpoints() {
    ///     let status = client.at(endpoint.as_str())?.status().await?;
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

    /// Frees disk space that is not in use, on the member that answers. An etcd stands still
    /// meanwhile. There is no timeout while the member is alive.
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

    /// Hands leadership to another member. Only the leader accepts this call.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let leader = client.status().await?.leader;
    /// client.move_leader(leader).await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The member that answers does not lead.
    pub async fn move_leader(&self, to: u64) -> Result<(), Error> {
        let request = pb::MoveLeaderRequest { target_id: to };
        self.call(&method::MOVE_LEADER, &request).await.map(drop)
    }

    /// Copies the whole store of the member that answers.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::io::Write as _;
    ///
    /// let mut file = tempfile::tempfile()?;
    /// let mut snapshot = client.snapshot().await?;
    /// while let Some(piece) = snapshot.next().await? {
    ///     file.write_all(&piece)?;
    /// }
    /// # Ok(()) });
    /// ```
    ///
    /// There is no time limit for a member that is there: it makes a copy before it sends the first
    /// piece, which takes minutes if the store is large. If the member exits meanwhile, the request
    /// is retried for the client's timeout, and then fails.
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        if let Err(absent @ (Error::NotSent(_) | Error::Unanswered(_))) = self.status().await {
            return Err(absent);
        }
        let client = self.without_response_timeout();
        let answers = client.stream(&method::SNAPSHOT, &pb::SnapshotRequest {}).await?;
        Ok(Snapshot { answers, version: String::new(), remaining: u64::MAX })
    }
}

/// A snapshot on its way. Its last 32 bytes are the SHA-256 of those before them, as in every
/// snapshot file of etcd.
pub struct Snapshot {
    answers: Answers<pb::SnapshotResponse>,
    version: String,
    remaining: u64,
}

impl Snapshot {
    /// The next piece. `None`: the snapshot is complete.
    ///
    /// # Errors
    /// The connection broke. A snapshot cannot go on with another member: begin a new one.
    pub async fn next(&mut self) -> Result<Option<bytes::Bytes>, Error> {
        let Some(reply) = self.answers.next().await? else {
            let is_whole = self.remaining == 0;
            let cut = || {
                let text = format!("the snapshot ended {} bytes too early", self.remaining);
                Error::Unanswered(Status::new(Code::DataLoss, text))
            };
            return if is_whole { Ok(None) } else { Err(cut()) };
        };
        self.remaining = reply.remaining_bytes;
        if !reply.version.is_empty() {
            self.version = reply.version;
        }
        Ok(Some(reply.blob))
    }

    /// Bytes that are still to come after the last piece.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Version of the stored data. Empty: the server is too old to say.
    pub fn version(&self) -> &str {
        &self.version
    }
}
