//! Checks that a member connects from an address for which its certificate is valid.

use std::net::IpAddr;

use super::CertNames;
use crate::platform::runtime::net::{resolve, reverse_lookup};

/// Matches the address against the certificate's IP SANs, and then against its DNS names: the
/// reverse lookup of the address must match one, or one must resolve to the address. A certificate
/// without SANs is valid anywhere.
///
/// # Errors
/// The address does not match. The message is for the log.
pub async fn check(names: &CertNames, from: IpAddr) -> Result<(), String> {
    let CertNames { ip_addresses, dns_names, .. } = names;
    let from = from.to_canonical();
    if ip_addresses.contains(&from) || (ip_addresses.is_empty() && dns_names.is_empty()) {
        return Ok(());
    }
    if dns_names.is_empty() {
        let listed: Vec<String> = ip_addresses.iter().map(ToString::to_string).collect();
        return Err(format!("x509: certificate is valid for {}, not {from}", listed.join(", ")));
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
    let listed: Vec<String> = dns_names.iter().map(|name| format!("{name:?}")).collect();
    let (from, listed) = (from.to_string(), listed.join(" "));
    Err(format!("tls: {from:?} does not match any of DNSNames [{listed}]"))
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
        assert_eq!(check(&["127.0.0.1"], &[], "10.0.0.1"), Err(text.into()));
        let text = "tls: \"192.0.2.1\" does not match any of DNSNames [\"localhost\"]";
        assert_eq!(check(&[], &["localhost"], "192.0.2.1"), Err(text.into()));
    }

    #[test]
    fn wildcard_matches_by_suffix() {
        assert!(
            matches_pattern("a.example.", "a.example") && matches_pattern("a.example", "*.example")
        );
        assert!(
            !matches_pattern("a.example", "b.example") && !matches_pattern("aexample", "*.example")
        );
    }
}
