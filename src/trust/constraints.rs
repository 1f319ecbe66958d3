//! X.509 name constraints, which restrict a CA to certain domains or networks.

use std::net::IpAddr;

use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

use crate::error::ParseError;

/// The names of one certificate.
pub struct AlternativeNames<'a> {
    pub dns_names: &'a [String],
    pub ip_addresses: &'a [IpAddr],
    pub emails: &'a [String],
    pub uris: &'a [String],
}

/// A name that the constraints do not allow.
#[derive(Debug, thiserror::Error)]
pub enum Violation {
    #[error("{kind} {name:?} is not permitted by any constraint")]
    NotPermitted { kind: &'static str, name: String },
    #[error("{kind} {name:?} is excluded by a constraint")]
    Excluded { kind: &'static str, name: String },
    #[error("URI {uri:?} has no host name to be matched")]
    UriWithoutHost { uri: String },
}

#[derive(Clone, Debug)]
pub struct Constraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

/// Constraints by name type. An empty list does not restrict that type.
#[derive(Clone, Debug, Default)]
struct Subtrees {
    domains: Vec<String>,
    networks: Vec<(IpAddr, IpAddr)>,
    /// Mailboxes: a single one, or all of a host or domain.
    mailboxes: Vec<String>,
    /// Hosts in URIs.
    hosts: Vec<String>,
}

impl Constraints {
    /// Parses the extension. The flag is true if all constraints have a supported type.
    ///
    /// # Errors
    /// A constraint is malformed. The message is Go's.
    pub fn read(extension: &NameConstraints<'_>) -> Result<(Constraints, bool), ParseError> {
        let mut is_fully_handled = true;
        let mut names = |list: &Option<Vec<GeneralSubtree<'_>>>| {
            let mut names = Subtrees::default();
            for tree in list.iter().flatten() {
                match &tree.base {
                    GeneralName::DNSName(name) => names.domains.push((*name).to_owned()),
                    GeneralName::RFC822Name(name) => names.mailboxes.push((*name).to_owned()),
                    GeneralName::URI(name) => names.hosts.push((*name).to_owned()),
                    GeneralName::IPAddress(bytes) => names.networks.push(parse_network(bytes)?),
                    _ => is_fully_handled = false,
                }
            }
            Ok::<_, ParseError>(names)
        };
        let permitted = names(&extension.permitted_subtrees)?;
        let excluded = names(&extension.excluded_subtrees)?;
        Ok((Constraints { permitted, excluded }, is_fully_handled))
    }

    /// # Errors
    /// A name is not permitted. The message includes it.
    pub fn check(&self, names: &AlternativeNames<'_>) -> Result<(), Violation> {
        let Constraints { permitted, excluded } = self;
        for name in names.dns_names {
            let (yes, no) = (&permitted.domains, &excluded.domains);
            check_name("DNS name", name, yes, no, |domain| is_in_domain(name, domain))?;
            // A wildcard may cover an excluded name.
            if let Some(rest) = name.strip_prefix("*.")
                && no.iter().any(|domain| domain.split_once('.').is_some_and(|(_, d)| d == rest))
            {
                return Err(Violation::Excluded { kind: "DNS name", name: name.clone() });
            }
        }
        for address in names.ip_addresses {
            let (yes, no) = (&permitted.networks, &excluded.networks);
            check_name("IP address", &address.to_string(), yes, no, |net| {
                is_in_network(*address, *net)
            })?;
        }
        for mailbox in names.emails {
            let (yes, no) = (&permitted.mailboxes, &excluded.mailboxes);
            let (_, host) = mailbox.rsplit_once('@').unwrap_or_default();
            check_name("email address", mailbox, yes, no, |wanted| match wanted.contains('@') {
                true => wanted.eq_ignore_ascii_case(mailbox),
                false => is_in_domain(host, wanted),
            })?;
        }
        for uri in names.uris {
            let (yes, no) = (&permitted.hosts, &excluded.hosts);
            let authority = uri.split_once("://").map_or("", |(_, rest)| rest);
            let authority = authority.split(['/', '?', '#']).next().unwrap_or_default();
            let host = authority.rsplit('@').next().unwrap_or_default();
            let host = host.split(':').next().unwrap_or_default();
            if host.is_empty() || host.starts_with('[') || host.parse::<IpAddr>().is_ok() {
                return Err(Violation::UriWithoutHost { uri: uri.clone() });
            }
            check_name("URI", uri, yes, no, |domain| is_in_domain(host, domain))?;
        }
        Ok(())
    }
}

fn check_name<T>(
    kind: &'static str,
    name: &str,
    permitted: &[T],
    excluded: &[T],
    is_match: impl Fn(&T) -> bool,
) -> Result<(), Violation> {
    if !permitted.is_empty() && !permitted.iter().any(&is_match) {
        return Err(Violation::NotPermitted { kind, name: name.to_owned() });
    }
    match excluded.iter().any(&is_match) {
        true => Err(Violation::Excluded { kind, name: name.to_owned() }),
        false => Ok(()),
    }
}

/// Whether a name is the domain or one of its subdomains. With a leading dot, only subdomains
/// match.
fn is_in_domain(name: &str, domain: &str) -> bool {
    let (name, domain) = (name.to_ascii_lowercase(), domain.to_ascii_lowercase());
    match name.strip_suffix(&domain) {
        Some(before) => {
            before.is_empty()
                || domain.is_empty()
                || domain.starts_with('.')
                || before.ends_with('.')
        }
        None => false,
    }
}

fn parse_network(bytes: &[u8]) -> Result<(IpAddr, IpAddr), ParseError> {
    let (address, mask) = bytes.split_at(bytes.len() / 2);
    let part = |bytes: &[u8]| {
        let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    };
    part(address).zip(part(mask)).ok_or(ParseError::IpConstraint { length: bytes.len() })
}

fn is_in_network(address: IpAddr, (network, mask): (IpAddr, IpAddr)) -> bool {
    match (address, network, mask) {
        (IpAddr::V4(address), IpAddr::V4(network), IpAddr::V4(mask)) => {
            address & mask == network & mask
        }
        (IpAddr::V6(address), IpAddr::V6(network), IpAddr::V6(mask)) => {
            address & mask == network & mask
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_domains_and_networks() {
        for (name, domain) in
            [("a.example", "example"), ("A.example", "a.Example"), ("a.b", ".b"), ("x", "")]
        {
            assert!(is_in_domain(name, domain), "{name} {domain}");
        }
        for (name, domain) in [("aexample", "example"), ("b", ".b"), ("example", "a.example")] {
            assert!(!is_in_domain(name, domain), "{name} {domain}");
        }
        let ten = parse_network(&[10, 0, 0, 0, 255, 0, 0, 0]).unwrap();
        let is_ten = |address: &str| is_in_network(address.parse().unwrap(), ten);
        assert!(is_ten("10.1.2.3") && !is_ten("11.1.2.3") && !is_ten("::1"));
        assert!(parse_network(&[10, 0, 0]).is_err());
    }
}
