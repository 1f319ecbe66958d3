//! DNS SRV discovery: finds the hosts and ports that offer a service in a domain.
//!
//! The C library only resolves addresses, so this crate queries DNS servers itself. It blocks,
//! because it is only used at startup.

mod query;
mod resolv_conf;

pub use query::{LookupError, Target, lookup_srv};

/// Neither the TLS nor the plain service was found.
#[derive(Debug, thiserror::Error)]
#[error("{}", describe_failures(.failures))]
pub struct DiscoveryError {
    /// The name of each service, and why its lookup failed.
    pub failures: Vec<(String, LookupError)>,
}

fn describe_failures(failures: &[(String, LookupError)]) -> String {
    let describe =
        |(service, error): &(_, _)| format!("error querying DNS SRV records for {service} {error}");
    failures.iter().map(describe).collect::<Vec<_>>().join("; ")
}

/// Looks up the members of a cluster under etcd's SRV service names. `name` is the suffix from
/// `--discovery-srv-name`.
///
/// # Errors
/// Neither the TLS nor the plain service is found. The message has Go's error for both.
pub fn discover(
    service: &str,
    name: &str,
    domain: &str,
) -> Result<Vec<(&'static str, Target)>, DiscoveryError> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let mut found = Vec::new();
    let mut failures = Vec::new();
    for (scheme, service) in [("https", format!("{service}-ssl")), ("http", service.to_owned())] {
        match lookup_srv(&format!("_{service}{suffix}._tcp.{domain}")) {
            Ok(targets) => found.extend(targets.into_iter().map(|target| (scheme, target))),
            Err(error) => failures.push((format!("_{service}{suffix}"), error)),
        }
    }
    if found.is_empty() { Err(DiscoveryError { failures }) } else { Ok(found) }
}
