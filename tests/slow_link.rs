//! A TCP relay on loopback that adds latency, limits bandwidth, and can reset its connections.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of chunks in transit in one direction, so that backpressure reaches the sender.
const CHUNKS_MAX: usize = 512;

/// The properties of each direction of each connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkSetup {
    /// Half of the round-trip time.
    pub delay: Duration,
    /// `None`: no limit.
    pub bytes_per_second: Option<u32>,
}

/// A relay to one address. Dropping it closes its connections.
#[derive(Debug)]
pub struct SlowLink {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    sockets: Mutex<Vec<Weak<TcpStream>>>,
    is_stopped: AtomicBool,
}

impl SlowLink {
    /// Starts a relay to `target`, which is `host:port`.
    pub fn start(target: &str, setup: LinkSetup) -> SlowLink {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let link = SlowLink { address, shared: Arc::default() };
        let (shared, target) = (Arc::clone(&link.shared), target.to_owned());
        thread::spawn(move || {
            for near in listener.incoming().take_while(|_| !shared.is_stopped.load(SeqCst)) {
                let (Ok(near), Ok(far)) = (near, TcpStream::connect(&target)) else { continue };
                let (near, far) = (Arc::new(near), Arc::new(far));
                let mut sockets = shared.sockets.lock().expect("no holder panics");
                sockets.extend([&near, &far].map(Arc::downgrade));
                forward(Arc::clone(&near), Arc::clone(&far), setup);
                forward(far, near, setup);
            }
        });
        link
    }

    /// The address to connect to, as `host:port`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Closes all connections. New ones are accepted.
    pub fn reset(&self) {
        let mut sockets = self.shared.sockets.lock().expect("no holder panics");
        for socket in sockets.drain(..).filter_map(|socket| socket.upgrade()) {
            drop(socket.shutdown(Shutdown::Both));
        }
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, SeqCst);
        // Wakes the thread that accepts connections.
        drop(TcpStream::connect(self.address));
        self.reset();
    }
}

/// Spawns the threads that copy one direction of a connection.
fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, setup: LinkSetup) {
    drop(to.set_nodelay(true));
    let (sender, chunks) = mpsc::sync_channel(CHUNKS_MAX);
    thread::spawn(move || {
        let mut buffer = [0; CHUNK_BYTES];
        while let Ok(len @ 1..) = (&*from).read(&mut buffer) {
            if let Some(rate) = setup.bytes_per_second {
                thread::sleep(Duration::from_secs(len as u64) / rate);
            }
            if sender.send((Instant::now() + setup.delay, buffer[..len].to_vec())).is_err() {
                return;
            }
        }
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if (&*to).write_all(&chunk).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    });
}
