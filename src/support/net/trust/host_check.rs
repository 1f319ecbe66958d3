//! Checks that a certificate is valid for the host that was dialled.

use std::fmt::Display;
use std::net::IpAddr;

use crate::trust::Certificate;

/// Why a certificate is not valid for a host. The messages are Go's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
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
        if let Ok(address) = without_brackets(host).parse::<IpAddr>() {
            let address = address.to_canonical();
            if self.ip_addresses.iter().any(|own| own.to_canonical() == address) {
                return Ok(());
            }
            if self.ip_addresses.is_empty() {
                return Err(if self.matches_legacy_common_name(host) {
                    HostError::LegacyCommonName
                } else {
                    HostError::NoAddresses { address }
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
        self.alternative_names().encoded.is_empty()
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

fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host)
}

/// Whether a host matches a pattern. A wildcard matches exactly the leftmost label.
fn matches_pattern(host: &str, pattern: &str) -> bool {
    let relative_host = host.strip_suffix('.').unwrap_or(host);
    let wildcard_parent = pattern.strip_prefix("*.");

    // Go compares names that are not valid host names literally.
    if !is_host_name(relative_host) || !is_host_name(wildcard_parent.unwrap_or(pattern)) {
        return !matches!(host, "" | ".") && host.eq_ignore_ascii_case(pattern);
    }

    match (wildcard_parent, relative_host.split_once('.')) {
        (Some(wildcard_parent), Some((_, parent))) => parent.eq_ignore_ascii_case(wildcard_parent),
        _ => relative_host.eq_ignore_ascii_case(pattern),
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label =
        |label: &str| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed);

    name.split('.').all(is_label)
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
