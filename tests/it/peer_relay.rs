//! A relay in front of each member's peer port, which acts as a faulty network.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use norn_tests::{Cluster, Server, ServerSetup};

/// Size above which a black hole loses a packet.
const MTU: usize = 1_400;

#[derive(Default)]
struct Faults {
    /// The header by which rejected members are recognized.
    rejected: Option<String>,
    is_black_hole: bool,
    /// The connections, each with the start of its first request.
    connections: Vec<(String, TcpStream)>,
}

pub struct PeerRelay {
    address: String,
    faults: Arc<Mutex<Faults>>,
}

impl PeerRelay {
    fn start(target: String) -> PeerRelay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let faults = Arc::<Mutex<Faults>>::default();
        let weak = Arc::downgrade(&faults);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (Some(faults), target) = (weak.upgrade(), target.clone()) else { return };
                thread::spawn(move || relay(near, &target, &faults));
            }
        });
        PeerRelay { address, faults }
    }

    /// Closes the connections that the member `id` has opened, and its new ones. `None`: those of
    /// all members.
    pub fn reject(&self, id: Option<u64>) {
        let header =
            format!("x-server-from: {}", id.map(|id| format!("{id:x}")).unwrap_or_default());
        let mut faults = self.faults.lock().unwrap();
        for (_, socket) in faults.connections.iter().filter(|(head, _)| head.contains(&header)) {
            drop(socket.shutdown(Shutdown::Both));
        }
        faults.rejected = Some(header);
    }

    /// From now on, a connection is stuck once the member sends a large packet on it.
    pub fn lose_large_packets(&self) {
        self.faults.lock().unwrap().is_black_hole = true;
    }
}

fn relay(mut near: TcpStream, target: &str, faults: &Mutex<Faults>) -> std::io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let len = near.read(&mut buffer)?;
    let head = String::from_utf8_lossy(&buffer[..len]).to_lowercase();
    if faults.lock().unwrap().rejected.as_ref().is_some_and(|header| head.contains(header)) {
        return Ok(());
    }
    let mut far = TcpStream::connect(target)?;
    faults.lock().unwrap().connections.push((head, near.try_clone()?));
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    far.write_all(&buffer[..len])?;
    let (mut from, mut to) = (near.try_clone()?, far.try_clone()?);
    thread::spawn(move || {
        drop(std::io::copy(&mut from, &mut to));
        drop(to.shutdown(Shutdown::Both));
    });
    let mut is_stuck = false;
    while let Ok(len @ 1..) = far.read(&mut buffer) {
        is_stuck |= len > MTU && faults.lock().unwrap().is_black_hole;
        if !is_stuck && near.write_all(&buffer[..len]).is_err() {
            break;
        }
    }
    near.shutdown(Shutdown::Both)
}

/// Starts three members that reach each other at the addresses that `front` returns.
pub fn start_behind(setup: &ServerSetup, mut front: impl FnMut(String) -> String) -> Cluster {
    let prepare = |i| Server::prepare(ServerSetup { name: format!("n{i}"), ..setup.clone() });
    let mut servers: Vec<Server> = (1..=3).map(prepare).collect();
    let mut members = Vec::new();
    for server in &mut servers {
        let url = format!("http://{}", front(server.peer_address()));
        members.push(format!("{}={url}", server.setup.name));
        server.setup.flags.push(format!("--initial-advertise-peer-urls={url}"));
    }
    for server in &mut servers {
        server.setup.initial_cluster = Some(members.join(","));
        server.launch();
    }
    servers.iter_mut().for_each(Server::wait_ready);
    Cluster { servers }
}

pub fn start_with_relays(setup: &ServerSetup) -> (Cluster, Vec<PeerRelay>) {
    let mut relays = Vec::new();
    let cluster = start_behind(setup, |target| {
        let relay = PeerRelay::start(target);
        let address = relay.address.clone();
        relays.push(relay);
        address
    });
    (cluster, relays)
}
