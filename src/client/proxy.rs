//! HTTP proxy configuration from the environment, following Go's `http.ProxyFromEnvironment`.
//! etcd's Go client applies it to every endpoint.

use std::io;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::runtime::AsyncStream;

/// Maximum size of the response to `CONNECT`, which has only a few headers.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// An HTTP proxy and its `NO_PROXY` list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proxy {
    /// `host:port`
    pub address: String,
    /// Base64-encoded credentials for `Proxy-Authorization`.
    credentials: Option<String>,
    no_proxy: Vec<String>,
}

impl Proxy {
    /// Reads `HTTPS_PROXY` and `NO_PROXY`, in upper or lower case.
    pub(crate) fn from_env() -> Option<Proxy> {
        let variable = |names: [&str; 2]| {
            names.iter().filter_map(|name| std::env::var(name).ok()).find(|text| !text.is_empty())
        };
        let proxy = variable(["HTTPS_PROXY", "https_proxy"])?;
        Some(Proxy::new(&proxy, &variable(["NO_PROXY", "no_proxy"]).unwrap_or_default()))
    }

    fn new(proxy: &str, exceptions: &str) -> Proxy {
        let (scheme, rest) = proxy.split_once("://").unwrap_or(("http", proxy));
        let rest = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let (credentials, host) = match rest.rsplit_once('@') {
            Some((credentials, host)) => (Some(encode_credentials(credentials)), host),
            None => (None, rest),
        };

        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let port = if scheme == "https" { 443 } else { 80 };
        let address = if has_port { host.to_owned() } else { format!("{host}:{port}") };

        let exceptions = exceptions.split(',').map(|entry| entry.trim().to_lowercase());
        let exceptions = exceptions.filter(|entry| !entry.is_empty()).collect();
        Proxy { address, credentials, no_proxy: exceptions }
    }

    /// Whether `host:port` is reached through the proxy. Loopback addresses never are.
    pub(crate) fn applies_to(&self, address: &str) -> bool {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_lowercase();
        let ip: Option<IpAddr> = host.parse().ok();
        if host == "localhost" || ip.is_some_and(|ip| ip.is_loopback()) {
            return false;
        }
        !self.no_proxy.iter().any(|exception| no_proxy_matches(exception, &host, ip, port))
    }

    /// Opens a `CONNECT` tunnel to `host:port`.
    ///
    /// # Errors
    /// The proxy refuses.
    pub(crate) async fn tunnel(&self, stream: &mut dyn AsyncStream, to: &str) -> io::Result<()> {
        let credentials = self.credentials.as_ref();
        let credentials = credentials.map(|text| format!("Proxy-Authorization: Basic {text}\r\n"));
        let credentials = credentials.unwrap_or_default();
        let request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n{credentials}\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;

        let mut response = Vec::new();
        // Do not read past the empty line: what follows comes from the server.
        while !response.ends_with(b"\r\n\r\n") {
            response.push(stream.read_u8().await?);
            if response.len() > RESPONSE_BYTES_MAX {
                return Err(io::Error::other("the proxy's response is too long"));
            }
        }

        let response = String::from_utf8_lossy(&response);
        let first = response.lines().next().unwrap_or_default();
        match first.split(' ').nth(1) {
            Some("200") => Ok(()),
            _ => Err(io::Error::other(format!(
                "failed to do connect handshake, the proxy {} responded: {first}",
                self.address
            ))),
        }
    }
}

/// Encodes URL credentials for Basic authentication.
fn encode_credentials(credentials: &str) -> String {
    STANDARD.encode(norn_go::urls::percent_decode(credentials).as_deref().unwrap_or(credentials))
}

/// Whether an entry of `NO_PROXY` matches a host. `port`: empty if there is none.
fn no_proxy_matches(entry: &str, host: &str, ip: Option<IpAddr>, port: &str) -> bool {
    if entry == "*" {
        return true;
    }
    if let (Some((network, length)), Some(ip)) = (entry.split_once('/'), ip) {
        return is_in_cidr(ip, network, length).unwrap_or(false);
    }

    let (name, wanted_port) = match entry.rsplit_once(':') {
        Some((name, port)) if !name.contains(':') || name.ends_with(']') => (name, Some(port)),
        _ => (entry, None),
    };
    if wanted_port.is_some_and(|wanted| wanted != port) {
        return false;
    }

    let name = name.trim_matches(['[', ']']);
    if let Some(ip) = ip {
        return name.parse() == Ok(ip);
    }
    let name = name.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(name);
    match name.strip_prefix('.') {
        // A leading dot matches only subdomains.
        Some(_) => host.ends_with(name),
        None => host == name || host.strip_suffix(name).is_some_and(|rest| rest.ends_with('.')),
    }
}

/// Whether an address is in a CIDR block such as `10.0.0.0/8`. `None`: the block is malformed.
fn is_in_cidr(ip: IpAddr, network: &str, length: &str) -> Option<bool> {
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96, 32),
        IpAddr::V6(ip) => (ip.to_bits(), 128),
    };
    let (ip, ip_length) = bits(ip);
    let (network, network_length) = bits(network.parse().ok()?);
    let length: u32 = length.parse().ok()?;
    if length > network_length {
        return None;
    }
    let mask = u128::MAX.checked_shl(128 - length).unwrap_or(0);
    Some(ip_length == network_length && ip & mask == network & mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proxy_url() {
        let proxy = |text: &str| {
            let Proxy { address, credentials, .. } = Proxy::new(text, "");
            (address, credentials)
        };
        assert_eq!(proxy("http://p:3128/"), ("p:3128".into(), None));
        assert_eq!(proxy("p"), ("p:80".into(), None));
        assert_eq!(proxy("https://p"), ("p:443".into(), None));
        let credentials = Some(STANDARD.encode("me:a@b"));
        assert_eq!(proxy("http://me:a%40b@p:1"), ("p:1".into(), credentials));
    }

    #[test]
    fn no_proxy_follows_go_rules() {
        let is_for =
            |exceptions: &str, address: &str| Proxy::new("p", exceptions).applies_to(address);
        for local in ["localhost:1", "127.0.0.1:1", "[::1]:1"] {
            assert!(!is_for("", local), "{local}");
        }
        let excepted = [
            ("*", "a:1"),
            ("10.0.0.0/8", "10.1.2.3:1"),
            ("fd00::/8", "[fd12::1]:1"),
            ("10.1.2.3", "10.1.2.3:1"),
            ("example.com", "example.com:1"),
            ("example.com", "db.Example.com:1"),
            (".example.com", "db.example.com:1"),
            ("*.example.com", "db.example.com:1"),
            ("x, example.com:2379", "example.com:2379"),
        ];
        for (exceptions, address) in excepted {
            assert!(!is_for(exceptions, address), "{exceptions} {address}");
        }
        let reached = [
            ("", "a:1"),
            ("10.0.0.0/8", "11.1.2.3:1"),
            ("10.0.0.0/8", "[fd12::1]:1"),
            ("10.1.2.3", "10.1.2.30:1"),
            ("example.com", "notexample.com:1"),
            (".example.com", "example.com:1"),
            ("example.com:2379", "example.com:1"),
        ];
        for (exceptions, address) in reached {
            assert!(is_for(exceptions, address), "{exceptions} {address}");
        }
    }
}
