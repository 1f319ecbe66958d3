//! Keepalive pings between clients and the server, by the rules of Go's gRPC. The tests send and
//! read the frames themselves.

use std::io::{Cursor, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use norn_tests::{Server, Setup};

const LIMIT: Duration = Duration::from_secs(20);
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
pub struct Wire<S>(S);

impl Wire<TcpStream> {
    pub fn connect(server: &Server) -> Self {
        let stream = TcpStream::connect(server.client_address()).unwrap();
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self::begin(stream)
    }
}

impl<S: Read + Write> Wire<S> {
    pub fn begin(stream: S) -> Self {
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
    pub fn ask(&mut self, stream: u32, path: &str, ends: bool) {
        let block = Self::block(path, "norn");
        let flags = END_HEADERS | if ends { END_STREAM } else { 0 };
        self.send(HEADERS, flags, stream, &block);
    }

    /// Opens a stream with this `:authority`, and sends nothing more on it.
    pub fn ask_at(&mut self, stream: u32, path: &str, authority: &str) {
        self.send(HEADERS, END_HEADERS | END_STREAM, stream, &Self::block(path, authority));
    }

    /// Sends `GET /version` with `count` different header names.
    pub fn get_with_header_names(&mut self, stream: u32, count: usize) {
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

    fn block(path: &str, authority: &str) -> Vec<u8> {
        let mut block = Vec::new();
        for (name, value) in [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", authority),
            ("content-type", "application/grpc"),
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
    pub fn is_answered(&mut self, stream: u32) -> bool {
        loop {
            let frame = self.next().expect("the server keeps the connection");
            match frame.kind {
                SETTINGS if frame.flags & ACK == 0 => self.send(SETTINGS, ACK, 0, &[]),
                HEADERS | RST_STREAM if frame.stream == stream => return frame.kind == HEADERS,
                _ => {}
            }
        }
    }

    /// Sends many empty data frames at once.
    pub fn say_nothing(&mut self, stream: u32, count: usize) {
        let mut all = Wire(Cursor::new(Vec::new()));
        (0..count).for_each(|_| all.send(DATA, 0, stream, &[]));
        self.0.write_all(all.0.get_ref()).expect("the server reads");
    }

    fn ping(&mut self) {
        self.send(PING, 0, 0, b"12345678");
    }

    /// Reads the next frame. `None`: the server closed the connection.
    fn next(&mut self) -> Option<Frame> {
        let mut head = [0; 9];
        match self.0.read_exact(&mut head) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("nothing within {LIMIT:?}")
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
    fn wait(&mut self) -> Option<(u8, Vec<u8>)> {
        loop {
            let frame = self.next()?;
            match (frame.kind, frame.flags & ACK) {
                (SETTINGS, 0) => self.send(SETTINGS, ACK, 0, &[]),
                (PING | GO_AWAY | HEADERS, _) => return Some((frame.kind, frame.payload)),
                _ => {}
            }
        }
    }

    /// Opens and cancels `count` streams, and sends all of that at once.
    pub fn ask_and_cancel(&mut self, first: u32, count: u32, path: &str) {
        let mut all = Wire(Cursor::new(Vec::new()));
        for stream in (first..).step_by(2).take(count as usize) {
            all.ask(stream, path, false);
            all.send(RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
        }
        self.0.write_all(all.0.get_ref()).expect("the server reads");
    }

    /// Sends a ping, and checks that its ack comes next.
    pub fn ping_is_fine(&mut self) {
        self.ping();
        assert_eq!(self.wait(), Some((PING, b"12345678".to_vec())));
    }

    /// Sends a ping and waits for its ack. Responses may arrive first.
    pub fn still_serves(&mut self) {
        self.ping();
        loop {
            match self.wait() {
                Some((HEADERS, _)) => {}
                Some((PING, _)) => return,
                other => panic!("{other:?} instead of an answer"),
            }
        }
    }

    fn is_sent_away(&mut self) {
        loop {
            match self.wait() {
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
        assert_eq!(self.wait(), None, "and then the connection is closed");
    }
}

#[test]
fn without_a_stream_the_third_ping_too_many_ends_the_connection() {
    let server = Server::start();
    let mut wire = Wire::connect(&server);
    for _ in 0..3 {
        wire.ping_is_fine();
    }
    wire.ping();
    wire.is_sent_away();
    Wire::connect(&server).ping_is_fine();
}

#[test]
fn with_a_stream_the_interval_counts() {
    let flag = |min: &str| Setup::quick().flag(format!("--grpc-keepalive-min-time={min}"));
    let strict = Server::start_with(flag("1h"));
    let mut wire = Wire::connect(&strict);
    wire.ask(1, "/etcdserverpb.Watch/Watch", false);
    for _ in 0..3 {
        wire.ping_is_fine();
    }
    wire.ping();
    wire.is_sent_away();

    // A client that waits for each ack never pings too soon here. The server's unit tests check how
    // intervals are counted.
    let lenient = Server::start_with(flag("1ns"));
    let mut wire = Wire::connect(&lenient);
    wire.ask(1, "/etcdserverpb.Watch/Watch", false);
    for _ in 0..8 {
        wire.ping_is_fine();
    }
}

#[test]
fn what_the_server_says_takes_strikes_back() {
    let server = Server::start();
    let mut wire = Wire::connect(&server);
    for stream in 0..8 {
        wire.ask(2 * stream + 1, "/no.such/Method", true);
        assert_eq!(wire.wait().map(|(kind, _)| kind), Some(HEADERS));
        wire.ping_is_fine();
        wire.ping_is_fine();
    }
}

#[test]
fn a_client_that_does_not_answer_pings_is_left() {
    let setup = Setup::quick().flag("--grpc-keepalive-interval=1s");
    let server = Server::start_with(setup.flag("--grpc-keepalive-timeout=500ms"));
    let mut wire = Wire::connect(&server);
    let started = Instant::now();
    assert_eq!(wire.wait().map(|(kind, _)| kind), Some(PING), "the server's keepalive ping");
    while let Some((kind, _)) = wire.wait() {
        assert_ne!(kind, PING);
    }
    assert!(started.elapsed() >= Duration::from_millis(1_400), "{:?}", started.elapsed());
}

#[test]
fn a_client_that_answers_pings_stays() {
    let setup = Setup::quick().flag("--grpc-keepalive-interval=1s");
    let server = Server::start_with(setup.flag("--grpc-keepalive-timeout=500ms"));
    let mut wire = Wire::connect(&server);
    for _ in 0..3 {
        let (kind, payload) = wire.wait().expect("a ping");
        assert_eq!(kind, PING);
        wire.send(PING, ACK, 0, &payload);
    }
}

#[test]
fn a_stream_too_many_is_refused() {
    const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
    let server = Server::start_with(Setup::quick().flag("--max-concurrent-streams=2"));
    let mut wire = Wire::connect(&server);
    let settings = loop {
        let frame = wire.next().expect("settings");
        if frame.kind == SETTINGS && frame.flags & ACK == 0 {
            break frame.payload;
        }
    };
    assert!(settings.chunks(6).any(|s| s == [0, 3, 0, 0, 0, 2]), "{settings:?}");
    wire.send(SETTINGS, ACK, 0, &[]);
    for stream in [1, 3, 5] {
        wire.ask(stream, "/etcdserverpb.Watch/Watch", false);
    }
    let refused = loop {
        let frame = wire.next().expect("a refusal");
        if frame.kind == RST_STREAM {
            break frame.payload;
        }
    };
    assert_eq!(refused, REFUSED_STREAM);
}
