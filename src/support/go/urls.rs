//! Parses URLs in flags as etcd does: first by the rules of Go's `net/url`, with its error
//! messages, then by etcd's own.

mod error;

use std::collections::BTreeMap;

pub use self::error::{ClusterError, SyntaxError, UrlError};

/// Validates a URL by both sets of rules.
pub fn validate(url: &str) -> Result<(), UrlError> {
    let parsed = parse(url).map_err(|source| UrlError::Syntax { url: url.to_owned(), source })?;
    match parsed.scheme.as_str() {
        "http" | "https" => {}
        "unix" | "unixs" => return Ok(()),
        _ => return Err(UrlError::Scheme { url: url.to_owned() }),
    }
    if !has_port(parsed.address) {
        return Err(UrlError::Address { url: url.to_owned() });
    }
    if !parsed.path.is_empty() {
        return Err(UrlError::Path { url: url.to_owned() });
    }
    Ok(())
}

/// The URL with its scheme in lower case.
pub fn normalize(url: &str) -> String {
    match url.split_once("://") {
        Some((scheme, rest)) => format!("{}://{rest}", scheme.to_ascii_lowercase()),
        None => url.to_owned(),
    }
}

/// `host:port` of a URL that [`validate`] has accepted.
pub fn address(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = &rest[..rest.find(['/', '?', '#']).unwrap_or(rest.len())];
    authority.rsplit_once('@').map_or(authority, |(_, address)| address)
}

/// [`address`] in the form for a socket. In a URL, the `%` before an IPv6 zone is escaped.
pub fn socket_address(url: &str) -> String {
    address(url).replacen("%25", "%", 1)
}

/// A host or `host:port` without its IPv6 zone. A zone names an interface of this machine, so it
/// means nothing in a certificate or a `Host` header.
pub fn without_zone(address: &str) -> String {
    match address.split_once('%') {
        Some((ip, rest)) => format!("{ip}{}", rest.find(']').map_or("", |end| &rest[end..])),
        None => address.to_owned(),
    }
}

/// The name that the certificate at `host:port` must have.
pub fn server_name(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    without_zone(host.trim_matches(['[', ']']))
}

/// Percent-decodes a path. Returns `None` if a `%` is not followed by two hexadecimal digits.
pub fn percent_decode(path: &str) -> Option<String> {
    let mut out = Vec::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some((byte, after)) = rest.split_first() {
        let (byte, after) = match byte {
            b'%' => {
                let (digits, after) = after.split_at_checked(2)?;
                let digit = |at: usize| char::from(digits[at]).to_digit(16);
                (u8::try_from(digit(0)? * 16 + digit(1)?).ok()?, after)
            }
            _ => (*byte, after),
        };
        out.push(byte);
        rest = after;
    }
    Some(String::from_utf8_lossy(&out).into_owned())
}

/// The file path of a unix socket URL: its host and path together.
pub fn socket_path(url: &str) -> Option<&str> {
    let rest = url.strip_prefix("unix:").or_else(|| url.strip_prefix("unixs:"))?;
    let rest = rest.strip_prefix("//").unwrap_or(rest);
    Some(&rest[..rest.find(['?', '#']).unwrap_or(rest.len())])
}

/// The host without port and brackets, or the path of a unix URL.
pub fn host(url: &str) -> &str {
    if url.starts_with("unix") {
        return url.split_once("://").map_or(url, |(_, rest)| rest);
    }
    let address = address(url);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// Parses `--initial-cluster` (`name=url,name=url`) into URLs by name. A name may repeat, but a URL
/// may not.
pub fn parse_cluster(text: &str) -> Result<BTreeMap<String, Vec<String>>, ClusterError> {
    let mut cluster: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let Some((name, url)) = pair.split_once('=') else {
            return Err(ClusterError::Entry { entry: pair.to_owned() });
        };
        validate(url.trim())?;
        // A member's ID is derived from this text.
        let url = normalize(url.trim());
        if cluster.values().flatten().any(|other| *other == url) {
            return Err(ClusterError::DuplicateUrl { cluster: text.to_owned(), url });
        }
        cluster.entry(name.to_owned()).or_default().push(url);
    }

    for urls in cluster.values_mut() {
        urls.sort();
    }
    Ok(cluster)
}

struct ParsedUrl<'a> {
    scheme: String,
    address: &'a str,
    path: &'a str,
}

fn parse(url: &str) -> Result<ParsedUrl<'_>, SyntaxError> {
    if url.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
        return Err(SyntaxError::ControlCharacter);
    }

    let url = url.split_once('#').map_or(url, |(url, _)| url);
    let (scheme, rest) = split_scheme(url)?;
    let rest = rest.split_once('?').map_or(rest, |(rest, _)| rest);
    let scheme_only = ParsedUrl { scheme: scheme.to_ascii_lowercase(), address: "", path: "" };
    if !rest.starts_with('/') {
        let segment = rest.split_once('/').map_or(rest, |(segment, _)| segment);
        if scheme.is_empty() && segment.contains(':') {
            return Err(SyntaxError::ColonInPath);
        }
        return Ok(scheme_only);
    }
    let Some(rest) = rest.strip_prefix("//") else {
        check_escapes(rest)?;
        return Ok(ParsedUrl { path: rest, ..scheme_only });
    };

    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let address = match authority.rsplit_once('@') {
        Some((user, address)) => {
            let is_plain =
                |byte: u8| byte.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&byte);
            check_address(address)?;
            if !user.bytes().all(is_plain) {
                return Err(SyntaxError::UserInfo);
            }
            check_escapes(user)?;
            address
        }
        None => {
            check_address(authority)?;
            authority
        }
    };
    check_escapes(path)?;
    Ok(ParsedUrl { address, path, ..scheme_only })
}

fn split_scheme(url: &str) -> Result<(&str, &str), SyntaxError> {
    for (i, byte) in url.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if i > 0 => {}
            b':' if i == 0 => return Err(SyntaxError::MissingScheme),
            b':' => return Ok((&url[..i], &url[i + 1..])),
            _ => break,
        }
    }
    Ok(("", url))
}

fn check_address(address: &str) -> Result<(), SyntaxError> {
    let port = if address.starts_with('[') {
        let end = address.rfind(']').ok_or(SyntaxError::MissingBracket)?;
        &address[end + 1..]
    } else {
        &address[address.rfind(':').unwrap_or(address.len())..]
    };
    let digits = port.strip_prefix(':').unwrap_or(port);
    let is_port = port.is_empty() || digits.len() < port.len();
    if !is_port || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(SyntaxError::Port(port.to_owned()));
    }

    for (i, c) in address.char_indices() {
        if c == '%' {
            // Only characters beyond ASCII may be escaped in a host.
            check_escapes(&address[i..])?;
            if matches!(address.as_bytes()[i + 1], b'0'..=b'7')
                && address.get(i..i + 3) != Some("%25")
            {
                return Err(SyntaxError::Escape(address[i..i + 3].to_owned()));
            }
        } else if c.is_ascii()
            && !c.is_ascii_alphanumeric()
            && !"-_.~!$&'()*+,;=:[]<>\"".contains(c)
        {
            return Err(SyntaxError::HostCharacter(c));
        }
    }
    Ok(())
}

/// Checks that every `%` is followed by two hexadecimal digits.
fn check_escapes(text: &str) -> Result<(), SyntaxError> {
    for (i, _) in text.match_indices('%') {
        let escape = text[i..].chars().take(3).collect::<String>();
        if escape.len() != 3 || !escape[1..].bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(SyntaxError::Escape(escape));
        }
    }
    Ok(())
}

/// Whether Go's `net.SplitHostPort` accepts the address: one colon after the host, which needs
/// brackets if it contains colons.
fn has_port(address: &str) -> bool {
    let Some((host, _)) = address.rsplit_once(':') else { return false };
    match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']').is_some_and(|inner| !inner.contains(['[', ']'])),
        None => !host.contains([':', '[', ']']),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_valid_urls() {
        for url in [
            "http://127.0.0.1:2379",
            "https://[::1]:2379",
            "HTTP://localhost:1",
            "unix://norn:0",
            "http://:2379",
            "http://10.0.0.1:99999",
            "http://10.0.0.1:1?x=1",
            "http://user@10.0.0.1:1",
        ] {
            assert_eq!(validate(url), Ok(()), "{url}");
        }
    }

    #[test]
    fn rejects_invalid_urls_with_go_errors() {
        let scheme = "URL scheme must be http, https, unix, or unixs: ";
        let form = "URL address does not have the form \"host:port\": ";
        for (url, text) in [
            ("127.0.0.1:2379", "first path segment in URL cannot contain colon"),
            ("1http://a:1", "first path segment in URL cannot contain colon"),
            (":2379", "missing protocol scheme"),
            ("http://a b:1", "invalid character \" \" in host name"),
            ("http://127.0.0.1:0x", "invalid port \":0x\" after host"),
            ("http://127.0.0.1:-1", "invalid port \":-1\" after host"),
            ("http://[::1:2379", "missing ']' in host"),
            ("http://%zz:1", "invalid URL escape \"%zz\""),
            ("http://%41:1", "invalid URL escape \"%41\""),
            ("http://a:1/%z", "invalid URL escape \"%z\""),
            ("http://a:1\t", "net/url: invalid control character in URL"),
        ] {
            assert_eq!(
                validate(url).unwrap_err().to_string(),
                format!("parse {url:?}: {text}"),
                "{url}"
            );
        }
        for url in ["localhost:2379", "foo", "ftp://a:1", "http//127.0.0.1"] {
            assert_eq!(validate(url).unwrap_err().to_string(), format!("{scheme}{url}"));
        }
        for url in ["http://127.0.0.1", "http:127.0.0.1:1", "http://", "http://::1:2379"] {
            assert_eq!(validate(url).unwrap_err().to_string(), format!("{form}{url}"));
        }
        let path = validate("http://127.0.0.1:1/").unwrap_err();
        assert_eq!(path.to_string(), "URL must not contain a path: http://127.0.0.1:1/");
    }

    #[test]
    fn extracts_address_host_and_socket_path() {
        assert_eq!(address("http://u@[::1]:1?x"), "[::1]:1");
        assert_eq!(host("http://u@[::1]:1?x"), "::1");
        assert_eq!(host("http://:1"), "");
        assert_eq!(socket_address("http://[fe80::1%25eth0]:1"), "[fe80::1%eth0]:1");
        assert_eq!(without_zone("[fe80::1%eth0]:1"), "[fe80::1]:1");
        assert_eq!(without_zone(host("http://[fe80::1%25eth0]:1")), "fe80::1");
        assert_eq!(host("unix://a:1"), "a:1");
        assert_eq!(socket_path("unix://a:1"), Some("a:1"));
        assert_eq!(socket_path("unix:///tmp/a:1"), Some("/tmp/a:1"));
        assert_eq!(socket_path("unixs:/tmp/a"), Some("/tmp/a"));
        assert_eq!(socket_path("http://a:1"), None);
    }
}
