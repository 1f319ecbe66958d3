//! Resolves `host:port` by the rules of Go's `net` package.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::dns;

/// Why a text is not `host:port`. The messages are Go's.
#[derive(Debug, thiserror::Error)]
enum AddressError {
    #[error("address {0}: missing port in address")]
    MissingPort(String),
    #[error("address {0}: invalid port")]
    InvalidPort(String),
}

/// The socket addresses of `host:port`. An empty host is the unspecified address, and an empty port
/// is 0. An IPv6 address may have a zone, as in `[fe80::1%eth0]:2379`.
pub(crate) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) =
        split(address).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
    if host.is_empty() {
        return Ok(vec![(Ipv4Addr::UNSPECIFIED, port).into()]);
    }

    // A zone selects an interface only for a link-local address. glibc rejects it on others.
    let is_routable = |ip: &str| ip.parse().is_ok_and(|ip: Ipv6Addr| !ip.is_unicast_link_local());
    let host = host.split_once('%').map(|(ip, _)| ip).filter(|ip| is_routable(ip)).unwrap_or(host);
    let error = match tokio::net::lookup_host((host, port)).await {
        Ok(found) => return Ok(found.map(canonical).collect()),
        Err(error) => error,
    };

    let host = host.to_owned();
    let found = tokio::task::spawn_blocking(move || dns::addresses_by_tcp(&host)).await?;
    if found.is_empty() {
        return Err(error);
    }
    Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

/// Like [`resolve`], for dialing: an unspecified address stands for this machine, in either family.
pub(crate) async fn resolve_destination(address: &str) -> io::Result<Vec<SocketAddr>> {
    let found = resolve(address).await?;
    let [only] = found[..] else { return Ok(found) };
    let ipv4 = IpAddr::from(Ipv4Addr::LOCALHOST);
    let ipv6 = IpAddr::from(Ipv6Addr::LOCALHOST);
    let loopback = match only.ip() {
        ip if !ip.is_unspecified() => return Ok(found),
        IpAddr::V4(_) => [ipv4, ipv6],
        IpAddr::V6(_) => [ipv6, ipv4],
    };
    Ok(loopback.map(|ip| SocketAddr::new(ip, only.port())).into())
}

/// Converts an IPv4-mapped address such as `[::ffff:10.0.0.1]:1` to IPv4. A dual-stack socket
/// reports its IPv4 peers in that form.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    match address.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, address.port()),
        // This keeps the zone.
        IpAddr::V6(_) => address,
    }
}

fn split(address: &str) -> Result<(&str, u16), AddressError> {
    let parts = address.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
    let (host, port) = parts.ok_or_else(|| AddressError::MissingPort(address.to_owned()))?;
    let port = match port {
        "" => 0,
        digits => digits.parse().map_err(|_| AddressError::InvalidPort(digits.to_owned()))?,
    };
    Ok((host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn destinations_are_resolved_as_in_go() {
        for (address, expected) in [
            (":1", "127.0.0.1:1 [::1]:1"),
            ("0.0.0.0:1", "127.0.0.1:1 [::1]:1"),
            ("[::]:1", "[::1]:1 127.0.0.1:1"),
            ("[::ffff:10.0.0.1]:01", "10.0.0.1:1"),
            // The loopback interface has the index 1.
            ("[fe80::1%lo]:1", "[fe80::1%1]:1"),
            ("[fe80::1%1]:1", "[fe80::1%1]:1"),
            ("[fd00::1%lo]:1", "[fd00::1]:1"),
            ("10.0.0.1", "address 10.0.0.1: missing port in address"),
            ("[::1]", "address [::1]: missing port in address"),
            ("10.0.0.1:65536", "address 65536: invalid port"),
        ] {
            let found = match resolve_destination(address).await {
                Ok(found) => found.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
                Err(error) => error.to_string(),
            };
            assert_eq!(found, expected, "{address}");
        }
    }
}
