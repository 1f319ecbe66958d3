//! The syntax of the names that constraints apply to: domains, email addresses and URIs. All input
//! is ASCII.

use std::net::IpAddr;

/// Whether no label is empty or has a space or a control character. The empty name is valid.
pub(crate) fn is_valid_domain(name: &str) -> bool {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// The host name in a URI. `None` if it has no host, or an IP address.
pub(crate) fn uri_host(uri: &str) -> Option<&str> {
    let (prefix, rest) = uri.split_once("//")?;
    if !prefix.is_empty() && !is_scheme(prefix.strip_suffix(':')?) {
        return None;
    }

    let authority = rest.split(['/', '?', '#']).next()?;
    let address = authority.rsplit('@').next()?;
    let host = address.split(':').next()?;

    let is_ip_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    (!host.is_empty() && !is_ip_address && is_valid_domain(host)).then_some(host)
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

/// An email address of RFC 2821, in a form that can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mailbox {
    /// The part before the `@`, without quotes and escapes. Its case matters.
    local: String,
    /// In lower case.
    pub(crate) domain: String,
}

impl Mailbox {
    pub(crate) fn parse(text: &str) -> Option<Mailbox> {
        let (local, domain) = match text.strip_prefix('"') {
            Some(quoted) => split_quoted_local_part(quoted)?,
            None => split_plain_local_part(text)?,
        };

        is_valid_domain(domain).then(|| Mailbox { local, domain: domain.to_ascii_lowercase() })
    }
}

/// `text` starts after the opening quote. Returns the local part and the domain.
fn split_quoted_local_part(text: &str) -> Option<(String, &str)> {
    let mut local = String::new();
    let mut characters = text.chars();

    loop {
        let character = match characters.next()? {
            '"' => break,
            '\t' => return None,
            '\\' => characters.next()?,
            other => other,
        };
        if matches!(character, '\0' | '\n' | '\r') {
            return None;
        }
        local.push(character);
    }

    let domain = characters.as_str().strip_prefix('@')?;
    Some((local, domain))
}

/// Returns the local part and the domain.
fn split_plain_local_part(text: &str) -> Option<(String, &str)> {
    let mut local = String::new();
    let mut characters = text.chars();

    loop {
        match characters.next()? {
            '@' => break,
            '\\' => local.push(characters.next()?),
            plain if plain.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(plain) => {
                local.push(plain);
            }
            _ => return None,
        }
    }

    let has_empty_atom = local.split('.').any(str::is_empty);
    (!has_empty_atom).then_some((local, characters.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_taken_only_from_an_authority() {
        assert_eq!(uri_host("https://user@a.example:2379/path"), Some("a.example"));
        assert_eq!(uri_host("https://other.org#@a.example"), Some("other.org"));

        for uri in ["urn:x://a.example", "urn:uuid:1", "https://10.0.0.1", "https://[::1]"] {
            assert_eq!(uri_host(uri), None, "{uri}");
        }
    }

    #[test]
    fn mailboxes_differ_in_the_case_of_their_local_part() {
        let plain = Mailbox::parse("a@example.com").unwrap();

        assert_eq!(Mailbox::parse("\"a\"@EXAMPLE.com").unwrap(), plain);
        assert_ne!(Mailbox::parse("A@example.com").unwrap(), plain);
        assert_eq!(Mailbox::parse("a..b@example.com"), None);
    }
}
