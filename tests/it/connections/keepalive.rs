//! Keepalive pings between clients and the server, by the rules of Go's gRPC. The tests send and
//! read the frames themselves.

use std::io::{Cursor, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(20);
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const ACK: u8 = 1;
const CANCEL: u32 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

#[derive(Debug)]
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

/// A raw HTTP/2 connection, driven frame by frame.
#[derive(Debug)]
pub(crate) struct RawH2Connection<S>(S);

impl RawH2Connection<TcpStream> {
    pub(crate) fn connect(server: &Server) -> Self {
        let stream = TcpStream::connect(server.client_address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self::handshake(stream)
    }
}

impl<S: Read + Write> RawH2Connection<S> {
    pub(crate) fn handshake(stream: S) -> Self {
        let mut wire = Self(stream);
        wire.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        wire.send(SETTINGS, 0, 0, &[]);
        wire
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
        frame.extend([kind, flags]);
        frame.extend(stream.to_be_bytes());
        frame.extend(payload);
        // An error means that the server has closed the connection, which the next read shows.
        let _ = self.0.write_all(&frame);
    }

    /// Opens a stream. If `ends` is set, the client sends nothing more on it. Otherwise the call
    /// waits for the client.
    pub(crate) fn open_stream(&mut self, stream: u32, path: &str, ends: bool) {
        let block = Self::header_block(path, "norn");
        let flags = END_HEADERS | if ends { END_STREAM } else { 0 };
        self.send(HEADERS, flags, stream, &block);
    }

    /// Opens a stream with this `:authority`, and sends nothing more on it.
    pub(crate) fn open_stream_with_authority(&mut self, stream: u32, path: &str, authority: &str) {
        self.send(HEADERS, END_HEADERS | END_STREAM, stream, &Self::header_block(path, authority));
    }

    /// Sends `GET /version` with `count` different header names.
    pub(crate) fn get_with_header_names(&mut self, stream: u32, count: usize) {
        let fixed = [(":method", "GET"), (":scheme", "http"), (":path", "/version")];
        let fixed = fixed.map(|(name, value)| (name.to_owned(), value));
        let mut block = Vec::new();
        for (name, value) in fixed.into_iter().chain((0..count).map(|n| (format!("x{n}"), ""))) {
            block.extend([0, name.len() as u8]);
            block.extend(name.bytes());
            block.push(value.len() as u8);
            block.extend(value.bytes());
        }
        let mut head = (HEADERS, END_STREAM);
        for fragment in block.chunks(16 << 10) {
            self.send(head.0, head.1, stream, fragment);
            head = (CONTINUATION, 0);
        }
        self.send(CONTINUATION, END_HEADERS, stream, &[]);
    }

    /// Begins a JSON request with `count` copies of a header of 4,000 bytes. Each takes one byte.
    pub(crate) fn open_with_repeated_header(&mut self, stream: u32, count: usize) {
        let mut block = Self::header_block_of("application/json", "/v3/kv/range", "norn");
        // A literal that enters the dynamic table, and then references to it (RFC 7541, 6.1).
        block.extend([0x40, 1, b'a', 0x7f, 0xa1, 0x1e]);
        block.extend([b'x'; 4_000]);
        block.extend(vec![0xbe; count]);
        self.send(HEADERS, END_HEADERS, stream, &block);
    }

    fn header_block(path: &str, authority: &str) -> Vec<u8> {
        Self::header_block_of("application/grpc", path, authority)
    }

    fn header_block_of(content_type: &str, path: &str, authority: &str) -> Vec<u8> {
        let mut block = Vec::new();
        for (name, value) in [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", authority),
            ("content-type", content_type),
            ("te", "trailers"),
        ] {
            block.extend([0, name.len() as u8]);
            block.extend(name.bytes());
            block.push(value.len() as u8);
            block.extend(value.bytes());
        }
        block
    }

    /// Whether the next frame on this stream is a response rather than a reset.
    pub(crate) fn gets_response(&mut self, stream: u32) -> bool {
        loop {
            let frame = self.read_frame().expect("the server keeps the connection");
            match frame.kind {
                SETTINGS if frame.flags & ACK == 0 => self.send(SETTINGS, ACK, 0, &[]),
                HEADERS | RST_STREAM if frame.stream == stream => return frame.kind == HEADERS,
                _ => {}
            }
        }
    }

    /// Sends many empty data frames at once.
    pub(crate) fn send_empty_frames(&mut self, stream: u32, count: usize) {
        let mut all = RawH2Connection(Cursor::new(Vec::new()));
        (0..count).for_each(|_| all.send(DATA, 0, stream, &[]));
        self.0.write_all(all.0.get_ref()).expect("the server reads");
    }

    fn ping(&mut self) {
        self.send(PING, 0, 0, b"12345678");
    }

    /// Reads the next frame. `None`: the server closed the connection.
    fn read_frame(&mut self) -> Option<Frame> {
        let mut head = [0; 9];
        match self.0.read_exact(&mut head) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("nothing within {TIMEOUT:?}")
            }
            Err(_) => return None,
        }
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.0.read_exact(&mut payload).ok()?;
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        Some(Frame { kind: head[3], flags: head[4], stream, payload })
    }

    /// Reads the next frame of a kind that the tests need, and acknowledges the server's settings.
    /// `None`: the server closed the connection.
    fn next_relevant_frame(&mut self) -> Option<(u8, Vec<u8>)> {
        loop {
            let frame = self.read_frame()?;
            match (frame.kind, frame.flags & ACK) {
                (SETTINGS, 0) => self.send(SETTINGS, ACK, 0, &[]),
                (PING | GO_AWAY | HEADERS, _) => return Some((frame.kind, frame.payload)),
                _ => {}
            }
        }
    }

    /// Opens and cancels `count` streams, and sends all of that at once.
    pub(crate) fn open_and_cancel_streams(&mut self, first: u32, count: u32, path: &str) {
        let mut all = RawH2Connection(Cursor::new(Vec::new()));
        for stream in (first..).step_by(2).take(count as usize) {
            all.open_stream(stream, path, false);
            all.send(RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
        }
        self.0.write_all(all.0.get_ref()).expect("the server reads");
    }

    /// Sends a ping, and checks that its ack comes next.
    pub(crate) fn assert_ping_acked(&mut self) {
        self.ping();
        assert_eq!(self.next_relevant_frame(), Some((PING, b"12345678".to_vec())));
    }

    /// Sends a ping and waits for its ack. Responses may arrive first.
    pub(crate) fn assert_still_serving(&mut self) {
        self.ping();
        loop {
            match self.next_relevant_frame() {
                Some((HEADERS, _)) => {}
                Some((PING, _)) => return,
                other => panic!("{other:?} instead of a response"),
            }
        }
    }

    fn assert_goaway_too_many_pings(&mut self) {
        loop {
            match self.next_relevant_frame() {
                // The server may or may not ack the last ping.
                Some((PING, _)) => {}
                Some((GO_AWAY, payload)) => {
                    assert_eq!(payload[4..8], [0, 0, 0, 0xb], "ENHANCE_YOUR_CALM");
                    assert_eq!(&payload[8..], b"too_many_pings");
                    break;
                }
                other => panic!("{other:?} instead of GOAWAY"),
            }
        }
        assert_eq!(self.next_relevant_frame(), None, "and then the connection is closed");
    }
}

#[test]
fn third_ping_strike_without_stream_causes_goaway() {
    let server = Server::start();
    let mut wire = RawH2Connection::connect(&server);
    for _ in 0..3 {
        wire.assert_ping_acked();
    }
    wire.ping();
    wire.assert_goaway_too_many_pings();
    RawH2Connection::connect(&server).assert_ping_acked();
}

#[test]
fn keepalive_min_time_applies_with_open_stream() {
    let flag =
        |min: &str| ServerSetup::single_member().flag(format!("--grpc-keepalive-min-time={min}"));
    let strict = Server::start_with(flag("1h"));
    let mut wire = RawH2Connection::connect(&strict);
    wire.open_stream(1, "/etcdserverpb.Watch/Watch", false);
    for _ in 0..3 {
        wire.assert_ping_acked();
    }
    wire.ping();
    wire.assert_goaway_too_many_pings();

    // A client that waits for each ack never pings too soon here. The server's unit tests check how
    // intervals are counted.
    let lenient = Server::start_with(flag("1ns"));
    let mut wire = RawH2Connection::connect(&lenient);
    wire.open_stream(1, "/etcdserverpb.Watch/Watch", false);
    for _ in 0..8 {
        wire.assert_ping_acked();
    }
}

#[test]
fn response_resets_ping_strikes() {
    let server = Server::start();
    let mut wire = RawH2Connection::connect(&server);
    for stream in 0..8 {
        wire.open_stream(2 * stream + 1, "/no.such/Method", true);
        assert_eq!(wire.next_relevant_frame().map(|(kind, _)| kind), Some(HEADERS));
        wire.assert_ping_acked();
        wire.assert_ping_acked();
    }
}

#[test]
fn client_that_ignores_pings_is_disconnected() {
    let setup = ServerSetup::single_member().flag("--grpc-keepalive-interval=1s");
    let server = Server::start_with(setup.flag("--grpc-keepalive-timeout=500ms"));
    let mut wire = RawH2Connection::connect(&server);
    let started = Instant::now();
    assert_eq!(
        wire.next_relevant_frame().map(|(kind, _)| kind),
        Some(PING),
        "the server's keepalive ping"
    );
    while let Some((kind, _)) = wire.next_relevant_frame() {
        assert_ne!(kind, PING);
    }
    assert!(started.elapsed() >= Duration::from_millis(1_400), "{:?}", started.elapsed());
}

#[test]
fn client_that_acks_pings_stays_connected() {
    let setup = ServerSetup::single_member().flag("--grpc-keepalive-interval=1s");
    let server = Server::start_with(setup.flag("--grpc-keepalive-timeout=500ms"));
    let mut wire = RawH2Connection::connect(&server);
    for _ in 0..3 {
        let (kind, payload) = wire.next_relevant_frame().expect("a ping");
        assert_eq!(kind, PING);
        wire.send(PING, ACK, 0, &payload);
    }
}

#[test]
fn max_concurrent_streams_is_enforced() {
    const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
    let server =
        Server::start_with(ServerSetup::single_member().flag("--max-concurrent-streams=2"));
    let mut wire = RawH2Connection::connect(&server);
    let settings = loop {
        let frame = wire.read_frame().expect("settings");
        if frame.kind == SETTINGS && frame.flags & ACK == 0 {
            break frame.payload;
        }
    };
    assert!(settings.chunks(6).any(|s| s == [0, 3, 0, 0, 0, 2]), "{settings:?}");
    wire.send(SETTINGS, ACK, 0, &[]);
    for stream in [1, 3, 5] {
        wire.open_stream(stream, "/etcdserverpb.Watch/Watch", false);
    }
    let refused = loop {
        let frame = wire.read_frame().expect("a refusal");
        if frame.kind == RST_STREAM {
            break frame.payload;
        }
    };
    assert_eq!(refused, REFUSED_STREAM);
}
