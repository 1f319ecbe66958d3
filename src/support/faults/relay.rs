//! A TCP relay on loopback that acts as a slow or faulty network.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_recv_buffer_size;

use crate::POLL;

/// More data than this at once does not fit into the packets that pass a link with a wrong MTU.
pub const SMALL_PACKET_BYTES: usize = 1_400;
const CHUNK_BYTES: usize = 64 << 10;
/// The size of a chunk, and of the receive buffer, with limited bandwidth. Linux would otherwise
/// buffer several seconds of data.
const LIMITED_CHUNK_BYTES: usize = 16 << 10;
/// Delayed chunks in one direction. Beyond it, backpressure reaches the sender.
const CHUNKS_MAX: usize = 1_024;
/// A member's request headers fit in this.
const HEAD_BYTES: usize = 1 << 10;
/// The header in which a Raft request names its sender.
pub const SENDER_HEADER: &str = "x-server-from: ";

/// The properties of each direction of each connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// Half of the round-trip time.
    pub delay: Duration,
    /// `None`: no limit.
    pub bytes_per_second: Option<u32>,
}

/// Data that has arrived at the relay.
#[derive(Clone, Copy, Debug)]
pub struct Chunk<'a> {
    /// The start of the first request that names the dialing member, in lower case. Until there is
    /// one, it is empty: a connection may begin with a probe, which names nobody.
    pub head: &'a str,
    pub is_from_dialer: bool,
    /// 0 is the end of the stream.
    pub len: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Forward,
    /// Nothing more arrives in this direction until the verdict changes, as when TCP retransmits.
    Hold,
    /// The connection is closed once the chunks with this verdict exceed so many bytes.
    CloseAfter(usize),
}

type Rule = Box<dyn Fn(Chunk<'_>) -> Verdict + Send>;

/// A relay to one address. Dropping it closes its connections.
pub struct Relay {
    address: SocketAddr,
    shared: Arc<Shared>,
    /// The thread that accepts connections, and the flag that stops it.
    acceptor: Option<(JoinHandle<()>, Arc<AtomicBool>)>,
}

#[derive(Default)]
struct Shared {
    target: String,
    link: Mutex<Link>,
    rule: Mutex<Option<Rule>>,
    connections: Mutex<Vec<Weak<Connection>>>,
}

struct Connection {
    /// The dialer's socket, and the target's.
    sockets: [TcpStream; 2],
    head: OnceLock<String>,
    is_closed: AtomicBool,
}

impl Relay {
    /// Starts a relay on a free port. `target` is `host:port`.
    pub fn start(target: &str, link: Link) -> io::Result<Relay> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut relay = Relay::new(listener.local_addr()?, target);
        relay.set_link(link);
        relay.accept_on(listener);
        Ok(relay)
    }

    /// A relay at an address that the caller has reserved. It does not listen yet.
    pub fn new(address: SocketAddr, target: &str) -> Relay {
        let shared = Arc::new(Shared { target: target.to_owned(), ..Shared::default() });
        Relay { address, shared, acceptor: None }
    }

    /// The address to connect to, as `host:port`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    pub fn listen(&mut self) -> io::Result<()> {
        if self.acceptor.is_none() {
            self.accept_on(TcpListener::bind(self.address)?);
        }
        Ok(())
    }

    fn accept_on(&mut self, listener: TcpListener) {
        let shared = Arc::clone(&self.shared);
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_stopped);
        let thread = thread::spawn(move || {
            for dialer in listener.incoming().take_while(|_| !is_stopped.load(SeqCst)).flatten() {
                // If the target is down, the connection is closed.
                drop(shared.connect(dialer));
            }

            // A process that is being started holds a copy of the descriptor until its `exec`, so
            // closing alone could leave the socket listening. Only Linux supports this call.
            let _ = rustix::net::shutdown(&listener, rustix::net::Shutdown::Both);
        });
        self.acceptor = Some((thread, stop));
    }

    /// Refuses new connections, and keeps the open ones.
    pub fn stop_listening(&mut self) {
        let Some((thread, stop)) = self.acceptor.take() else { return };
        stop.store(true, SeqCst);
        // This connection wakes the thread.
        drop(TcpStream::connect(self.address));
        drop(thread.join());
    }

    /// Applies to the open connections too.
    pub fn set_link(&self, link: Link) {
        *lock(&self.shared.link) = link;
    }

    /// Replaces the rule, which is asked about every chunk, and again while it holds one.
    pub fn set_rule(&self, rule: impl Fn(Chunk<'_>) -> Verdict + Send + 'static) {
        *lock(&self.shared.rule) = Some(Box::new(rule));
    }

    /// Closes all connections. New ones are accepted.
    pub fn close_connections(&self) {
        self.close_connections_with("");
    }

    /// Closes the connections whose [head](Chunk::head) contains this text.
    pub fn close_connections_with(&self, text: &str) {
        let connections = lock(&self.shared.connections);
        let open = connections.iter().filter_map(Weak::upgrade);
        for connection in open.filter(|connection| connection.head().contains(text)) {
            connection.close();
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.stop_listening();
        self.close_connections();
    }
}

impl Connection {
    fn head(&self) -> &str {
        self.head.get().map_or("", String::as_str)
    }

    fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.sockets.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
    }
}

impl Shared {
    fn connect(self: &Arc<Shared>, dialer: TcpStream) -> io::Result<()> {
        let sockets = [dialer, TcpStream::connect(&self.target)?];
        sockets.iter().try_for_each(|socket| socket.set_nodelay(true))?;
        let connection =
            Arc::new(Connection { sockets, head: OnceLock::new(), is_closed: false.into() });
        let mut connections = lock(&self.connections);
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&connection));
        for from in [0, 1] {
            let shared = Arc::clone(self);
            let connection = Arc::clone(&connection);
            thread::spawn(move || {
                // The scope ends when the delayed chunks are delivered.
                drop(thread::scope(|scope| shared.copy(&connection, from, scope)));
                // This ends the other direction too, once that has delivered what it has read.
                drop(connection.sockets[1 - from].shutdown(Shutdown::Both));
            });
        }
        Ok(())
    }

    /// Copies one direction, until it ends.
    fn copy<'a>(
        &self,
        connection: &'a Connection,
        from: usize,
        scope: &'a thread::Scope<'a, '_>,
    ) -> io::Result<()> {
        let mut source = &connection.sockets[from];
        let mut sink = &connection.sockets[1 - from];
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut counted = 0;
        let mut busy_until = Instant::now();
        // A second thread delivers the chunks, from the first one that is delayed.
        let mut delayed = None;
        loop {
            let mut capacity = CHUNK_BYTES;
            if lock(&self.link).bytes_per_second.is_some() {
                capacity = LIMITED_CHUNK_BYTES;
                set_socket_recv_buffer_size(source, 2 * capacity)?;
            }
            let len = source.read(&mut buffer[..capacity]).unwrap_or(0);
            if from == 0 && connection.head.get().is_none() {
                let head = String::from_utf8_lossy(&buffer[..len.min(HEAD_BYTES)]).to_lowercase();
                if head.contains(SENDER_HEADER) {
                    connection.head.get_or_init(|| head);
                }
            }
            let mut allowed = len;
            if let Verdict::CloseAfter(limit) = self.judge(connection, from == 0, len) {
                allowed = len.min(limit.saturating_sub(counted));
                counted += allowed;
            }
            let link = *lock(&self.link);
            let now = Instant::now();
            if let Some(rate) = link.bytes_per_second {
                // The link makes up for a thread that woke late, but not for a longer idle time.
                let start = busy_until.max(now.checked_sub(2 * POLL).unwrap_or(now));
                busy_until = start + Duration::from_secs(allowed as u64) / rate;
                sleep_until(busy_until);
            }
            if link.delay.is_zero() && delayed.is_none() {
                sink.write_all(&buffer[..allowed])?;
            } else {
                let chunks = delayed.get_or_insert_with(|| deliver_later(sink, scope));
                let chunk = (Instant::now() + link.delay, buffer[..allowed].to_vec());
                chunks.send(chunk).or(Err(io::ErrorKind::BrokenPipe))?;
            }
            if len == 0 || allowed < len {
                return Ok(());
            }
        }
    }

    /// Waits while the rule holds a chunk.
    fn judge(&self, connection: &Connection, is_from_dialer: bool, len: usize) -> Verdict {
        while !connection.is_closed.load(SeqCst) {
            let chunk = Chunk { head: connection.head(), is_from_dialer, len };
            let verdict = lock(&self.rule).as_ref().map_or(Verdict::Forward, |rule| rule(chunk));
            if verdict != Verdict::Hold {
                return verdict;
            }
            thread::sleep(POLL);
        }
        Verdict::CloseAfter(0)
    }
}

/// Starts a thread that writes each chunk when it is due.
fn deliver_later<'a>(
    mut sink: &'a TcpStream,
    scope: &'a thread::Scope<'a, '_>,
) -> mpsc::SyncSender<(Instant, Vec<u8>)> {
    let (sender, chunks) = mpsc::sync_channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    scope.spawn(move || {
        chunks.into_iter().try_for_each(|(due, chunk)| {
            sleep_until(due);
            sink.write_all(&chunk)
        })
    });
    sender
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A relay, and both ends of a connection through it.
    fn connect(link: Link) -> (Relay, TcpStream, TcpStream) {
        let target = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Relay::start(&target.local_addr().unwrap().to_string(), link).unwrap();
        let dialer = TcpStream::connect(relay.address()).unwrap();
        (relay, dialer, target.accept().unwrap().0)
    }

    #[test]
    fn slow_link_delivers_everything_before_the_end() {
        let delay = Duration::from_millis(50);
        let (_relay, mut dialer, target) = connect(Link { delay, bytes_per_second: Some(100_000) });
        let began = Instant::now();
        let text = "x".repeat(10_000);
        dialer.write_all(text.as_bytes()).unwrap();
        drop(dialer);
        assert_eq!(io::read_to_string(target).unwrap(), text);
        assert!(began.elapsed() >= delay + Duration::from_millis(90));
    }

    #[test]
    fn held_data_waits_for_the_next_rule() {
        let (relay, mut dialer, mut target) = connect(Link::default());
        dialer.write_all(b"probe").unwrap();
        target.read_exact(&mut [0; 5]).unwrap();
        let (sender, heads) = mpsc::channel();
        relay.set_rule(move |chunk| {
            drop(sender.send(chunk.head.to_owned()));
            Verdict::Hold
        });
        dialer.write_all(b"X-Server-From: 1").unwrap();
        assert_eq!(heads.recv().unwrap(), "x-server-from: 1");
        relay.set_rule(|_| Verdict::CloseAfter(2));
        assert_eq!(io::read_to_string(target).unwrap(), "X-");
    }
}
