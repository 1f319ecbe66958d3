//! Finds out which members are running, and at which endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use norn_client::{Client, Error, Member};
use norn_go::urls;
use tokio::net::UnixStream;

use super::plan::Liveness;
use crate::commands::metrics::Metrics;

pub(super) struct Probes {
    pub liveness: BTreeMap<u64, Liveness>,
    /// Endpoints that responded, with the member behind each.
    endpoints: Vec<(u64, String)>,
}

impl Probes {
    /// Probes all members at once. One that is down is retried for the whole command timeout, so a
    /// quick restart does not count as a failure.
    pub(crate) async fn run(client: &Client, members: &[Member], dial_timeout: Duration) -> Probes {
        // The command line may reach a member whose advertised URLs cannot be reached from here.
        let advertised = members.iter().flat_map(|member| &member.client_urls);
        let endpoints: BTreeSet<&String> = advertised.chain(client.endpoints()).collect();
        let status = async |url: &String| client.with_endpoints(url.as_str())?.status().await;
        let (statuses, listening) = join(
            join_all(endpoints.iter().map(|url| status(url))),
            join_all(members.iter().map(|member| is_listening(member, dial_timeout))),
        )
        .await;

        let mut probes = Probes { liveness: BTreeMap::new(), endpoints: Vec::new() };
        for (member, is_listening) in members.iter().zip(listening) {
            let liveness = if is_listening { Liveness::Connected } else { Liveness::Down };
            probes.liveness.insert(member.id, liveness);
        }
        for (url, status) in endpoints.into_iter().zip(statuses) {
            let (id, liveness) = match status {
                Ok(status) if status.errors.iter().any(|error| error.contains("CORRUPT")) => {
                    (status.member_id, Liveness::CorruptAlarm)
                }
                Ok(status) => (status.member_id, Liveness::Running),
                // Only a running server rejects a request: for example, a learner that is asked for
                // a token.
                Err(Error::Refused(_)) => {
                    let owner = members.iter().find(|member| member.client_urls.contains(url));
                    let Some(owner) = owner else { continue };
                    (owner.id, Liveness::Running)
                }
                Err(_) => continue,
            };
            probes.liveness.insert(id, liveness);
            probes.endpoints.push((id, url.clone()));
        }

        // A firewall may hide a healthy member from this machine, but not from its peers.
        let metrics = async |url: &String| {
            let client = client.with_endpoints(url.as_str()).ok()?;
            tokio::time::timeout(dial_timeout, client.http_get("/metrics")).await.ok()?.ok()
        };
        let pages = join_all(probes.endpoints.iter().map(|(_, url)| metrics(url))).await;
        let pages: Vec<_> = pages.iter().flatten().map(|page| Metrics::parse(page)).collect();
        for id in pages.iter().flat_map(Metrics::active_peers) {
            if let Some(liveness @ Liveness::Down) = probes.liveness.get_mut(&id) {
                *liveness = Liveness::Connected;
            }
        }
        probes
    }

    pub(crate) fn endpoints_of(&self, id: u64) -> Vec<String> {
        let own = self.endpoints.iter().filter(|(member, _)| *member == id);
        own.map(|(_, url)| url.clone()).collect()
    }
}

/// Whether any client or peer URL of the member accepts a connection.
async fn is_listening(member: &Member, timeout: Duration) -> bool {
    let accepts = async |url: &String| match urls::socket_path(url) {
        Some(path) => UnixStream::connect(path).await.is_ok(),
        None => norn_net::dial::connect(&urls::socket_address(url)).await.is_ok(),
    };
    let urls = member.client_urls.iter().chain(&member.peer_urls);
    let results = join_all(urls.map(|url| tokio::time::timeout(timeout, accepts(url)))).await;
    results.contains(&Ok(true))
}
