//! Compares URLs by their resolved addresses. An operator may use a host name in one flag and its
//! IP address in another.

use std::net::IpAddr;

use norn_go::urls::{address, host, socket_path};

use crate::platform::runtime::net::resolve;

/// Whether two lists have the same URLs in any order, or URLs with the same addresses.
pub(crate) async fn urls_match(some: &[String], others: &[String]) -> bool {
    if some.len() != others.len() {
        return false;
    }

    let mut some = some.to_vec();
    let mut others = others.to_vec();
    some.sort();
    others.sort();
    some == others || resolve_all(&some).await == resolve_all(&others).await
}

async fn resolve_all(urls: &[String]) -> Vec<String> {
    let mut resolved = Vec::new();
    for url in urls {
        resolved.push(resolve_url(url).await);
    }
    resolved.sort();
    resolved
}

/// A form of the URL in which equal addresses are equal strings. A URL that cannot be resolved is
/// returned as it is.
async fn resolve_url(url: &str) -> String {
    let name = host(url);
    // `localhost` is a different machine on every host, so it is compared literally, as etcd does.
    if socket_path(url).is_some() || name == "localhost" {
        return url.to_owned();
    }

    let ip = match name.parse::<IpAddr>() {
        Ok(ip) => Some(ip),
        Err(_) => preferred_address(resolve(name).await),
    };

    let Some(ip) = ip else { return url.to_owned() };

    let scheme = url.split_once(':').map_or("", |(scheme, _)| scheme);
    let port = address(url).rsplit_once(':').map_or("", |(_, port)| port);
    format!("{scheme} {} {port}", ip.to_canonical())
}

/// The address that Go picks from several: the first IPv4 address, or else the first of all.
pub(crate) fn preferred_address(addresses: Vec<IpAddr>) -> Option<IpAddr> {
    addresses.iter().find(|ip| ip.is_ipv4()).or(addresses.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_ip_spellings_match() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let same = |one: &str, other: &str| {
            runtime.block_on(urls_match(&[one.to_owned()], &[other.to_owned()]))
        };

        assert!(same(
            "http://[2001:db8:0:f7:0e5f:7a4b:72e8:fa3a]:1",
            "http://[2001:db8:0:f7:e5f:7a4b:72e8:fa3a]:1"
        ));
        assert!(same("http://[2001:DB8::1]:1", "http://[2001:db8::1]:1"));
        assert!(same("http://[::ffff:10.0.0.1]:1", "http://10.0.0.1:1"));
        assert!(!same("http://10.0.0.1:1", "http://10.0.0.1:2"));
        assert!(!same("http://10.0.0.1:1", "https://10.0.0.1:1"));
        assert!(!same("http://localhost:1", "http://127.0.0.1:1"));
    }
}
