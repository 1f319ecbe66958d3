//! Proxies in front of the members' peer ports that emulate the loss of one member's large packets,
//! as with a wrong MTU. TCP retransmits such a packet for ever, so nothing after it arrives either.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use super::servers::POLL;
use super::traffic::address;

/// More data than this at once does not fit into the packets that still arrive.
const SMALL_BYTES_MAX: usize = 1_400;

#[derive(Default)]
pub struct LossyLinks(Arc<Shared>);

#[derive(Default)]
struct Shared {
    victim: Mutex<Option<Victim>>,
    is_closed: AtomicBool,
}

/// The member whose large packets are lost.
struct Victim {
    /// It identifies the connections that the member accepts.
    peer_url: String,
    /// The header that identifies the connections that it opens, in lower case.
    header: String,
}

/// What a proxy knows about the sender of one direction of a connection.
enum Sender {
    Listener {
        peer_url: String,
    },
    /// The start of the first request, in lower case. Empty until it arrives.
    Dialer {
        head: String,
    },
}

impl LossyLinks {
    /// Returns a function that starts a proxy for a peer URL, and returns the proxy's URL.
    pub fn proxy_starter(&self) -> impl Fn(&str) -> std::io::Result<String> + Send + 'static {
        let shared = Arc::clone(&self.0);
        move |peer_url| {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            listener.set_nonblocking(true)?;
            let url = format!("http://{}", listener.local_addr()?);
            let (shared, peer_url) = (Arc::clone(&shared), peer_url.to_owned());
            thread::spawn(move || {
                while !shared.is_closed.load(Ordering::Relaxed) {
                    match listener.accept() {
                        // If the member is down, the connection is closed.
                        Ok((dialer, _)) => drop(connect(&shared, dialer, &peer_url)),
                        Err(_) => thread::sleep(POLL),
                    }
                }
            });
            Ok(url)
        }
    }

    pub fn lose_large_packets(&self, peer_url: &str, id: u64) {
        let header = format!("x-server-from: {id:x}\r\n");
        self.set_victim(Some(Victim { peer_url: peer_url.to_owned(), header }));
    }

    pub fn heal(&self) {
        self.set_victim(None);
    }

    fn set_victim(&self, victim: Option<Victim>) {
        *self.0.victim.lock().unwrap_or_else(PoisonError::into_inner) = victim;
    }
}

impl Drop for LossyLinks {
    fn drop(&mut self) {
        self.heal();
        self.0.is_closed.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn is_victim(&self, sender: &Sender) -> bool {
        let victim = self.victim.lock().unwrap_or_else(PoisonError::into_inner);
        victim.as_ref().is_some_and(|victim| match sender {
            Sender::Listener { peer_url } => *peer_url == victim.peer_url,
            Sender::Dialer { head } => head.contains(&victim.header),
        })
    }
}

fn connect(shared: &Arc<Shared>, dialer: TcpStream, peer_url: &str) -> std::io::Result<()> {
    let member = TcpStream::connect(address(peer_url))?;
    for (from, to, sender) in [
        (dialer.try_clone()?, member.try_clone()?, Sender::Dialer { head: String::new() }),
        (member, dialer, Sender::Listener { peer_url: peer_url.to_owned() }),
    ] {
        to.set_nodelay(true)?;
        let shared = Arc::clone(shared);
        thread::spawn(move || forward(&shared, from, to, sender));
    }
    Ok(())
}

fn forward(shared: &Shared, mut from: TcpStream, mut to: TcpStream, mut sender: Sender) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if let Sender::Dialer { head } = &mut sender
            && head.is_empty()
        {
            *head = String::from_utf8_lossy(&buffer[..count]).to_ascii_lowercase();
        }
        while count > SMALL_BYTES_MAX && shared.is_victim(&sender) {
            thread::sleep(POLL);
        }
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    // This ends the other direction too.
    let _ = to.shutdown(Shutdown::Both);
}
