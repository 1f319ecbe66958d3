//! URLs of members, for each other and for clients.

use norn_server::platform::runtime::net::address;

use super::state::state;

/// A URL at a port of a member's machine.
pub(super) fn url(host: usize, port: u16) -> String {
    let scheme = if state().options.setting.has_tls { "https" } else { "http" };
    format!("{scheme}://{}:{port}", address(host))
}

/// The peer URL of a member.
pub(super) fn peer_url(host: usize) -> String {
    url(host, state().members.borrow()[host].peer_port)
}
