//! Detects this machine's external address, for a member that listens on all addresses and has no
//! advertise URL.

use std::net::IpAddr;

/// The kernel's table of IPv4 routes.
const ROUTES: &str = "/proc/net/route";

/// The IPv4 address of the interface with the default route. `None`: there is no such route.
pub fn detect() -> Option<IpAddr> {
    let routes = std::fs::read_to_string(ROUTES).ok()?;
    let interface = default_interface(&routes)?;

    let addresses = if_addrs::get_if_addrs().ok()?;
    let mut own = addresses.into_iter().filter(|address| address.name == interface);
    own.find(|address| address.ip().is_ipv4()).map(|address| address.ip())
}

/// The interface of the default route, whose destination and mask are zero.
fn default_interface(routes: &str) -> Option<&str> {
    const INTERFACE: usize = 0;
    const DESTINATION: usize = 1;
    const METRIC: usize = 6;
    const MASK: usize = 7;

    let rows = routes.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
    let defaults = rows.filter(|row| {
        row.len() > MASK && row[DESTINATION] == "00000000" && row[MASK] == "00000000"
    });
    let best = defaults.min_by_key(|row| row[METRIC].parse::<u32>().unwrap_or(u32::MAX))?;
    Some(best[INTERFACE])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_route_with_the_lowest_metric_counts() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
                      eth0 0000000A 00000000 0001 0 0 0 00FFFFFF 0 0 0\n\
                      wlan0 00000000 0100A8C0 0003 0 0 600 00000000 0 0 0\n\
                      eth1 00000000 0100000A 0003 0 0 100 00000000 0 0 0\n";
        assert_eq!(default_interface(routes), Some("eth1"));
        assert_eq!(default_interface("Iface\n"), None);
    }
}
