//! Addresses of simulated machines, from 10.0.0.1 on.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::{Host, current_host, with_world};

/// The address of a machine.
pub fn address(host: Host) -> IpAddr {
    let host = u32::try_from(host + 1).expect("few machines");
    IpAddr::V4(Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 0)) + host))
}

/// The machine with this address.
pub(super) fn host_at(address: SocketAddr) -> Option<Host> {
    let IpAddr::V4(address) = address.ip() else { return None };
    let host = u32::from(address).checked_sub(u32::from(Ipv4Addr::new(10, 0, 0, 0)) + 1)?;
    Some(host as Host)
}

/// The address of `host:port`. The environment resolves names.
pub(super) async fn lookup(target: &str) -> io::Result<SocketAddr> {
    if let Ok(address) = target.parse() {
        return Ok(address);
    }

    let parts = target.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
    let ((name, port), from) = parts.zip(current_host()).ok_or(io::ErrorKind::InvalidInput)?;

    let (delay, host) = with_world(|world| world.fate.resolve(from, name));
    madsim::time::sleep(delay).await;
    let host = host.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such host"))?;
    Ok(SocketAddr::new(address(host), port))
}
