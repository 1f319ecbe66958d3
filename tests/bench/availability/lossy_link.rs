//! Proxies in front of the members' peer ports that emulate the loss of one member's large packets,
//! as with a wrong MTU. TCP retransmits such a packet for ever, so nothing after it arrives either.

use std::sync::{Arc, Mutex, PoisonError};

use norn_faults::relay::{Link, Relay, SENDER_HEADER, SMALL_PACKET_BYTES, Verdict};

use super::traffic::address;

/// The relays, each with the peer URL of its member.
#[derive(Default)]
pub(crate) struct LossyLinks(Arc<Mutex<Vec<(String, Relay)>>>);

impl LossyLinks {
    /// Returns a function that starts a proxy for a peer URL, and returns the proxy's URL.
    pub(crate) fn proxy_starter(
        &self,
    ) -> impl Fn(&str) -> std::io::Result<String> + Send + 'static {
        let relays = Arc::clone(&self.0);
        move |peer_url| {
            let relay = Relay::start(address(peer_url), Link::default())?;
            let url = format!("http://{}", relay.address());
            relays
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push((peer_url.to_owned(), relay));
            Ok(url)
        }
    }

    pub(crate) fn lose_large_packets(&self, peer_url: &str, id: u64) {
        for (url, relay) in self.0.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            let is_own = url == peer_url;
            let header = format!("{SENDER_HEADER}{id:x}\r\n");
            relay.set_rule(move |chunk| {
                let is_victim =
                    if chunk.is_from_dialer { chunk.head.contains(&header) } else { is_own };
                if is_victim && chunk.len > SMALL_PACKET_BYTES {
                    Verdict::Hold
                } else {
                    Verdict::Forward
                }
            });
        }
    }

    pub(crate) fn heal(&self) {
        for (_, relay) in self.0.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            relay.set_rule(|_| Verdict::Forward);
        }
    }
}
