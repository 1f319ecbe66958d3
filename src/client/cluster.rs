//! Cluster membership.

use norn_proto::etcdserverpb as pb;

use crate::client::Client;
use crate::error::Error;
use crate::method;

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member ID.
    pub id: u64,
    /// Empty: the member has not started yet.
    pub name: String,
    /// The URLs on which the member serves its peers.
    pub peer_urls: Vec<String>,
    /// The URLs on which the member serves clients. Empty until it has started.
    pub client_urls: Vec<String>,
    /// A learner replicates the log but does not vote.
    pub is_learner: bool,
}

impl From<pb::Member> for Member {
    fn from(member: pb::Member) -> Member {
        let pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner } = member;
        Member { id, name, peer_urls: peer_ur_ls, client_urls: client_ur_ls, is_learner }
    }
}

impl Client {
    /// Lists the members, with a linearizable read.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let members = client.members().await?;
    /// assert_eq!(members.len(), 1);
    /// # Ok(()) });
    /// ```
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let request = pb::MemberListRequest { linearizable: true };
        let reply = self.call(&method::MEMBER_LIST, &request).await?;
        Ok(reply.members.into_iter().map(Member::from).collect())
    }

    /// Adds a voting member. Start it afterwards with these peer URLs.
    ///
    /// # Errors
    /// The cluster would lose its quorum.
    pub async fn add_member(&self, peer_urls: &[&str]) -> Result<Member, Error> {
        self.add(peer_urls, false).await
    }

    /// Adds a learner, which does not vote until [`Client::promote_member`] is called.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let learner = client.add_learner(&["http://10.0.0.4:2380"]).await?;
    /// assert!(learner.is_learner);
    /// # Ok(()) });
    /// ```
    pub async fn add_learner(&self, peer_urls: &[&str]) -> Result<Member, Error> {
        self.add(peer_urls, true).await
    }

    async fn add(&self, peer_urls: &[&str], is_learner: bool) -> Result<Member, Error> {
        let peer_ur_ls = peer_urls.iter().map(|url| (*url).to_owned()).collect();
        let request = pb::MemberAddRequest { peer_ur_ls, is_learner };
        Ok(self.call(&method::MEMBER_ADD, &request).await?.member.unwrap_or_default().into())
    }

    /// Promotes a learner to a voting member.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let learner = client.add_learner(&["http://10.0.0.4:2380"]).await?;
    /// let refused = client.promote_member(learner.id).await;
    /// assert!(refused.is_err(), "the learner has not caught up yet");
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The learner has not caught up with the leader.
    pub async fn promote_member(&self, id: u64) -> Result<(), Error> {
        self.call(&method::MEMBER_PROMOTE, &pb::MemberPromoteRequest { id }).await.map(drop)
    }

    /// Removes a member permanently.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let learner = client.add_learner(&["http://10.0.0.4:2380"]).await?;
    /// client.remove_member(learner.id).await?;
    /// assert_eq!(client.members().await?.len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The cluster would lose its quorum.
    pub async fn remove_member(&self, id: u64) -> Result<(), Error> {
        self.call(&method::MEMBER_REMOVE, &pb::MemberRemoveRequest { id }).await.map(drop)
    }

    /// Updates a member's peer URLs.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let learner = client.add_learner(&["http://10.0.0.4:2380"]).await?;
    /// client.update_member(learner.id, &["http://10.0.0.5:2380"]).await?;
    /// # Ok(()) });
    /// ```
    pub async fn update_member(&self, id: u64, peer_urls: &[&str]) -> Result<(), Error> {
        let peer_ur_ls = peer_urls.iter().map(|url| (*url).to_owned()).collect();
        let request = pb::MemberUpdateRequest { id, peer_ur_ls };
        self.call(&method::MEMBER_UPDATE, &request).await.map(drop)
    }

    /// Creates a client whose endpoints are the client URLs of all voting members.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let client = client.with_all_members().await?;
    /// assert_eq!(client.endpoints().len(), 1);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// No member advertises a client URL.
    pub async fn with_all_members(&self) -> Result<Client, Error> {
        let members = self.members().await?;
        let voting = members.into_iter().filter(|member| !member.is_learner);
        self.with_endpoints(voting.flat_map(|member| member.client_urls).collect::<Vec<_>>())
    }
}
