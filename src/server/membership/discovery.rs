//! Discovers the initial members through DNS or a discovery service when the flags do not list
//! them.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use norn_client::method;
use norn_node::Member;
use norn_proto::etcdserverpb as pb;
use pb::range_request::{SortOrder, SortTarget};

use super::registry_client::{POLL_INTERVAL, RegistryClient};
use super::same_address;
use crate::config::MemberConfig;
use crate::config::discovery::{Discovery, Registry};
use crate::log::Log;
use crate::platform::runtime::time;

/// Maximum backoff while the discovery service is unreachable. The backoff starts at one second and
/// doubles.
const MAX_BACKOFF: Duration = Duration::from_secs(256);
const RETRIES_MAX: u32 = 8;

/// Why the initial members were not found. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error(transparent)]
    Dns(#[from] norn_net::dns::DiscoveryError),
    #[error("cannot find local etcd member {name:?} in SRV records")]
    NotInRecords { name: String },
    #[error(transparent)]
    Registry(#[from] norn_client::Error),
    #[error("discovery: too many retries")]
    TooManyRetries,
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    InvalidSize,
    #[error("discovery: cluster is full")]
    ClusterFull,
    #[error("error setting up initial cluster: {0}")]
    InvalidMembers(#[from] norn_go::urls::ClusterError),
}

/// Returns the configuration with the initial cluster filled in.
///
/// # Errors
/// Discovery failed. The message is etcd's.
pub(crate) async fn resolve_initial_cluster(
    config: &MemberConfig,
    log: &Rc<Log>,
) -> Result<MemberConfig, DiscoveryError> {
    let (text, token) = match &config.discovery {
        Discovery::Flags if !config.initial_cluster.is_empty() => return Ok(config.clone()),
        Discovery::Flags => (config.initial_cluster_text.clone(), config.token.clone()),
        Discovery::Domain { domain, service_name } => {
            (discover_from_dns(config, domain, service_name, log).await?, config.token.clone())
        }
        Discovery::Registry(registry) => {
            (discover_from_registry(config, registry, log).await?, registry.token.clone())
        }
    };

    Ok(MemberConfig {
        initial_cluster: norn_go::urls::parse_cluster(&text)?,
        initial_cluster_text: text,
        token,
        ..config.clone()
    })
}

/// Builds the text of `--initial-cluster` from the domain's SRV records, one of which must be this
/// member's.
async fn discover_from_dns(
    config: &MemberConfig,
    domain: &str,
    service_name: &str,
    log: &Rc<Log>,
) -> Result<String, DiscoveryError> {
    let targets = norn_net::dns::discover("etcd-server", service_name, domain)?;

    let mut members = Vec::new();
    let mut unnamed = 0;
    let mut has_own = false;
    for (scheme, target) in targets {
        let host = match target.host.parse::<IpAddr>() {
            Ok(IpAddr::V6(address)) => format!("[{address}]"),
            _ => target.host.clone(),
        };
        let url = format!("{scheme}://{host}:{}", target.port);

        let mut is_own = false;
        for own in &config.advertise_peer_urls {
            if same_address::urls_match(std::slice::from_ref(own), std::slice::from_ref(&url)).await
            {
                is_own = true;
            }
        }

        // The records have no names, so the other members are numbered.
        let name = if is_own {
            has_own = true;
            config.name.clone()
        } else {
            let name = unnamed.to_string();
            unnamed += 1;
            name
        };

        log.info(
            "got bootstrap from DNS for etcd-server",
            &[("host", (&target.host).into()), ("url", (&url).into()), ("name", (&name).into())],
        );
        members.push(format!("{name}={url}"));
    }

    if !has_own {
        return Err(DiscoveryError::NotInRecords { name: config.name.clone() });
    }
    Ok(members.join(","))
}

/// A member's entry in the discovery service.
struct Registration {
    /// The member's ID in hexadecimal.
    id: String,
    /// The member's part of `--initial-cluster`: `name=url`.
    entry: String,
}

/// This cluster's key prefix in the discovery service.
struct DiscoveryClient<'a> {
    registry: &'a Registry,
    cluster: RegistryClient,
    log: &'a Log,
}

impl DiscoveryClient<'_> {
    fn key(&self, rest: &str) -> String {
        format!("/_etcd/registry/{}/{rest}", self.registry.token)
    }

    /// Reads from the discovery service, and retries with a backoff after any error.
    async fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, DiscoveryError> {
        let mut backoff = Duration::from_secs(1);
        for _ in 0..RETRIES_MAX {
            let reason = match self.cluster.call(&method::RANGE, request).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error.to_string(),
            };

            let backoff_text = format!("{backoff:?}");
            let fields = [("reason", (&reason).into()), ("backoff", (&backoff_text).into())];
            self.log.warn("retry connecting to discovery service", &fields);
            time::sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
        Err(DiscoveryError::TooManyRetries)
    }

    /// The number of initial members, as the operator has configured it.
    async fn size(&self) -> Result<usize, DiscoveryError> {
        let key = self.key("_config/size").into();
        let reply = self.range(&pb::RangeRequest { key, ..Default::default() }).await?;
        let kv = reply.kvs.first().ok_or(DiscoveryError::NoSize)?;

        let text = std::str::from_utf8(&kv.value).map_err(|_| DiscoveryError::InvalidSize)?;
        match text.trim().parse() {
            Ok(size) if size > 0 => Ok(size),
            _ => Err(DiscoveryError::InvalidSize),
        }
    }

    /// The members in the order in which they have registered.
    async fn members(&self) -> Result<Vec<Registration>, DiscoveryError> {
        let prefix = self.key("members/");
        let request = pb::RangeRequest {
            // `0` is the character after `/`, so this key ends the range of all keys with the
            // prefix.
            range_end: prefix.replace("members/", "members0").into(),
            key: prefix.clone().into(),
            sort_target: SortTarget::Create as i32,
            sort_order: SortOrder::Ascend as i32,
            ..Default::default()
        };

        let reply = self.range(&request).await?;

        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let registration = |kv: &norn_proto::mvccpb::KeyValue| {
            let id = kv.key.get(prefix.len()..).unwrap_or_default();
            Registration { id: text(id), entry: text(&kv.value) }
        };
        Ok(reply.kvs.iter().map(registration).collect())
    }
}

/// Registers this member with the discovery service, and waits until the cluster has its configured
/// size. Returns the text of `--initial-cluster`.
async fn discover_from_registry(
    config: &MemberConfig,
    registry: &Registry,
    log: &Rc<Log>,
) -> Result<String, DiscoveryError> {
    let endpoints = registry.endpoints.join(",");
    log.info("Bootstrapping cluster using v3 discovery", &[("endpoints", (&endpoints).into())]);
    let discovery =
        DiscoveryClient { registry, cluster: RegistryClient::new(registry).await?, log };

    let own = Member::new(&config.name, config.advertise_peer_urls.clone(), &registry.token, None);
    let own_id = format!("{:x}", own.id);
    let size = discovery.size().await?;
    // Only the first `size` registrations make up the cluster.
    let is_registered =
        |members: &[Registration]| members.iter().take(size).any(|member| member.id == own_id);

    let mut members = discovery.members().await?;
    if members.len() >= size && !is_registered(&members) {
        return Err(DiscoveryError::ClusterFull);
    }

    if !is_registered(&members) {
        let urls = config.advertise_peer_urls.iter().map(|url| format!("{}={url}", config.name));
        let request = pb::PutRequest {
            key: discovery.key(&format!("members/{own_id}")).into(),
            value: urls.collect::<Vec<_>>().join(",").into(),
            ..Default::default()
        };
        discovery.cluster.call(&method::PUT, &request).await?;
        log.info("register member itself succeeded", &[("memberId", (&own_id).into())]);
        members = discovery.members().await?;
    }

    while members.len() < size {
        let found = i64::try_from(members.len()).unwrap_or(i64::MAX);
        let needed = i64::try_from(size).unwrap_or(i64::MAX);
        log.info(
            "waiting for peers from discovery service",
            &[("clusterSize", needed.into()), ("found-peers", found.into())],
        );
        time::sleep(POLL_INTERVAL).await;
        members = discovery.members().await?;
    }

    // Other members may have registered between this member's check and its registration.
    if !is_registered(&members) {
        return Err(DiscoveryError::ClusterFull);
    }
    let initial_members: Vec<String> =
        members.into_iter().take(size).map(|member| member.entry).collect();
    Ok(initial_members.join(","))
}
