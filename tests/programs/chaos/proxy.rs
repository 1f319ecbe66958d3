//! A TCP proxy in front of a member's peer port. It can restart, reset large transfers, and take
//! part in a partition.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use norn_faults::relay::{Relay, Verdict};
use norn_tests::port::Port;
use tokio::sync::watch;

/// The size of a request that is reset: above a request's headers, and below any snapshot.
const RESET_BYTES: usize = 8 << 10;
/// The header in which every Raft request names its sender, up to the port.
const SENDER_HEADER: &str = "x-peerurls: http://127.0.0.1:";

pub(crate) type Isolated = watch::Sender<Partition>;

/// Members are named by the ports of their proxies.
#[derive(Default)]
pub(crate) struct Partition {
    /// The smaller side.
    pub side: Vec<u16>,
    /// Members that reach both sides.
    pub bridges: Vec<u16>,
}

impl Partition {
    /// A connection that names no sender counts as the majority's.
    fn connects(&self, sender: Option<u16>, receiver: u16) -> bool {
        let has_sender = |ports: &[u16]| sender.is_some_and(|port| ports.contains(&port));
        self.side.contains(&receiver) == has_sender(&self.side)
            || self.bridges.contains(&receiver)
            || has_sender(&self.bridges)
    }
}

pub(crate) struct PeerProxy {
    pub relay: Relay,
    pub port: Port,
    resets_large_requests: Arc<AtomicBool>,
}

impl PeerProxy {
    /// A proxy for `target`, which is `host:port`. It does not listen yet.
    pub(crate) fn new(target: &str, isolated: Isolated) -> io::Result<PeerProxy> {
        let port = Port::reserve()?;
        let resets_large_requests = Arc::new(AtomicBool::new(false));
        let number = port.number;
        let resets = Arc::clone(&resets_large_requests);
        let relay = Relay::new(SocketAddr::from((Ipv4Addr::LOCALHOST, number)), target);
        relay.set_rule(move |chunk| {
            if !isolated.borrow().connects(parse_sender(chunk.head), number) {
                Verdict::Hold
            } else if chunk.is_from_dialer && resets.load(Relaxed) {
                Verdict::CloseAfter(RESET_BYTES)
            } else {
                Verdict::Forward
            }
        });
        Ok(PeerProxy { relay, port, resets_large_requests })
    }

    pub(crate) fn reset_large_requests(&self, is_on: bool) {
        self.resets_large_requests.store(is_on, Relaxed);
    }
}

/// The proxy port of the member that has sent this request.
fn parse_sender(head: &str) -> Option<u16> {
    head.split_once(SENDER_HEADER)?.1.split_once('\r')?.0.parse().ok()
}
