//! DNS SRV discovery: finds the hosts and ports that offer a service in a domain. The C library
//! only resolves addresses.

use std::net::SocketAddr;

use hickory_resolver::config::{NameServerConfig, ResolverConfig, ServerOrderingStrategy};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;
use hickory_resolver::{Resolver, TokioResolver};

/// Replaces the system's configuration with one server, as `address:port`. `resolv.conf` cannot
/// specify a port.
const SERVER_VARIABLE: &str = "NORN_DNS_SERVER";

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// Targets with the lowest priority come first.
    priority: u16,
    /// Share of this target among those of the same priority.
    weight: u16,
    pub host: String,
    pub port: u16,
}

#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error("cannot query DNS SRV records with the settings of /etc/resolv.conf: {0}")]
    Setup(#[from] NetError),
    /// Neither the TLS nor the plain service was found. Each failure has Go's message.
    #[error("{}", .0.join("; "))]
    NotFound(Vec<String>),
}

/// Looks up the members of a cluster under etcd's SRV service names, and returns each with its URL
/// scheme. `name` is the suffix from `--discovery-srv-name`. It blocks, so call it only at startup.
///
/// # Errors
/// Neither the TLS nor the plain service is found.
pub fn discover(
    service: &str,
    name: &str,
    domain: &str,
) -> Result<Vec<(&'static str, Target)>, DiscoveryError> {
    // The caller may be within a runtime, where no other can be started.
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(NetError::from)?.block_on(query_services(service, name, domain))
    };

    let result = std::thread::scope(|scope| scope.spawn(run).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn query_services(
    service: &str,
    name: &str,
    domain: &str,
) -> Result<Vec<(&'static str, Target)>, DiscoveryError> {
    let resolver = resolver()?;
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };

    let mut found = Vec::new();
    let mut failures = Vec::new();
    for (scheme, tls) in [("https", "-ssl"), ("http", "")] {
        let service = format!("_{service}{tls}{suffix}");
        let name = format!("{service}._tcp.{domain}");

        match lookup(&resolver, &name).await {
            Ok(targets) => found.extend(targets.into_iter().map(|target| (scheme, target))),
            Err(error) => {
                let cause =
                    if error.is_no_records_found() { "no such host" } else { &error.to_string() };
                failures.push(format!(
                    "error querying DNS SRV records for {service} lookup {name}: {cause}"
                ));
            }
        }
    }

    if found.is_empty() { Err(DiscoveryError::NotFound(failures)) } else { Ok(found) }
}

fn resolver() -> Result<TokioResolver, NetError> {
    let server = std::env::var(SERVER_VARIABLE).ok().and_then(|text| text.parse().ok());
    let mut builder = match server {
        Some(server) => Resolver::builder_with_config(only(server), TokioRuntimeProvider::new()),
        None => Resolver::builder_tokio()?,
    };

    // These are Go's rules. With EDNS, seven members fit into a datagram, where TCP may be blocked.
    let options = builder.options_mut();
    options.edns0 = true;
    options.try_tcp_on_error = true;
    options.num_concurrent_reqs = 1;
    options.server_ordering_strategy = ServerOrderingStrategy::UserProvidedOrder;

    builder.build()
}

fn only(address: SocketAddr) -> ResolverConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    for connection in &mut server.connections {
        connection.port = address.port();
    }

    ResolverConfig::from_parts(None, Vec::new(), vec![server])
}

/// The SRV records of a name, in order. The search list completes a relative name.
async fn lookup(resolver: &TokioResolver, name: &str) -> Result<Vec<Target>, NetError> {
    let response = resolver.srv_lookup(name).await?;

    let mut targets = Vec::new();
    for record in response.answers() {
        if let RData::SRV(srv) = &record.data {
            let host = srv.target.to_ascii().trim_end_matches('.').to_owned();
            targets.push(Target {
                priority: srv.priority,
                weight: srv.weight,
                host,
                port: srv.port,
            });
        }
    }

    targets.sort();
    Ok(targets)
}
