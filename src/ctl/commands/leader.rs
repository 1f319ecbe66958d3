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

    let has_tls_options = !config.tls.is_empty() || !config.insecure_transport;
    let is_allowed = |url: &&String| may_dial(url, client.endpoints(), has_tls_options);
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

/// Credentials that were given for TLS must not be sent without it.
fn may_dial(advertised: &str, endpoints: &[String], has_tls_options: bool) -> bool {
    let is_tls = |url: &str| {
        let scheme = url.split_once(':').map_or("", |(scheme, _)| scheme);
        scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("unixs")
    };
    is_tls(advertised) || !(has_tls_options || endpoints.iter().any(|url| is_tls(url)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_is_dialled_only_by_a_client_without_tls() {
        for (endpoint, has_tls_options, expected) in [
            ("http://a:1", false, true),
            ("a:1", false, true),
            ("a:1", true, false),
            ("https://a:1", false, false),
            ("unixs:a", false, false),
        ] {
            let endpoints = [endpoint.to_owned()];
            assert_eq!(may_dial("http://b:1", &endpoints, has_tls_options), expected, "{endpoint}");
            assert!(may_dial("https://b:1", &endpoints, has_tls_options));
        }
    }
}
