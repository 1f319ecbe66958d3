//! DNS SRV discovery: finds the hosts and ports that offer a service in a domain. The C library
//! only resolves addresses.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::config::{NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData};
use hickory_resolver::{Resolver, TokioResolver};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Replaces the system's configuration with one server, as `address:port`. `resolv.conf` cannot
/// specify a port.
const SERVER_VARIABLE: &str = "NORN_DNS_SERVER";

const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// hickory does not notice that a UDP port is closed, so a server that is down is only silent.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);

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
    #[error("cannot query DNS SRV records: {0}")]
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
    // As in Go and the C library, what is missing or invalid in this file is ignored.
    let servers = name_servers(&std::fs::read(RESOLV_CONF).unwrap_or_default())?;
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };

    let find = async |scheme: &'static str, tls: &str| {
        let service = format!("_{service}{tls}{suffix}");
        let targets = lookup(&servers, &format!("{service}._tcp.{domain}")).await;

        (scheme, service, targets)
    };
    let (secure, plain) = tokio::join!(find("https", "-ssl"), find("http", ""));

    let mut found = Vec::new();
    let mut failures = Vec::new();
    for (scheme, service, targets) in [secure, plain] {
        match targets {
            Ok(targets) => found.extend(targets.into_iter().map(|target| (scheme, target))),
            Err(error) => {
                failures.push(format!("error querying DNS SRV records for {service} {error}"));
            }
        }
    }

    if found.is_empty() { Err(DiscoveryError::NotFound(failures)) } else { Ok(found) }
}

/// A resolver for each name server and protocol, in the order in which to ask them. One resolver
/// for all would spend its whole timeout on a first server that is down. It would not try TCP after
/// a datagram that is cut within a record either.
fn name_servers(resolv_conf: &[u8]) -> Result<Vec<NameServer>, NetError> {
    let (system, _) = resolv_conf::Config::parse_with_errors(resolv_conf);

    let to_name = |domain: &String| Name::from_ascii(domain).ok();
    let domain = system.get_system_domain().as_ref().and_then(to_name);
    let search: Vec<Name> = system.get_last_search_or_domain().filter_map(to_name).collect();

    let mut options = ResolverOpts::default();
    options.ndots = system.ndots as usize;
    options.timeout = Duration::from_secs(system.timeout.into()).max(TIMEOUT_MIN);
    options.attempts = (system.attempts as usize).saturating_sub(1);
    // With EDNS, seven members fit into a datagram, where TCP may be blocked.
    options.edns0 = true;

    let mut servers = Vec::new();
    for address in server_addresses(&system) {
        for mut server in [NameServerConfig::udp(address.ip()), NameServerConfig::tcp(address.ip())]
        {
            server.connections[0].port = address.port();

            let config = ResolverConfig::from_parts(domain.clone(), search.clone(), vec![server]);
            let builder = Resolver::builder_with_config(config, TokioRuntimeProvider::new());
            let resolver = builder.with_options(options.clone()).build()?;
            servers.push(NameServer { address, resolver });
        }
    }
    Ok(servers)
}

/// The server is on this machine unless the environment or the system names one.
fn server_addresses(system: &resolv_conf::Config) -> Vec<SocketAddr> {
    if let Some(address) = std::env::var(SERVER_VARIABLE).ok().and_then(|text| text.parse().ok()) {
        return vec![address];
    }
    if system.nameservers.is_empty() {
        return vec![SocketAddr::from((Ipv4Addr::LOCALHOST, PORT))];
    }

    system.nameservers.iter().map(|ip| SocketAddr::new(ip.into(), PORT)).collect()
}

#[derive(Clone)]
struct NameServer {
    address: SocketAddr,
    resolver: TokioResolver,
}

/// Why a lookup failed. The messages begin as Go's.
#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error("lookup {name} on {server}: no such host")]
    NotFound { name: String, server: SocketAddr },
    #[error("lookup {name} on {server}: {source}")]
    Failed { name: String, server: SocketAddr, source: Box<NetError> },
}

/// The SRV records of a name, from the first server that says whether it has any. The next server
/// is asked as well when one fails, or after [`NEXT_SERVER_DELAY`].
async fn lookup(servers: &[NameServer], name: &str) -> Result<Vec<Target>, LookupError> {
    let mut unasked = servers.iter().cloned();
    let mut queries = JoinSet::new();
    let mut first_failure = None;

    loop {
        if let Some(server) = unasked.next() {
            queries.spawn(ask(server, name.to_owned()));
        }

        let Ok(finished) = timeout(NEXT_SERVER_DELAY, queries.join_next()).await else { continue };
        let Some(finished) = finished else {
            return Err(first_failure.expect("there is always a server"));
        };

        match finished.expect("a query does not panic") {
            Err(failure @ LookupError::Failed { .. }) => first_failure.get_or_insert(failure),
            answer => return answer,
        };
    }
}

async fn ask(server: NameServer, name: String) -> Result<Vec<Target>, LookupError> {
    let NameServer { address: server, resolver } = server;

    match query(&resolver, &name).await {
        Ok(targets) => Ok(targets),
        Err(error) if error.is_no_records_found() => Err(LookupError::NotFound { name, server }),
        Err(error) => Err(LookupError::Failed { name, server, source: error.into() }),
    }
}

/// The SRV records of a name, in order. The search list completes a relative name.
async fn query(resolver: &TokioResolver, name: &str) -> Result<Vec<Target>, NetError> {
    // A name in ASCII may have underscores, as those of Docker Compose do.
    let response = resolver.srv_lookup(Name::from_ascii(name)?).await?;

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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invalid_search_domain_leaves_the_servers_in_use() {
        let servers = name_servers(b"nameserver 127.0.0.8\nsearch a..b example\n").unwrap();
        let addresses: Vec<String> =
            servers.iter().map(|server| server.address.to_string()).collect();

        assert_eq!(addresses, ["127.0.0.8:53", "127.0.0.8:53"]);
    }
}
