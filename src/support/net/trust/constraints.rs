//! Subject alternative names, and the name constraints that restrict a CA to some of them.

use std::net::IpAddr;

use crate::trust::der::{self, Reader};
use crate::trust::error::ParseError;
use crate::trust::name_syntax::{Mailbox, is_valid_domain, uri_host};

// The tags of the kinds of names that Go understands.
const EMAIL: u8 = der::primitive(1);
const DNS_NAME: u8 = der::primitive(2);
const URI: u8 = der::primitive(6);
const IP_ADDRESS: u8 = der::primitive(7);

/// The subject alternative names of one certificate.
#[derive(Clone, Debug, Default)]
pub(crate) struct AlternativeNames {
    /// The value of the extension. It is empty if the certificate does not have the extension.
    pub(crate) encoded: Vec<u8>,
    pub(crate) dns_names: Vec<String>,
    pub(crate) ip_addresses: Vec<IpAddr>,
    emails: Vec<String>,
    uris: Vec<String>,
}

impl AlternativeNames {
    pub(crate) fn parse(value: &[u8]) -> Result<AlternativeNames, ParseError> {
        let mut names = AlternativeNames { encoded: value.to_vec(), ..AlternativeNames::default() };

        let mut list =
            Reader::new(value).nested(der::SEQUENCE).ok_or(ParseError::AlternativeName)?;
        while !list.is_empty() {
            let name = list.any().ok_or(ParseError::AlternativeName)?;
            let text = || ascii(name.contents).ok_or(ParseError::AlternativeName);

            match name.tag {
                EMAIL => names.emails.push(text()?),
                DNS_NAME => names.dns_names.push(text()?),
                URI => names.uris.push(text()?),
                IP_ADDRESS => {
                    let length = name.contents.len();
                    let address =
                        ip_address(name.contents).ok_or(ParseError::IpAddress { length })?;
                    names.ip_addresses.push(address);
                }
                _ => {}
            }
        }

        Ok(names)
    }

    /// Whether there is no name of a kind that we understand.
    pub(crate) fn is_empty(&self) -> bool {
        self.dns_names.is_empty()
            && self.ip_addresses.is_empty()
            && self.emails.is_empty()
            && self.uris.is_empty()
    }
}

/// Limit on the comparisons of a name with a constraint, for one verification. Each name is
/// compared with each constraint, so one handshake could otherwise cost seconds of CPU time.
pub(crate) const COMPARISONS_MAX: usize = 250_000;

/// A name that the constraints do not allow.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Violation {
    #[error("{kind} {name:?} is not permitted by any constraint")]
    NotPermitted { kind: &'static str, name: String },
    #[error("{kind} {name:?} is excluded by a constraint")]
    Excluded { kind: &'static str, name: String },
    #[error("{kind} {name:?} cannot be matched against constraints")]
    Malformed { kind: &'static str, name: String },
    #[error("the names and constraints need more than {COMPARISONS_MAX} comparisons")]
    TooManyComparisons,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Constraints {
    dns_names: Subtrees<Domain>,
    ip_addresses: Subtrees<Network>,
    emails: Subtrees<EmailConstraint>,
    uris: Subtrees<Domain>,
    /// Whether there are constraints on other kinds of names, which we cannot enforce.
    pub(crate) has_unknown_kinds: bool,
}

impl Constraints {
    pub(crate) fn parse(mut value: Reader<'_>) -> Result<Constraints, ParseError> {
        let malformed = || ParseError::malformed("name constraints");

        let mut fields = value.nested(der::SEQUENCE).ok_or_else(malformed)?;
        let permitted = fields.optional(der::constructed(0)).ok_or_else(malformed)?;
        let excluded = fields.optional(der::constructed(1)).ok_or_else(malformed)?;
        if !value.is_empty() || !fields.is_empty() || (permitted.is_empty() && excluded.is_empty())
        {
            return Err(malformed());
        }

        let mut constraints = Constraints::default();
        for (effect, mut subtrees) in [(Effect::Permit, permitted), (Effect::Exclude, excluded)] {
            while !subtrees.is_empty() {
                let mut subtree = subtrees.nested(der::SEQUENCE).ok_or_else(malformed)?;
                let base = subtree.any().ok_or_else(malformed)?;
                if base.tag == IP_ADDRESS && !matches!(base.contents.len(), 8 | 32) {
                    return Err(ParseError::IpConstraint { length: base.contents.len() });
                }

                constraints.add(effect, base).ok_or_else(malformed)?;
            }
        }

        Ok(constraints)
    }

    /// Returns `None` if the constraint is malformed.
    fn add(&mut self, effect: Effect, base: der::Element<'_>) -> Option<()> {
        match base.tag {
            DNS_NAME => self.dns_names.add(effect, Domain::parse(&ascii(base.contents)?)?),
            IP_ADDRESS => self.ip_addresses.add(effect, Network::parse(base.contents)?),
            EMAIL => self.emails.add(effect, EmailConstraint::parse(&ascii(base.contents)?)?),
            URI => {
                let host = ascii(base.contents)?;
                if host.parse::<IpAddr>().is_ok() {
                    return None;
                }
                self.uris.add(effect, Domain::parse(&host)?);
            }
            _ => self.has_unknown_kinds = true,
        }

        Some(())
    }

    /// How many comparisons [`check`](Self::check) may need for these names.
    pub(crate) fn comparisons(&self, names: &AlternativeNames) -> usize {
        names.dns_names.len() * self.dns_names.len()
            + names.ip_addresses.len() * self.ip_addresses.len()
            + names.emails.len() * self.emails.len()
            + names.uris.len() * self.uris.len()
    }

    /// Checks the names of a certificate below this CA. As in Go, a malformed name is a violation
    /// even if no constraint has its kind.
    pub(crate) fn check(&self, names: &AlternativeNames) -> Result<(), Violation> {
        let malformed = |kind, name: &str| Violation::Malformed { kind, name: name.to_owned() };

        for address in &names.ip_addresses {
            let contains = |network: &Network, _| network.contains(*address);
            self.ip_addresses.check("IP address", &address.to_string(), contains)?;
        }

        for name in &names.dns_names {
            if !is_valid_domain(name) {
                return Err(malformed("DNS name", name));
            }
            let lower = name.to_ascii_lowercase();
            self.dns_names
                .check("DNS name", name, |domain, effect| domain.matches(&lower, effect))?;
        }

        for uri in &names.uris {
            let host = uri_host(uri).ok_or_else(|| malformed("URI", uri))?.to_ascii_lowercase();
            self.uris.check("URI", uri, |domain, effect| domain.matches(&host, effect))?;
        }

        for email in &names.emails {
            let mailbox = Mailbox::parse(email).ok_or_else(|| malformed("email address", email))?;
            self.emails.check("email address", email, |constraint, effect| match constraint {
                EmailConstraint::Mailbox(exact) => *exact == mailbox,
                EmailConstraint::Domain(domain) => domain.matches(&mailbox.domain, effect),
            })?;
        }

        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Permit,
    Exclude,
}

/// The constraints on one kind of name. If none permits anything, all names are permitted.
#[derive(Clone, Debug)]
struct Subtrees<T> {
    permitted: Vec<T>,
    excluded: Vec<T>,
}

impl<T> Default for Subtrees<T> {
    fn default() -> Subtrees<T> {
        Subtrees { permitted: Vec::new(), excluded: Vec::new() }
    }
}

impl<T> Subtrees<T> {
    fn len(&self) -> usize {
        self.permitted.len() + self.excluded.len()
    }

    fn add(&mut self, effect: Effect, constraint: T) {
        match effect {
            Effect::Permit => self.permitted.push(constraint),
            Effect::Exclude => self.excluded.push(constraint),
        }
    }

    fn check(
        &self,
        kind: &'static str,
        name: &str,
        matches: impl Fn(&T, Effect) -> bool,
    ) -> Result<(), Violation> {
        let is_permitted = self.permitted.is_empty()
            || self.permitted.iter().any(|constraint| matches(constraint, Effect::Permit));
        if !is_permitted {
            return Err(Violation::NotPermitted { kind, name: name.to_owned() });
        }

        if self.excluded.iter().any(|constraint| matches(constraint, Effect::Exclude)) {
            return Err(Violation::Excluded { kind, name: name.to_owned() });
        }

        Ok(())
    }
}

/// A domain with its subdomains, in lower case. With a leading dot it stands for the subdomains
/// alone, and if it is empty for every name.
#[derive(Clone, Debug)]
struct Domain(String);

impl Domain {
    fn parse(text: &str) -> Option<Domain> {
        let is_valid = text != "." && is_valid_domain(text.strip_prefix('.').unwrap_or(text));
        is_valid.then(|| Domain(text.to_ascii_lowercase()))
    }

    /// `name` is in lower case.
    fn matches(&self, name: &str, effect: Effect) -> bool {
        // A wildcard is excluded if any name that it covers is excluded.
        if effect == Effect::Exclude && name.starts_with('*') && self.has_same_parent(name) {
            return true;
        }

        let Some(prefix) = name.strip_suffix(&self.0) else { return false };
        self.0.is_empty() || self.0.starts_with('.') || prefix.is_empty() || prefix.ends_with('.')
    }

    fn has_same_parent(&self, name: &str) -> bool {
        match (self.0.split_once('.'), name.split_once('.')) {
            (Some((_, own_parent)), Some((_, parent))) => own_parent == parent,
            _ => false,
        }
    }
}

#[derive(Clone, Debug)]
enum EmailConstraint {
    Mailbox(Mailbox),
    Domain(Domain),
}

impl EmailConstraint {
    fn parse(text: &str) -> Option<EmailConstraint> {
        if text.contains('@') {
            Mailbox::parse(text).map(EmailConstraint::Mailbox)
        } else {
            Domain::parse(text).map(EmailConstraint::Domain)
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Network {
    address: IpAddr,
    mask: IpAddr,
}

impl Network {
    /// Reads an address and its mask, which must be a prefix.
    fn parse(bytes: &[u8]) -> Option<Network> {
        let (address, mask) = bytes.split_at(bytes.len() / 2);
        let network = Network { address: ip_address(address)?, mask: ip_address(mask)? };

        let is_prefix = match network.mask {
            IpAddr::V4(mask) => mask.to_bits().leading_ones() == mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().leading_ones() == mask.to_bits().count_ones(),
        };
        is_prefix.then_some(network)
    }

    fn contains(self, address: IpAddr) -> bool {
        match (address, self.address, self.mask) {
            (IpAddr::V4(address), IpAddr::V4(network), IpAddr::V4(mask)) => {
                address & mask == network & mask
            }
            (IpAddr::V6(address), IpAddr::V6(network), IpAddr::V6(mask)) => {
                // A host check takes `::ffff:10.0.0.1` for `10.0.0.1`, which a CA for `::/0` must
                // not be able to certify.
                let is_same_family =
                    address.to_ipv4_mapped().is_some() == network.to_ipv4_mapped().is_some();
                is_same_family && address & mask == network & mask
            }
            _ => false,
        }
    }
}

fn ascii(bytes: &[u8]) -> Option<String> {
    bytes.is_ascii().then(|| String::from_utf8_lossy(bytes).into_owned())
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(ipv4) = <[u8; 4]>::try_from(bytes) {
        return Some(ipv4.into());
    }

    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(name: &str, domain: &str, effect: Effect) -> bool {
        Domain::parse(domain).unwrap().matches(&name.to_ascii_lowercase(), effect)
    }

    #[test]
    fn domain_covers_its_subdomains() {
        for (name, domain) in
            [("a.example", "example"), ("A.example", "a.Example"), ("a.b", ".b"), ("x", "")]
        {
            assert!(matches(name, domain, Effect::Permit), "{name} {domain}");
        }
        for (name, domain) in [("aexample", "example"), ("b", ".b"), ("example", "a.example")] {
            assert!(!matches(name, domain, Effect::Permit), "{name} {domain}");
        }
    }

    #[test]
    fn wildcard_is_excluded_with_one_of_its_names_in_any_case() {
        assert!(matches("*.EXAMPLE.com", "a.example.com", Effect::Exclude));
        assert!(!matches("*.example.com", "a.example.com", Effect::Permit));
    }

    #[test]
    fn network_contains_addresses_of_its_own_family() {
        let ten = Network::parse(&[10, 0, 0, 0, 255, 0, 0, 0]).unwrap();
        assert!(ten.contains("10.1.2.3".parse().unwrap()));
        assert!(!ten.contains("11.1.2.3".parse().unwrap()));
        assert!(!ten.contains("::1".parse().unwrap()));

        let all_ipv6 = Network::parse(&[0; 32]).unwrap();
        assert!(all_ipv6.contains("::1".parse().unwrap()));
        assert!(!all_ipv6.contains("::ffff:10.0.0.1".parse().unwrap()));

        assert!(Network::parse(&[10, 0, 0]).is_none());
        assert!(Network::parse(&[10, 0, 0, 0, 255, 0, 255, 0]).is_none());
    }
}
