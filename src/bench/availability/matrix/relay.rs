//! A TCP relay on loopback that emulates a link with high latency or low bandwidth.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_recv_buffer_size;

use super::cases::Link;
use crate::availability::servers::POLL;
use crate::availability::traffic::address;

const ONE_WAY_DELAY: Duration = Duration::from_millis(40);
/// The rate of each direction of a connection with low bandwidth.
pub const BYTES_PER_SECOND: f64 = 1.5e6;
/// Size of a chunk, and of the receive buffer, with low bandwidth. Linux would otherwise buffer
/// several seconds of data.
const LOW_BANDWIDTH_BUFFER_BYTES: usize = 32 << 10;
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of delayed chunks in one direction. Flow-control windows fill long before that.
const CHUNKS_MAX: usize = 1_024;

/// It accepts connections until it is dropped.
pub struct Relay {
    pub endpoint: String,
    shared: Arc<Shared>,
}

struct Shared {
    link: Link,
    is_shaping: AtomicBool,
    is_closed: AtomicBool,
}

impl Relay {
    /// Starts a relay to `endpoint`. It forwards at full speed until [`shape`](Self::shape).
    pub fn start(endpoint: &str, link: Link) -> io::Result<Relay> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let shared = Arc::new(Shared { link, is_shaping: false.into(), is_closed: false.into() });
        let relay = Relay {
            endpoint: format!("http://{}", listener.local_addr()?),
            shared: Arc::clone(&shared),
        };
        let server = address(endpoint).to_owned();
        thread::spawn(move || {
            while !shared.is_closed.load(Ordering::Relaxed) {
                match listener.accept() {
                    // If the server is down, the connection is closed.
                    Ok((client, _)) => drop(connect(&shared, client, &server)),
                    Err(_) => thread::sleep(POLL),
                }
            }
        });
        Ok(relay)
    }

    /// Applies the link's delay or rate from now on.
    pub fn shape(&self) {
        self.shared.is_shaping.store(true, Ordering::Relaxed);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
    }
}

fn connect(shared: &Arc<Shared>, client: TcpStream, server: &str) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        if shared.link == Link::LowBandwidth {
            set_socket_recv_buffer_size(&from, LOW_BANDWIDTH_BUFFER_BYTES)?;
        }
        let ((chunks, in_transit), shared) = (mpsc::sync_channel(CHUNKS_MAX), Arc::clone(shared));
        thread::spawn(move || receive(&shared, from, &chunks));
        thread::spawn(move || deliver(in_transit, to));
    }
    Ok(())
}

/// Reads at the link's rate, and queues each chunk with the time at which it is due.
fn receive(shared: &Shared, mut from: TcpStream, chunks: &mpsc::SyncSender<(Instant, Vec<u8>)>) {
    let is_limited = shared.link == Link::LowBandwidth;
    let mut buffer = vec![0; if is_limited { LOW_BANDWIDTH_BUFFER_BYTES } else { CHUNK_BYTES }];
    let mut busy_until = Instant::now();
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let mut due = Instant::now();
        match shared.is_shaping.load(Ordering::Relaxed) {
            true if is_limited => {
                // The link makes up for a thread that woke late, but not for a longer idle time.
                let start = busy_until.max(due.checked_sub(POLL).unwrap_or(due));
                busy_until = start + Duration::from_secs_f64(count as f64 / BYTES_PER_SECOND);
                sleep_until(busy_until);
            }
            true => due += ONE_WAY_DELAY,
            false => {}
        }
        if chunks.send((due, buffer[..count].to_vec())).is_err() {
            break;
        }
    }
}

fn deliver(chunks: mpsc::Receiver<(Instant, Vec<u8>)>, mut to: TcpStream) {
    for (due, chunk) in chunks {
        sleep_until(due);
        if to.write_all(&chunk).is_err() {
            break;
        }
    }
    // This ends the other direction too.
    let _ = to.shutdown(Shutdown::Both);
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}
