//! Checks that a certificate is valid for the host that was dialled.

use std::fmt::Display;
use std::net::IpAddr;

use crate::Certificate;

/// Why a certificate is not valid for a host. The messages are Go's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    #[error("x509: certificate relies on legacy Common Name field, use SANs instead")]
    LegacyCommonName,
    #[error(
        "x509: cannot validate certificate for {address} because it doesn't contain any IP SANs"
    )]
    NoAddresses { address: IpAddr },
    #[error("{}", describe_mismatch("IP SANs", .valid, .address))]
    OtherAddresses { valid: Vec<IpAddr>, address: IpAddr },
    #[error("x509: certificate is not valid for any names, but wanted to match {host}")]
    NoNames { host: String },
    #[error("{}", describe_mismatch("names", .valid, .host))]
    OtherNames { valid: Vec<String>, host: String },
}

impl Certificate {
    /// Matches the host against the IP or DNS subject alternative names.
    ///
    /// # Errors
    /// The certificate is not valid for the host. The message is Go's.
    pub fn verify_host(&self, host: &str) -> Result<(), HostError> {
        if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            let address = address.to_canonical();
            if self.ip_addresses.iter().any(|own| own.to_canonical() == address) {
                return Ok(());
            }
            if self.ip_addresses.is_empty() {
                return Err(match self.matches_legacy_common_name(host) {
                    true => HostError::LegacyCommonName,
                    false => HostError::NoAddresses { address },
                });
            }
            return Err(HostError::OtherAddresses { valid: self.ip_addresses.clone(), address });
        }
        if self.dns_names.iter().any(|pattern| matches_pattern(host, pattern)) {
            return Ok(());
        }
        if self.matches_legacy_common_name(host) {
            return Err(HostError::LegacyCommonName);
        }
        if self.dns_names.is_empty() {
            return Err(HostError::NoNames { host: host.to_owned() });
        }
        Err(HostError::OtherNames { valid: self.dns_names.clone(), host: host.to_owned() })
    }

    fn matches_legacy_common_name(&self, host: &str) -> bool {
        !self.has_alternative_names
            && self.common_name.as_deref().is_some_and(|name| matches_pattern(host, name))
    }
}

/// From this many names on, an error counts them instead of listing them.
const LISTED_MAX: usize = 100;

fn describe_mismatch<T: Display>(what: &str, own: &[T], host: &T) -> String {
    let own: Vec<String> = own.iter().map(ToString::to_string).collect();
    match own.len() {
        count @ LISTED_MAX.. => {
            format!("x509: certificate is valid for {count} {what}, but none matched {host}")
        }
        _ => format!("x509: certificate is valid for {}, not {host}", own.join(", ")),
    }
}

/// Whether a host matches a pattern. A wildcard matches exactly the leftmost label.
fn matches_pattern(host: &str, pattern: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    if host.is_empty() || pattern == "*" {
        return false;
    }
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(pattern), Some((first, rest))) => {
            !first.is_empty() && rest.eq_ignore_ascii_case(pattern)
        }
        _ => host.eq_ignore_ascii_case(pattern),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_one_label() {
        for (host, pattern) in [
            ("a.example", "A.example"),
            ("a.example.", "a.example"),
            ("a.b.example", "*.b.example"),
        ] {
            assert!(matches_pattern(host, pattern), "{host} {pattern}");
        }
        for (host, pattern) in [
            ("b.example", "a.example"),
            ("a.b.example", "*.example"),
            ("example", "*.example"),
            (".example", "*.example"),
            ("localhost", "*"),
            ("", ""),
        ] {
            assert!(!matches_pattern(host, pattern), "{host} {pattern}");
        }
    }
}
