//! The service on real sockets, threads and files. The connections have no authentication.
//!
//! One thread owns the service. Each incoming connection has a thread that passes it inputs, and
//! each peer has a thread that sends its messages.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use norn_files::{DataDirPaths, LayeredDisk};
use norn_raft::codec;
use norn_replica::{Message, NodeId, Options};

use crate::Result;
use crate::protocol::{Operation, Request, Response};
use crate::service::{INITIAL_VOTERS, Service};

/// The heartbeat interval. An election timeout is 10 to 20 ticks, and must be much longer than a
/// round trip and an fsync.
const TICK: Duration = Duration::from_millis(50);
/// The timeout of one attempt to connect, to write or to get a response.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which a client stops retrying.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The capacity of each queue. Beyond it, messages to a peer are dropped, and inputs wait in their
/// sockets.
const QUEUE_MAX: usize = 1_000;
/// The largest frame. A snapshot is sent as one message, so the whole state must fit.
const FRAME_BYTES_MAX: u64 = 64 << 20;

/// The kind of a frame that has a Raft message.
const PEER_FRAME: u8 = 1;
/// The kind of a frame that has a request or a response.
const CLIENT_FRAME: u8 = 2;

/// The channel to the thread of a client's connection.
type Client = SyncSender<Response>;

enum Input {
    Message(Message),
    Request(Request, Client),
}

// ---- the member ----

/// Runs the member `id` until it fails.
pub(crate) fn serve(
    listener: TcpListener,
    addresses: &[&str],
    id: NodeId,
    dir: &Path,
) -> Result<()> {
    // Two processes in one directory would corrupt the log, and could vote twice in a term.
    norn_files::entries::create_dir_durably(dir)?;
    let lock = File::create(dir.join("lock"))?;
    lock.try_lock().map_err(|error| format!("{} is in use: {error}", dir.display()))?;

    // The seed must be new at every start.
    let mut options = Options::new(id, INITIAL_VOTERS.to_vec(), rand::random());
    options.snapshot_entries = 100;
    let mut disk = LayeredDisk::plain(DataDirPaths::new(dir));
    let mut service = Service::open(&mut disk, &options)?;

    let peers = spawn_senders(addresses);
    let (input_sender, inputs) = sync_channel(QUEUE_MAX);
    thread::spawn(move || accept_connections(&listener, &input_sender));

    let mut last_tick = Instant::now();
    loop {
        let until_tick = TICK.saturating_sub(last_tick.elapsed());
        for input in receive_batch(&inputs, until_tick)? {
            match input {
                // Raft does not check the recipient, and would act on another member's message.
                Input::Message(message) if message.to != id => {
                    eprintln!("member {} has a different list of addresses", message.from);
                }
                Input::Message(message) => service.replica.step(message)?,
                Input::Request(request, client) => service.request(request, client),
            }
        }

        // Tick even if inputs never stop. After a pause, do not make up for the missed ticks: the
        // member would start an election before it has read the leader's heartbeats.
        if last_tick.elapsed() >= TICK {
            last_tick = Instant::now();
            service.replica.tick();
        }

        let output = service.poll(&mut disk)?;

        // Never wait for a peer, or one slow member would stall the whole group. Raft recovers
        // from a dropped message.
        for message in output.messages {
            if let Some(peer) = peers.get(&message.to) {
                let _ = peer.try_send(message);
            }
        }
        for (client, response) in output.responses {
            // This fails if the client's attempt has timed out.
            let _ = client.try_send(response);
        }
    }
}

/// Waits up to `timeout` for an input, and returns it with the inputs that are queued after it.
/// They are handled before one poll, and so share one fsync.
fn receive_batch(inputs: &Receiver<Input>, timeout: Duration) -> Result<Vec<Input>> {
    let mut batch = match inputs.recv_timeout(timeout) {
        Ok(first) => vec![first],
        Err(RecvTimeoutError::Timeout) => return Ok(Vec::new()),
        Err(RecvTimeoutError::Disconnected) => return Err("the listener has stopped".into()),
    };

    batch.extend(inputs.try_iter().take(QUEUE_MAX));
    Ok(batch)
}

fn accept_connections(listener: &TcpListener, inputs: &SyncSender<Input>) {
    for stream in listener.incoming() {
        let Ok(stream) = stream else { continue };

        let inputs = inputs.clone();
        thread::spawn(move || {
            // An error closes the connection, and the other side connects again.
            let _ = serve_connection(stream, &inputs);
        });
    }
}

fn serve_connection(mut stream: TcpStream, inputs: &SyncSender<Input>) -> Result<()> {
    loop {
        let frame = read_frame(&mut stream)?;
        match frame.kind {
            PEER_FRAME => {
                let message = codec::decode_message(frame.body.into())?;
                inputs.send(Input::Message(message))?;
            }
            CLIENT_FRAME => {
                let request = serde_json::from_slice(&frame.body)?;
                let (client, responses) = sync_channel(1);
                inputs.send(Input::Request(request, client))?;

                let response = responses.recv_timeout(ATTEMPT_TIMEOUT)?;
                let body = serde_json::to_vec(&response)?;
                write_frame(&mut stream, CLIENT_FRAME, &body)?;
            }
            kind => return Err(format!("unknown kind of frame {kind}").into()),
        }
    }
}

/// Starts a sending thread for each address. Returns their queues by member ID.
fn spawn_senders(addresses: &[&str]) -> BTreeMap<NodeId, SyncSender<Message>> {
    let mut queues = BTreeMap::new();

    for (id, address) in (1..).zip(addresses) {
        let address = address.to_string();
        let (queue, messages) = sync_channel(QUEUE_MAX);
        thread::spawn(move || send_to_peer(&address, &messages));
        queues.insert(NodeId(id), queue);
    }

    queues
}

fn send_to_peer(address: &str, messages: &Receiver<Message>) {
    while let Ok(first) = messages.recv() {
        if connect_and_send(address, &first, messages).is_err() {
            // Discard the backlog. Raft sends again whatever the peer still needs.
            while messages.try_recv().is_ok() {}
        }
    }
}

/// Sends `first` and all later messages on one connection, until it fails.
fn connect_and_send(address: &str, first: &Message, later: &Receiver<Message>) -> io::Result<()> {
    let mut stream = connect(address)?;

    write_frame(&mut stream, PEER_FRAME, &codec::encode_message(first))?;
    for message in later {
        write_frame(&mut stream, PEER_FRAME, &codec::encode_message(&message))?;
    }
    Ok(())
}

// ---- the client ----

/// Sends a request to one member after another, until a member responds.
pub(crate) fn call(addresses: &[&str], operation: Operation) -> Result<Response> {
    // All attempts have the same ID, so a command takes effect only once.
    let request = Request { id: rand::random(), operation };
    let deadline = Instant::now() + CALL_TIMEOUT;

    for address in addresses.iter().cycle() {
        if Instant::now() >= deadline {
            break;
        }

        match attempt(address, &request) {
            Ok(response) => return Ok(response),
            // This is how a read reports its timeout.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                eprintln!("{address}: no response");
            }
            Err(_) => thread::sleep(TICK),
        }
    }

    // A timeout does not mean that the request has failed.
    Err("no member has responded, so the request may or may not take effect".into())
}

fn attempt(address: &str, request: &Request) -> io::Result<Response> {
    let mut stream = connect(address)?;
    let body = serde_json::to_vec(request)?;
    write_frame(&mut stream, CLIENT_FRAME, &body)?;

    let frame = read_frame(&mut stream)?;
    let response = serde_json::from_slice(&frame.body)?;
    Ok(response)
}

// ---- connections and frames ----

/// On the wire, a frame is its kind in one byte, the body's length in eight bytes, and the body.
struct Frame {
    kind: u8,
    body: Vec<u8>,
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let Some(address) = address.to_socket_addrs()?.next() else {
        return Err(io::ErrorKind::NotFound.into());
    };

    let stream = TcpStream::connect_timeout(&address, ATTEMPT_TIMEOUT)?;
    stream.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
    stream.set_write_timeout(Some(ATTEMPT_TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn write_frame(stream: &mut TcpStream, kind: u8, body: &[u8]) -> io::Result<()> {
    let len = body.len() as u64;

    let mut frame = vec![kind];
    frame.extend_from_slice(&len.to_be_bytes());
    frame.extend_from_slice(body);
    stream.write_all(&frame)
}

fn read_frame(stream: &mut TcpStream) -> io::Result<Frame> {
    let mut header = [0; 9];
    stream.read_exact(&mut header)?;

    let [kind, len @ ..] = header;
    let len = u64::from_be_bytes(len);
    if len > FRAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut body = vec![0; len as usize];
    stream.read_exact(&mut body)?;
    Ok(Frame { kind, body })
}
