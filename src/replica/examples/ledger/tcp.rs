//! The service on real sockets, threads and files. The connections have no authentication.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use norn_files::{DataDirPaths, LayeredDisk};
use norn_raft::codec;
use norn_replica::{Message, NodeId, Options};

use crate::Result;
use crate::service::{INITIAL_VOTERS, Request, Service};

const TICK: Duration = Duration::from_millis(50);
/// For one attempt to connect, to write or to get a response.
const TIMEOUT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Beyond this, messages to a peer are dropped, and inputs wait in their sockets.
const QUEUE_MAX: usize = 1_000;
/// A snapshot must fit.
const FRAME_BYTES_MAX: u64 = 64 << 20;
/// The first byte of a frame. Its length follows in eight bytes.
const PEER: u8 = 1;
const CLIENT: u8 = 2;

enum Input {
    Message(Message),
    Request(Request, SyncSender<String>),
}

pub fn serve(listener: TcpListener, addresses: &[&str], id: u64, dir: &Path) -> Result<()> {
    norn_files::entries::create_dir_durably(dir)?;
    let lock = std::fs::File::create(dir.join("lock"))?;
    lock.try_lock().map_err(|error| format!("{} is in use: {error}", dir.display()))?;
    let mut disk = LayeredDisk::plain(DataDirPaths::new(dir));
    let mut options = Options::new(NodeId(id), INITIAL_VOTERS.to_vec(), rand::random());
    options.snapshot_entries = 100;
    let mut service = Service::open(&mut disk, &options)?;
    let peers: Vec<_> = addresses
        .iter()
        .map(|address| {
            let address = address.to_string();
            let (sender, messages) = sync_channel(QUEUE_MAX);
            std::thread::spawn(move || send_to_peer(&address, &messages));
            sender
        })
        .collect();
    let (sender, inputs) = sync_channel(QUEUE_MAX);
    std::thread::spawn(move || {
        for (stream, sender) in listener.incoming().flatten().zip(std::iter::repeat(sender)) {
            std::thread::spawn(move || drop(receive(stream, &sender)));
        }
    });
    let mut last_tick = Instant::now();
    loop {
        // All inputs that are waiting share one fsync.
        let first = inputs.recv_timeout(TICK.saturating_sub(last_tick.elapsed()));
        for input in first.into_iter().chain(inputs.try_iter().take(QUEUE_MAX)) {
            match input {
                Input::Message(message) if message.to.0 == id => service.replica.step(message)?,
                Input::Message(_) => eprintln!("a member has another list of addresses"),
                Input::Request(request, client) => service.request(request, client),
            }
        }
        if last_tick.elapsed() >= TICK {
            last_tick = Instant::now();
            service.replica.tick();
        }
        let output = service.poll(&mut disk)?;
        for message in output.messages {
            let _ = peers.get(message.to.0 as usize - 1).map(|peer| peer.try_send(message).is_ok());
        }
        output.responses.into_iter().for_each(|(client, response)| _ = client.try_send(response));
    }
}

/// Retries at one member after another. The ID stays the same, so a command takes effect once.
pub fn call(addresses: &[&str], text: &str) -> Result<String> {
    let request = serde_json::to_vec(&Request { id: rand::random(), text: text.to_owned() })?;
    let started = Instant::now();
    for address in addresses.iter().cycle().take_while(|_| started.elapsed() < CALL_TIMEOUT) {
        let sent = connect(address).and_then(|stream| write_frame(stream, CLIENT, &request));
        match sent.and_then(|mut stream| read_frame(&mut stream)) {
            Ok((_, response)) => return Ok(String::from_utf8(response)?),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                eprintln!("{address}: no response");
            }
            Err(_) => std::thread::sleep(TICK),
        }
    }
    Err("no member has responded, so the request may or may not take effect".into())
}

fn receive(mut stream: TcpStream, inputs: &SyncSender<Input>) -> Result<()> {
    loop {
        let (kind, body) = read_frame(&mut stream)?;
        if kind == PEER {
            inputs.send(Input::Message(codec::decode_message(body.into())?))?;
        } else {
            let (client, response) = sync_channel(1);
            inputs.send(Input::Request(serde_json::from_slice(&body)?, client))?;
            stream = write_frame(stream, CLIENT, response.recv_timeout(TIMEOUT)?.as_bytes())?;
        }
    }
}

fn send_to_peer(address: &str, messages: &Receiver<Message>) {
    let mut stream = None;
    for message in messages {
        let open = stream.map_or_else(|| connect(address), Ok);
        stream = open.and_then(|it| write_frame(it, PEER, &codec::encode_message(&message))).ok();
        if stream.is_none() {
            messages.try_iter().for_each(drop);
        }
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let address = address.to_socket_addrs()?.next().ok_or(io::ErrorKind::NotFound)?;
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT)).and(stream.set_write_timeout(Some(TIMEOUT)))?;
    stream.set_nodelay(true).map(|()| stream)
}

fn write_frame(mut stream: TcpStream, kind: u8, body: &[u8]) -> io::Result<TcpStream> {
    let frame = [&[kind], &(body.len() as u64).to_be_bytes()[..], body].concat();
    stream.write_all(&frame).map(|()| stream)
}

fn read_frame(stream: &mut TcpStream) -> io::Result<(u8, Vec<u8>)> {
    let mut head = [0; 9];
    stream.read_exact(&mut head)?;
    let [kind, len @ ..] = head;
    let len = Some(u64::from_be_bytes(len)).filter(|len| *len <= FRAME_BYTES_MAX);
    let mut body = vec![0; len.ok_or(io::ErrorKind::InvalidData)? as usize];
    stream.read_exact(&mut body).map(|()| (kind, body))
}
