//! Finds the leader, for requests that only it can authorize. A follower forwards a promotion, but
//! without the user of a certificate or a JWT.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use norn_client::{Client, method};
use norn_proto::etcdserverpb as pb;

use crate::connect::Config;

/// A client of the leader. It is `client` itself if the leader does not respond within the command
/// timeout, as when its advertised URLs cannot be reached from here.
pub(super) async fn client_of_leader(client: &Client, config: &Config) -> Client {
    let found = tokio::time::timeout(config.command_timeout, find(client, config)).await;
    found.ok().flatten().unwrap_or_else(|| client.clone())
}

async fn find(client: &Client, config: &Config) -> Option<Client> {
    let leader = client.status().await.ok()?.leader;
    let request = pb::MemberListRequest { linearizable: false };
    let members = client.call(&method::MEMBER_LIST, &request).await.ok()?.members;
    let advertised = members.into_iter().find(|member| member.id == leader)?.client_ur_ls;
    // Credentials that were given for TLS must not be sent without it.
    let is_allowed = |url: &&String| config.tls.is_empty() || !url.starts_with("http://");
    let urls: BTreeSet<&String> =
        advertised.iter().filter(is_allowed).chain(client.endpoints()).collect();
    let probe = async |url: &String| {
        let candidate = client.with_endpoints(url.as_str()).ok()?;
        (candidate.status().await.ok()?.member_id == leader).then_some(candidate)
    };
    let mut probes: FuturesUnordered<_> = urls.into_iter().map(probe).collect();
    loop {
        if let Some(found) = probes.next().await? {
            return Some(found);
        }
    }
}
