//! A TCP proxy in front of a member's peer port. It can restart, reset large transfers, and take
//! part in a partition.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use norn_tests::port::Port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const CHUNK_BYTES: usize = 16 << 10;
/// A member's request headers fit in this.
const HEAD_BYTES: usize = 1 << 10;
/// The size of a request that is reset: above a request's headers, and below any snapshot.
const RESET_BYTES: usize = 8 << 10;
/// The header in which every Raft request names its sender, up to the port.
const SENDER_HEADER: &str = "x-peerurls: http://127.0.0.1:";

pub type Isolated = watch::Sender<Partition>;

/// Members are named by the ports of their proxies.
#[derive(Default)]
pub struct Partition {
    /// The smaller side.
    pub side: Vec<u16>,
    /// Members that reach both sides.
    pub bridges: Vec<u16>,
}

pub struct PeerProxy {
    pub port: Port,
    shared: Arc<Shared>,
    listener: Option<JoinHandle<()>>,
}

struct Shared {
    port: u16,
    target: String,
    isolated: Isolated,
    /// Each change closes all connections.
    restarts: watch::Sender<()>,
    resets_large_requests: AtomicBool,
}

impl PeerProxy {
    /// A proxy for `target`, which is `host:port`. It does not listen yet.
    pub fn new(target: String, isolated: Isolated) -> io::Result<PeerProxy> {
        let port = Port::reserve()?;
        let (restarts, resets_large_requests) = (watch::Sender::new(()), AtomicBool::new(false));
        let shared =
            Shared { port: port.number, target, isolated, restarts, resets_large_requests };
        Ok(PeerProxy { port, shared: Arc::new(shared), listener: None })
    }

    pub async fn listen(&mut self) -> io::Result<()> {
        if self.listener.is_some() {
            return Ok(());
        }
        let (listener, shared) =
            (TcpListener::bind(self.port.address()).await?, self.shared.clone());
        self.listener = Some(tokio::spawn(async move {
            loop {
                let (near, _) = listener.accept().await.expect("a proxy accepts connections");
                let (shared, mut restarts) = (shared.clone(), shared.restarts.subscribe());
                tokio::spawn(async move {
                    tokio::select! {
                        _ = shared.relay(near) => {}
                        _ = restarts.changed() => {}
                    }
                });
            }
        }));
        Ok(())
    }

    /// Refuses new connections, and keeps the open ones.
    pub async fn stop_listening(&mut self) {
        if let Some(listener) = self.listener.take() {
            listener.abort();
            drop(listener.await);
        }
    }

    pub fn close_connections(&self) {
        self.shared.restarts.send_replace(());
    }

    pub fn reset_large_requests(&self, is_on: bool) {
        self.shared.resets_large_requests.store(is_on, Relaxed);
    }
}

impl Shared {
    async fn relay(&self, mut near: TcpStream) -> io::Result<()> {
        let mut far = TcpStream::connect(&self.target).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let ((near_in, near_out), (far_in, far_out)) = (near.split(), far.split());
        let sender = OnceLock::new();
        tokio::select! {
            end = self.copy(near_in, far_out, &sender, true) => end,
            end = self.copy(far_in, near_out, &sender, false) => end,
        }
    }

    /// Copies one direction. A partition holds data and the end of the stream until it heals, as
    /// TCP's retransmissions do. A connection that names no sender counts as the majority's.
    async fn copy(
        &self,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        sender: &OnceLock<u16>,
        is_request: bool,
    ) -> io::Result<()> {
        let (mut buffer, mut total) = (vec![0; CHUNK_BYTES], 0);
        let mut isolated = self.isolated.subscribe();
        loop {
            let len = from.read(&mut buffer).await.unwrap_or(0);
            if is_request && sender.get().is_none() {
                parse_sender(&buffer[..len.min(HEAD_BYTES)]).map(|port| sender.set(port));
            }
            let is_connected = |Partition { side, bridges }: &Partition| {
                let has_sender = |ports: &[u16]| sender.get().is_some_and(|it| ports.contains(it));
                side.contains(&self.port) == has_sender(side)
                    || bridges.contains(&self.port)
                    || has_sender(bridges)
            };
            drop(isolated.wait_for(is_connected).await);
            let is_limited = is_request && self.resets_large_requests.load(Relaxed);
            let allowed = if is_limited { len.min(RESET_BYTES - total) } else { len };
            total += if is_limited { allowed } else { 0 };
            to.write_all(&buffer[..allowed]).await?;
            if len == 0 || allowed < len {
                return Ok(());
            }
        }
    }
}

/// The proxy port of the member that has sent this request.
fn parse_sender(head: &[u8]) -> Option<u16> {
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    head.split_once(SENDER_HEADER)?.1.split_once('\r')?.0.parse().ok()
}
