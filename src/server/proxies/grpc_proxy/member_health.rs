//! Keeps the proxy away from members that cannot serve.
//!
//! A member that is partitioned from its peers still accepts connections. Its calls time out and
//! its watches are silent, and the proxy's clients cannot choose another member themselves.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue};

use crate::client_api::grpc::HAS_LEADER;
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::platform::runtime::time;

/// Pause between two rounds of probes, and between the attempts of one probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a member may be without a leader, or silent. An election with the default timeouts
/// takes less.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes all endpoints until the process ends.
pub(crate) async fn monitor(upstream: Rc<GrpcClient>) {
    let mut members = BTreeMap::new();
    loop {
        time::sleep(PROBE_INTERVAL).await;

        // With one endpoint there is no choice.
        let mut urls = upstream.endpoints();
        if urls.len() == 1 {
            urls.clear();
        }
        members.retain(|url, _| urls.contains(url));
        for url in urls {
            if !members.contains_key(&url)
                && let Some(member) = upstream.for_endpoint(&url)
            {
                members.insert(url, member);
            }
        }

        let probes = members
            .iter()
            .map(|(url, member)| async move { (!has_leader(member).await).then(|| url.clone()) });
        let failed: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
        upstream.avoid(&failed);
    }
}

/// Whether the member confirms in time that it has a leader. The health service needs no user, and
/// learners reject it.
async fn has_leader(member: &GrpcClient) -> bool {
    let headers = HeaderMap::from_iter([(HAS_LEADER, HeaderValue::from_static("true"))]);
    let call = UpstreamCall::for_client("/grpc.health.v1.Health/Check", &headers);
    let probe = async {
        while member.call_unary(&call, &Bytes::new(), false).await.is_err() {
            time::sleep(PROBE_INTERVAL).await;
        }
    };
    time::timeout(PROBE_TIMEOUT, probe).await.is_ok()
}
