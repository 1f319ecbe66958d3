//! Registration of proxies. Each proxy of a cluster has a key `PREFIX/ADDRESS` with a lease, so the
//! others can find it.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::namespace::Namespace;
use super::options::ResolverOptions;
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::connections::reply::Status;
use crate::log::Log;
use crate::platform::runtime::time;

/// Delay before retrying a failed call to the cluster.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The value of a registration key, in the format of etcd's resolver.
#[derive(Debug, Deserialize, Serialize)]
struct EndpointEntry {
    #[serde(rename = "Addr")]
    address: String,
    /// JSON inside a string.
    #[serde(rename = "Metadata", default)]
    metadata: String,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Metadata {
    name: String,
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

pub(crate) fn member(address: &str, name: &str) -> pb::Member {
    pb::Member {
        name: name.to_owned(),
        client_ur_ls: vec![address.to_owned()],
        ..pb::Member::default()
    }
}

/// Returns all registered proxies.
pub(crate) async fn list_proxies(
    upstream: &GrpcClient,
    namespace: &Namespace,
    prefix: &str,
) -> Result<Vec<pb::Member>, Status> {
    let mut key = Bytes::from(format!("{prefix}/"));
    let mut end = Bytes::from(format!("{prefix}0"));
    namespace.prefix_range(&mut key, &mut end);
    let request = pb::RangeRequest { key, range_end: end, ..pb::RangeRequest::default() };
    let call = UpstreamCall::internal("/etcdserverpb.KV/Range");
    let response = upstream.call_unary(&call, &request.encode_to_vec().into(), true).await?;

    let pairs =
        pb::RangeResponse::decode(response).map(|response| response.kvs).unwrap_or_default();
    // The prefix may also contain keys that are not registrations.
    let entries =
        pairs.iter().filter_map(|pair| serde_json::from_slice::<EndpointEntry>(&pair.value).ok());
    let member_of = |entry: EndpointEntry| {
        let metadata = serde_json::from_str::<Metadata>(&entry.metadata).unwrap_or_default();
        member(&entry.address, &metadata.name)
    };
    Ok(entries.map(member_of).collect())
}

/// Registers this proxy, and renews its lease until the process ends.
pub(crate) async fn keep_registered(
    upstream: Rc<GrpcClient>,
    namespace: Namespace,
    resolver: ResolverOptions,
    address: String,
    log: Rc<Log>,
) {
    loop {
        let lease = match register(&upstream, &namespace, &resolver, &address).await {
            Ok(lease) => lease,
            Err(status) => {
                let fields = [("error", (&status.message).into())];
                log.warn("failed to register this proxy; trying again", &fields);
                time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        log.info("registered this proxy", &[("address", (&address).into())]);

        let interval = Duration::from_secs(resolver.ttl_s.unsigned_abs()) / 3;
        loop {
            time::sleep(interval).await;
            // After a failure, the TTL leaves time for another attempt.
            if let Ok(Some(..=0)) = time::timeout(interval, renew(&upstream, lease)).await {
                // The lease has expired, so register again.
                break;
            }
        }
    }
}

/// Renews a lease, and returns its TTL. `None` if the call failed.
async fn renew(upstream: &Rc<GrpcClient>, id: i64) -> Option<i64> {
    let call = UpstreamCall::internal("/etcdserverpb.Lease/LeaseKeepAlive");
    let mut stream = upstream.open(&call).ok()?;
    stream.send(&pb::LeaseKeepAliveRequest { id }.encode_to_vec(), false);
    let response = stream.next().await.ok()??;
    Some(pb::LeaseKeepAliveResponse::decode(response).ok()?.ttl)
}

async fn register(
    upstream: &GrpcClient,
    namespace: &Namespace,
    resolver: &ResolverOptions,
    address: &str,
) -> Result<i64, Status> {
    let grant = pb::LeaseGrantRequest { ttl: resolver.ttl_s, id: 0 };
    let call = UpstreamCall::internal("/etcdserverpb.Lease/LeaseGrant");
    let response = upstream.call_unary(&call, &grant.encode_to_vec().into(), true).await?;
    let lease =
        pb::LeaseGrantResponse::decode(response).map(|response| response.id).unwrap_or_default();

    let mut key = Bytes::from(format!("{}/{address}", resolver.prefix));
    namespace.prefix_key(&mut key);
    let metadata = serde_json::to_string(&Metadata { name: host_name() }).unwrap_or_default();
    let entry = EndpointEntry { address: address.to_owned(), metadata };
    let value = serde_json::to_vec(&entry).unwrap_or_default().into();
    let put = pb::PutRequest { key, value, lease, ..pb::PutRequest::default() };

    let call = UpstreamCall::internal("/etcdserverpb.KV/Put");
    // The put is idempotent.
    upstream.call_unary(&call, &put.encode_to_vec().into(), true).await?;
    Ok(lease)
}
