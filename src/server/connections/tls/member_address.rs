//! Checks that a member connects from an address for which its certificate is valid.

use std::net::IpAddr;

use super::CertNames;
use super::error::quoted;
use crate::platform::runtime::net::{resolve, reverse_lookup};

/// Why a certificate is not valid for the address that a member connects from.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("x509: certificate is valid for {}, not {from}", join(.valid))]
    OtherAddresses { valid: Vec<IpAddr>, from: IpAddr },
    #[error("tls: \"{from}\" does not match any of DNSNames [{}]", quoted(.valid))]
    OtherNames { valid: Vec<String>, from: IpAddr },
}

fn join(addresses: &[IpAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Matches the address against the certificate's IP SANs, and then against its DNS names: the
/// reverse lookup of the address must match one, or one must resolve to the address. A certificate
/// without SANs is valid anywhere.
///
/// # Errors
/// The address does not match. The message is for the log.
pub(crate) async fn check(names: &CertNames, from: IpAddr) -> Result<(), AddressError> {
    let CertNames { ip_addresses, dns_names, .. } = names;
    let from = from.to_canonical();
    if ip_addresses.contains(&from) || (ip_addresses.is_empty() && dns_names.is_empty()) {
        return Ok(());
    }
    if dns_names.is_empty() {
        return Err(AddressError::OtherAddresses { valid: ip_addresses.clone(), from });
    }

    if let Some(name) = reverse_lookup(from).await
        && dns_names.iter().any(|pattern| matches_pattern(&name, pattern))
    {
        return Ok(());
    }

    for name in dns_names.iter().filter(|name| !name.starts_with("*.")) {
        if resolve(name).await.contains(&from) {
            return Ok(());
        }
    }

    Err(AddressError::OtherNames { valid: dns_names.clone(), from })
}

fn matches_pattern(name: &str, pattern: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    match pattern.strip_prefix('*') {
        Some(end) if end.starts_with('.') => name.ends_with(end),
        _ => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_address_is_checked_against_sans() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let check = |ips: &[&str], dns: &[&str], from: &str| {
            let names = CertNames {
                common_name: None,
                dns_names: dns.iter().map(|name| (*name).to_owned()).collect(),
                ip_addresses: ips.iter().map(|ip| ip.parse().unwrap()).collect(),
            };
            runtime.block_on(super::check(&names, from.parse().unwrap()))
        };
        assert_eq!(check(&[], &[], "10.0.0.1"), Ok(()));
        assert_eq!(check(&["10.0.0.1"], &[], "::ffff:10.0.0.1"), Ok(()));
        assert_eq!(check(&["10.0.0.1"], &["localhost"], "127.0.0.1"), Ok(()));
        let text = "x509: certificate is valid for 127.0.0.1, not 10.0.0.1";
        assert_eq!(check(&["127.0.0.1"], &[], "10.0.0.1").unwrap_err().to_string(), text);
        let text = "tls: \"192.0.2.1\" does not match any of DNSNames [\"localhost\"]";
        assert_eq!(check(&[], &["localhost"], "192.0.2.1").unwrap_err().to_string(), text);
    }

    #[test]
    fn wildcard_matches_by_suffix() {
        assert!(matches_pattern("a.example.", "a.example"));
        assert!(matches_pattern("a.example", "*.example"));
        assert!(!matches_pattern("a.example", "b.example"));
        assert!(!matches_pattern("aexample", "*.example"));
    }
}
