//! Endpoints as users write them: `host:port`, a URL, or a Unix socket.

use std::path::PathBuf;

use norn_go::urls;

use crate::error::Error;

/// The transport address of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialTarget {
    /// `host:port`. The host is a name or an IP address.
    Tcp(String),
    /// The path of a Unix domain socket.
    Unix(PathBuf),
}

/// One endpoint, parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// The endpoint as the user wrote it, for messages.
    pub text: String,
    pub target: DialTarget,
    /// `None`: the endpoint has no scheme. TLS is used if the client has TLS options.
    pub wants_tls: Option<bool>,
    authority: String,
}

impl Address {
    pub(crate) fn parse(text: &str) -> Address {
        let unix = || text.split_once(':').filter(|(scheme, _)| ["unix", "unixs"].contains(scheme));
        let (scheme, rest) = text.split_once("://").or_else(unix).unwrap_or(("", text));
        let (is_unix, wants_tls) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, Some(false)),
            "https" => (false, Some(true)),
            "unix" => (true, Some(false)),
            "unixs" => (true, Some(true)),
            _ => (false, None),
        };

        let (target, authority) = if is_unix {
            (DialTarget::Unix(rest.trim_end_matches('/').into()), "localhost".to_owned())
        } else {
            // As in etcd's client, only the host and port of a URL count.
            let address = match scheme {
                "" => rest.split_once('/').map_or(rest, |(address, _)| address).to_owned(),
                _ => urls::socket_address(text),
            };
            let authority = match address.strip_prefix(':') {
                Some(port) => format!("localhost:{port}"),
                None => urls::without_zone(&address),
            };
            (DialTarget::Tcp(address), authority)
        };
        Address { text: text.to_owned(), target, wants_tls, authority }
    }

    /// Host and port for the header `:authority`.
    pub(crate) fn authority(&self) -> &str {
        &self.authority
    }

    /// The name that the server's certificate must have.
    pub(crate) fn host(&self) -> &str {
        let authority = self.authority();
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        host.trim_matches(['[', ']'])
    }
}

/// The endpoints of a cluster, built from a comma-separated string or a list of strings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoints(pub(crate) Vec<String>);

impl Endpoints {
    /// Iterates over the endpoints in the order given.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Discovers endpoints from the domain's `_etcd-client-ssl._tcp` and `_etcd-client._tcp` SRV
    /// records.
    ///
    /// # Errors
    /// No DNS server responds, or the domain has neither record.
    pub async fn discover_srv(domain: &str) -> Result<Endpoints, Error> {
        let domain = domain.to_owned();
        let found =
            tokio::task::spawn_blocking(move || Self::discover_srv_blocking("", &domain)).await;
        found.map_err(|error| Error::Setup(error.to_string()))?
    }

    /// Blocking version of [`Endpoints::discover_srv`]. `suffix` is appended to the service name.
    ///
    /// # Errors
    /// No DNS server responds, or the domain has neither record. The message matches Go's resolver.
    pub fn discover_srv_blocking(suffix: &str, domain: &str) -> Result<Endpoints, Error> {
        let url = |(scheme, target): (&str, norn_net::dns::Target)| {
            let is_ipv6 = target.host.contains(':');
            let host = if is_ipv6 { format!("[{}]", target.host) } else { target.host };
            format!("{scheme}://{host}:{}", target.port)
        };
        let found = norn_net::dns::discover("etcd-client", suffix, domain)
            .map_err(|error| Error::Setup(error.to_string()))?;
        Ok(Endpoints(found.into_iter().map(url).collect()))
    }
}

impl From<&str> for Endpoints {
    fn from(text: &str) -> Endpoints {
        let endpoints = text.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
        Endpoints(endpoints.map(str::to_owned).collect())
    }
}

impl From<String> for Endpoints {
    fn from(text: String) -> Endpoints {
        text.as_str().into()
    }
}

impl<T: AsRef<str>> From<&[T]> for Endpoints {
    fn from(texts: &[T]) -> Endpoints {
        Endpoints(texts.iter().flat_map(|text| Endpoints::from(text.as_ref()).0).collect())
    }
}

impl<T: AsRef<str>> From<Vec<T>> for Endpoints {
    fn from(texts: Vec<T>) -> Endpoints {
        texts.as_slice().into()
    }
}

impl<T: AsRef<str>, const N: usize> From<[T; N]> for Endpoints {
    fn from(texts: [T; N]) -> Endpoints {
        texts.as_slice().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_endpoint_schemes() {
        let tcp = |text: &str| DialTarget::Tcp(text.into());
        let cases = [
            ("localhost:2379", tcp("localhost:2379"), None, "localhost"),
            ("http://a:1/", tcp("a:1"), Some(false), "a"),
            ("HTTPS://a:1/v3", tcp("a:1"), Some(true), "a"),
            ("https://[::1]:2379", tcp("[::1]:2379"), Some(true), "::1"),
            (":2379", tcp(":2379"), None, "localhost"),
            ("http://u@a:1?q", tcp("a:1"), Some(false), "a"),
            ("[fe80::1%25]:1", tcp("[fe80::1%25]:1"), None, "fe80::1"),
            ("http://[fe80::1%25eth0]:1", tcp("[fe80::1%eth0]:1"), Some(false), "fe80::1"),
            ("unix:/run/etcd", DialTarget::Unix("/run/etcd".into()), Some(false), "localhost"),
            ("unixs:etcd:1", DialTarget::Unix("etcd:1".into()), Some(true), "localhost"),
            ("unixs:///run/etcd", DialTarget::Unix("/run/etcd".into()), Some(true), "localhost"),
        ];
        for (text, place, wants_tls, host) in cases {
            let address = Address::parse(text);
            assert_eq!((&address.target, address.wants_tls), (&place, wants_tls), "{text}");
            assert_eq!(address.host(), host, "{text}");
        }
    }

    #[test]
    fn endpoints_convert_from_string_or_list() {
        let wanted = Endpoints(vec!["a:1".into(), "b:2".into()]);
        assert_eq!(Endpoints::from("a:1, b:2,"), wanted);
        assert_eq!(Endpoints::from(["a:1", "b:2"]), wanted);
        assert_eq!(Endpoints::from(vec!["a:1,b:2".to_owned()]), wanted);
    }
}
