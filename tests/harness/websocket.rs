//! A WebSocket client that can send arbitrary frames, including invalid ones.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::http::{HttpResponse, parse_headers};

/// Time limit for each read.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// The key from the example in RFC 6455, whose accept value is known.
const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const MASK: [u8; 4] = [1, 2, 3, 4];
/// The bit of a frame's first byte that marks the last frame of a message.
const FIN: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

#[derive(Debug)]
pub struct WebSocket {
    reader: BufReader<TcpStream>,
}

/// A message from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerMessage {
    Text(String),
    Pong(Vec<u8>),
    /// A close frame, with its optional code and its reason.
    Close(Option<u16>, String),
    /// The server closed the connection.
    End,
}

impl WebSocket {
    /// Requests a WebSocket upgrade. Also returns the HTTP response.
    pub fn open(address: &str, path: &str, headers: &[(&str, &str)]) -> (WebSocket, HttpResponse) {
        let standard = [
            ("Connection", "keep-alive, Upgrade"),
            ("Upgrade", "websocket"),
            ("Sec-WebSocket-Version", "13"),
            ("Sec-WebSocket-Key", KEY),
        ];
        let is_replaced = |name: &str| headers.iter().any(|(other, _)| *other == name);
        let all = standard.iter().filter(|(name, _)| !is_replaced(name)).chain(headers);
        Self::request(address, "GET", path, &all.copied().collect::<Vec<_>>())
    }

    /// Sends a request with exactly these headers.
    pub fn request(
        address: &str,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
    ) -> (WebSocket, HttpResponse) {
        let mut stream = TcpStream::connect(address).expect("the server listens");
        stream.set_read_timeout(Some(READ_TIMEOUT)).expect("the timeout is valid");

        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\n");
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        stream.write_all(format!("{head}\r\n").as_bytes()).expect("the server reads");

        let mut reader = BufReader::new(stream);
        let response = read_response(&mut reader);
        (WebSocket { reader }, response)
    }

    pub fn send_text(&mut self, text: &str) {
        self.send_frame(FIN | TEXT, text.as_bytes());
    }

    pub fn send_binary(&mut self, bytes: &[u8]) {
        self.send_frame(FIN | BINARY, bytes);
    }

    pub fn ping(&mut self, bytes: &[u8]) {
        self.send_frame(FIN | PING, bytes);
    }

    pub fn close(&mut self, code: u16) {
        self.send_frame(FIN | CLOSE, &code.to_be_bytes());
    }

    /// Sends a frame. `first` is its first byte, with the opcode and the FIN bit.
    pub fn send_frame(&mut self, first: u8, bytes: &[u8]) {
        let len = u16::try_from(bytes.len()).expect("test frames are short");
        let mut frame = match u8::try_from(len) {
            Ok(len @ ..126) => vec![first, 0x80 | len],
            _ => [&[first, 0x80 | 126][..], &len.to_be_bytes()].concat(),
        };
        frame.extend_from_slice(&MASK);
        frame.extend(bytes.iter().zip(MASK.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        self.send_raw(&frame);
    }

    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.reader.get_mut().write_all(bytes).expect("the server reads");
    }

    /// The next message from the server. Panics if there is none in time.
    pub fn receive(&mut self) -> ServerMessage {
        let mut fragments = Vec::new();
        loop {
            if let Some(message) = self.receive_frame(&mut fragments) {
                return message;
            }
        }
    }

    /// The next frame, as a client sees it that takes each frame for a message.
    pub fn receive_unfragmented(&mut self) -> ServerMessage {
        self.receive_frame(&mut Vec::new()).expect("the message is one frame")
    }

    /// `None` if the frame is a fragment of a text message, and not its last one.
    fn receive_frame(&mut self, fragments: &mut Vec<u8>) -> Option<ServerMessage> {
        let Some((first_byte, payload)) = self.read_frame() else {
            return Some(ServerMessage::End);
        };

        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let is_final = first_byte & FIN != 0;
        let opcode = first_byte & !FIN;
        let text_opcode = if fragments.is_empty() { TEXT } else { CONTINUATION };
        if opcode == text_opcode {
            fragments.extend(payload);
            return is_final.then(|| ServerMessage::Text(text(fragments)));
        }

        match opcode {
            PONG if is_final => Some(ServerMessage::Pong(payload)),
            CLOSE if is_final => Some(match payload.split_first_chunk() {
                Some((code, reason)) => {
                    ServerMessage::Close(Some(u16::from_be_bytes(*code)), text(reason))
                }
                None => ServerMessage::Close(None, String::new()),
            }),
            _ => panic!("a frame of kind {first_byte:x}: {payload:?}"),
        }
    }

    /// The first byte and the payload of the next frame, or `None` at the end of the connection.
    fn read_frame(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut head = [0; 2];
        if let Err(error) = self.reader.read_exact(&mut head) {
            // If the server has not read all data, the end of the connection is a reset.
            let is_end =
                matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset);
            assert!(is_end, "the server sends a frame: {error:?}");
            return None;
        }

        let len = match head[1] {
            126 => u64::from(u16::from_be_bytes(self.read_array())),
            127 => u64::from_be_bytes(self.read_array()),
            len => u64::from(len),
        };
        let mut payload = vec![0; usize::try_from(len).expect("a response fits into memory")];
        self.reader.read_exact(&mut payload).expect("a frame is whole");
        Some((head[0], payload))
    }

    fn read_array<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.reader.read_exact(&mut bytes).expect("a length is whole");
        bytes
    }
}

/// Reads an HTTP response, and nothing after it: frames may follow.
fn read_response(reader: &mut BufReader<TcpStream>) -> HttpResponse {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).expect("the server responds");
        match line.trim_end() {
            "" => break,
            line => lines.push(line.to_owned()),
        }
    }

    let status = lines[0].split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status");
    let headers = parse_headers(lines[1..].iter().map(String::as_str));
    let mut response = HttpResponse { status, headers, body: Vec::new() };

    if let Some(len) = response.header("content-length").and_then(|len| len.parse().ok()) {
        response.body = vec![0; len];
        reader.read_exact(&mut response.body).expect("the body matches its Content-Length");
    }
    response
}
