//! The DNS servers to query.

use std::net::{IpAddr, SocketAddr};

/// Environment variable that overrides the system's servers, as `address:port`. `resolv.conf`
/// cannot specify a port.
const SERVER_ENV_VAR: &str = "NORN_DNS_SERVER";
const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// Maximum number of servers, as in the C library.
const SERVERS_MAX: usize = 3;

pub(super) fn all() -> Vec<SocketAddr> {
    if let Some(server) = std::env::var(SERVER_ENV_VAR).ok().and_then(|text| text.parse().ok()) {
        return vec![server];
    }
    let servers = parse_resolv_conf(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default());
    // Like the C library, falls back to localhost if the file lists no server.
    if servers.is_empty() { vec![SocketAddr::new([127, 0, 0, 1].into(), PORT)] } else { servers }
}

fn parse_resolv_conf(text: &str) -> Vec<SocketAddr> {
    text.lines()
        .filter_map(|line| {
            let mut words = line.split_whitespace();
            (words.next()? == "nameserver").then(|| words.next())?
        })
        .filter_map(|address| address.parse::<IpAddr>().ok())
        .map(|address| SocketAddr::new(address, PORT))
        .take(SERVERS_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_nameservers_from_resolv_conf() {
        let text = "# nameserver 1.1.1.1\r\nsearch example.com\nnameserver 10.0.0.1\r\n nameserver ::1 # near\nnameserver x\n";
        let servers: Vec<SocketAddr> =
            ["10.0.0.1:53", "[::1]:53"].iter().map(|server| server.parse().unwrap()).collect();
        assert_eq!(parse_resolv_conf(text), servers);
    }
}
