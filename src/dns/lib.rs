//! DNS SRV discovery: finds the hosts and ports that offer a service in a domain.
//!
//! The C library only resolves addresses, so this crate queries DNS servers itself. It blocks,
//! because it is only used at startup.

mod query;
mod resolv_conf;

pub use query::{Target, lookup};

/// Looks up the members of a cluster under etcd's SRV service names. `name` is the suffix from
/// `--discovery-srv-name`.
///
/// # Errors
/// Neither the TLS nor the plain service is found. The message has Go's error for both.
pub fn targets(
    service: &str,
    name: &str,
    domain: &str,
) -> Result<Vec<(&'static str, Target)>, String> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for (scheme, service) in [("https", format!("{service}-ssl")), ("http", service.to_owned())] {
        match lookup(&format!("_{service}{suffix}._tcp.{domain}")) {
            Ok(targets) => found.extend(targets.into_iter().map(|target| (scheme, target))),
            Err(error) => errors
                .push(format!("error querying DNS SRV records for _{service}{suffix} {error}")),
        }
    }
    if found.is_empty() { Err(errors.join("; ")) } else { Ok(found) }
}
