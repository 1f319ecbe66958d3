//! Just enough HTTP/2 and gRPC to load a server at about a microsecond per call. Frames are written
//! by hand into one buffer per batch, and read from another. After the first call, headers are five
//! indexed bytes. Only the status is read from response headers ([`crate::status`]).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use norn_client::ClientTlsConnector as Tls;
use norn_client::runtime::AsyncStream as Socket;
use norn_go::urls::server_name;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::status::{CallFailure, StatusDecoder};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;
pub const WINDOW_MAX: u32 = (1 << 31) - 1;
pub const DEFAULT_WINDOW: u32 = 65_535;
/// Bytes received after which a window update is sent.
const WINDOW_UPDATE_THRESHOLD: u32 = 1 << 28;
const FRAME_BYTES_MAX: usize = 16_384;
const READ_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub enum StreamEvent {
    /// Complete messages that arrived on a stream. `count` is 0 if only part of one arrived. `last`
    /// holds the last of them if the connection keeps messages.
    Messages { stream: u32, count: u32, last: Vec<u8> },
    /// The last event of a stream.
    End { stream: u32, outcome: Result<(), CallFailure> },
}

pub struct GrpcConnection {
    socket: Box<dyn Socket>,
    statuses: StatusDecoder,
    /// Whether messages are returned, and not only counted.
    pub keeps_messages: bool,
    input: Vec<u8>,
    pub output: Vec<u8>,
    authority: String,
    /// The path that is in the server's HPACK table. `None` before the first call.
    indexed: Option<&'static str>,
    next_stream: u32,
    /// The connection's remaining send window, in bytes.
    send_window: i64,
    /// The number of concurrent streams that the server allows.
    pub streams_max: usize,
    received: u32,
    received_sum: u64,
    /// Parser state for each open stream, oldest first: the order in which most of them end.
    parsers: VecDeque<(u32, MessageParser)>,
}

/// Parser state for a sequence of length-prefixed messages.
#[derive(Default)]
struct MessageParser {
    head: [u8; 5],
    head_bytes: usize,
    left: usize,
    /// Bytes received on the stream since its last window update.
    received: u32,
    /// Bytes of the current message, if messages are kept.
    kept: Vec<u8>,
    last: Vec<u8>,
}

impl MessageParser {
    fn feed(&mut self, mut data: &[u8], keeps: bool) -> u32 {
        let mut complete = 0;
        while !data.is_empty() {
            if self.head_bytes < 5 {
                let take = data.len().min(5 - self.head_bytes);
                self.head[self.head_bytes..self.head_bytes + take].copy_from_slice(&data[..take]);
                self.head_bytes += take;
                data = &data[take..];
                if self.head_bytes < 5 {
                    break;
                }
                let [_, length @ ..] = self.head;
                self.left = u32::from_be_bytes(length) as usize;
            }

            let take = data.len().min(self.left);
            self.left -= take;
            if keeps {
                self.kept.extend_from_slice(&data[..take]);
            }
            data = &data[take..];
            if self.left == 0 {
                self.head_bytes = 0;
                complete += 1;
                self.last = std::mem::take(&mut self.kept);
            }
        }
        complete
    }
}

/// Sends a window update for a stream, or for the whole connection (stream 0), when one is due.
/// Without it, either would stall after 2 GiB.
fn update_window(output: &mut Vec<u8>, stream: u32, received: &mut u32, bytes: usize) {
    *received += bytes as u32;
    if *received > WINDOW_UPDATE_THRESHOLD {
        write_frame_header(output, 4, WINDOW_UPDATE, 0, stream);
        output.extend_from_slice(&received.to_be_bytes());
        *received = 0;
    }
}

fn write_frame_header(out: &mut Vec<u8>, length: usize, kind: u8, flags: u8, stream: u32) {
    let length = (length as u32).to_be_bytes();
    out.extend_from_slice(&[length[1], length[2], length[3], kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
}

fn write_hpack_literal(out: &mut Vec<u8>, text: &str) {
    assert!(text.len() < 127, "header text fits one length byte: {text}");
    out.push(text.len() as u8);
    out.extend_from_slice(text.as_bytes());
}

/// Connects to a host and port. With `tls`, it also performs the TLS handshake for HTTP/2.
pub async fn open_socket(address: &str, tls: Option<&Tls>) -> io::Result<Box<dyn Socket>> {
    let socket = norn_net::dial::connect(address).await?;
    socket.set_nodelay(true)?;

    let Some(tls) = tls else { return Ok(Box::new(socket)) };
    Ok(Box::new(tls.connect(&server_name(address), socket, &["h2"]).await?))
}

impl GrpcConnection {
    /// Connects to an endpoint, with TLS if its scheme is `https`.
    pub async fn connect(endpoint: &str, tls: Option<&Arc<Tls>>) -> io::Result<Self> {
        let (scheme, address) = endpoint.split_once("://").unwrap_or(("http", endpoint));
        let authority = address.trim_end_matches('/').to_owned();
        let tls = match (scheme, tls) {
            ("https", None) => return Err(io::Error::other("no TLS settings for https")),
            ("https", Some(tls)) => Some(&**tls),
            _ => None,
        };
        Ok(Self::over(open_socket(&authority, tls).await?, &authority, WINDOW_MAX))
    }

    /// Starts HTTP/2 on a socket. `window` is the receive window of the connection and of each
    /// stream. A small one is never extended.
    pub fn over(socket: Box<dyn Socket>, authority: &str, window: u32) -> Self {
        let mut output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        // The two settings disable server push, and set the initial window of a stream.
        write_frame_header(&mut output, 12, SETTINGS, 0, 0);
        output.extend_from_slice(&[0, 2, 0, 0, 0, 0, 0, 4]);
        output.extend_from_slice(&window.to_be_bytes());
        if window > DEFAULT_WINDOW {
            write_frame_header(&mut output, 4, WINDOW_UPDATE, 0, 0);
            output.extend_from_slice(&(window - DEFAULT_WINDOW).to_be_bytes());
        }

        Self {
            socket,
            statuses: StatusDecoder::default(),
            keeps_messages: false,
            input: Vec::with_capacity(READ_BYTES),
            output,
            authority: authority.to_owned(),
            indexed: None,
            streams_max: usize::MAX,
            next_stream: 1,
            send_window: DEFAULT_WINDOW.into(),
            received: 0,
            received_sum: 0,
            parsers: VecDeque::new(),
        }
    }

    /// Frees the buffers, and keeps the connection open.
    pub fn into_socket(self) -> Box<dyn Socket> {
        self.socket
    }

    /// Number of bytes received in messages and their prefixes.
    pub fn received_bytes(&self) -> u64 {
        self.received_sum
    }

    /// Whether `bytes` of messages may be sent now.
    pub fn has_window(&self, bytes: usize) -> bool {
        self.send_window >= bytes as i64
    }

    /// Opens a stream and sends its first message. `last` means that no other will follow.
    pub fn open_stream(&mut self, path: &'static str, message: &[u8], last: bool) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;

        let block = self.header_block(path);
        write_frame_header(&mut self.output, block.len(), HEADERS, END_HEADERS, stream);
        self.output.extend_from_slice(&block);

        self.parsers.push_back((stream, MessageParser::default()));
        self.send(stream, message, last);
        stream
    }

    /// Encodes a call's headers with HPACK. Only the first call adds entries to the server's table,
    /// so other paths than its own are written out every time.
    fn header_block(&mut self, path: &'static str) -> Vec<u8> {
        let mut block = Vec::with_capacity(128);
        // These are `:method POST` and `:scheme http` in the static table.
        block.extend_from_slice(&[0x83, 0x86]);

        match self.indexed {
            // The newest entry of the dynamic table has the lowest index.
            Some(indexed) if indexed == path => block.extend_from_slice(&[0xc1, 0xc0, 0xbf, 0xbe]),
            Some(_) => {
                block.push(0x04);
                write_hpack_literal(&mut block, path);
                block.extend_from_slice(&[0xc0, 0xbf, 0xbe]);
            }
            None => {
                self.indexed = Some(path);
                block.push(0x44);
                write_hpack_literal(&mut block, path);
                block.push(0x41);
                write_hpack_literal(&mut block, &self.authority);
                block.push(0x5f);
                write_hpack_literal(&mut block, "application/grpc");
                block.push(0x40);
                write_hpack_literal(&mut block, "te");
                write_hpack_literal(&mut block, "trailers");
            }
        }
        block
    }

    /// Sends another message on an open stream.
    pub fn send(&mut self, stream: u32, message: &[u8], last: bool) {
        let length = u32::try_from(message.len()).expect("a message is small");
        let mut length_prefix = [0; 5];
        length_prefix[1..].copy_from_slice(&length.to_be_bytes());
        self.send_window -= (length_prefix.len() + message.len()) as i64;

        // Only the first frame has the prefix.
        let mut prefix = &length_prefix[..];
        let mut rest = message;
        loop {
            let (chunk, later) = rest.split_at(rest.len().min(FRAME_BYTES_MAX - prefix.len()));
            let flags = if later.is_empty() && last { END_STREAM } else { 0 };
            write_frame_header(&mut self.output, prefix.len() + chunk.len(), DATA, flags, stream);
            self.output.extend_from_slice(prefix);
            self.output.extend_from_slice(chunk);

            if later.is_empty() {
                return;
            }
            prefix = &[];
            rest = later;
        }
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        if !self.output.is_empty() {
            self.socket.write_all(&self.output).await?;
            // TLS buffers the records that the socket could not take.
            self.socket.flush().await?;
            self.output.clear();
        }
        Ok(())
    }

    /// Sends what is queued, waits for data from the server, and appends the resulting events. Only
    /// cancel-safe while nothing is queued.
    pub async fn exchange(&mut self, events: &mut Vec<StreamEvent>) -> io::Result<()> {
        self.flush().await?;
        if self.input.capacity() - self.input.len() < READ_BYTES / 2 {
            self.input.reserve(READ_BYTES);
        }
        if self.socket.read_buf(&mut self.input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let mut at = 0;
        while let Some(head) = self.input.get(at..at + 9) {
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let kind = head[3];
            let flags = head[4];
            let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) & WINDOW_MAX;
            if self.input.len() < at + 9 + length {
                break;
            }

            let body = at + 9..at + 9 + length;
            at = body.end;
            self.handle_frame(kind, flags, stream, body, events)?;
        }
        self.input.drain(..at);
        Ok(())
    }

    /// Like [`exchange`](Self::exchange), but returns without events after `timeout`.
    pub async fn exchange_within(
        &mut self,
        timeout: Duration,
        events: &mut Vec<StreamEvent>,
    ) -> io::Result<()> {
        // Once everything is sent, the read can safely be cancelled.
        self.flush().await?;
        tokio::time::timeout(timeout, self.exchange(events)).await.unwrap_or(Ok(()))
    }

    fn handle_frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        body: std::ops::Range<usize>,
        events: &mut Vec<StreamEvent>,
    ) -> io::Result<()> {
        let Self { input, output, parsers, statuses, keeps_messages, .. } = self;
        let body = &input[body];

        match kind {
            DATA => {
                self.received_sum += body.len() as u64;
                update_window(output, 0, &mut self.received, body.len());
                if let Ok(position) = parsers.binary_search_by_key(&stream, |(id, _)| *id) {
                    let (_, parser) = &mut parsers[position];
                    update_window(output, stream, &mut parser.received, body.len());
                    let count = parser.feed(body, *keeps_messages);
                    let last = std::mem::take(&mut parser.last);
                    events.push(StreamEvent::Messages { stream, count, last });
                }
                if flags & END_STREAM != 0 {
                    let outcome = Err(CallFailure::new("stream ended without a status".to_owned()));
                    self.end_stream(stream, outcome, events);
                }
            }
            HEADERS => {
                let status = statuses.read(body);
                if flags & END_STREAM != 0 {
                    let none = || Err(CallFailure::new("no status".to_owned()));
                    self.end_stream(stream, status.unwrap_or_else(none), events);
                }
            }
            RST_STREAM => {
                let code = body.last().copied().unwrap_or_default();
                let failure = CallFailure::new(format!("reset with HTTP/2 code {code}"));
                self.end_stream(stream, Err(failure), events);
            }
            SETTINGS if flags & ACK == 0 => {
                write_frame_header(output, 0, SETTINGS, ACK, 0);
                for setting in body.as_chunks::<6>().0 {
                    // SETTINGS_MAX_CONCURRENT_STREAMS.
                    if let [0, 3, a, b, c, d] = *setting {
                        self.streams_max = u32::from_be_bytes([a, b, c, d]) as usize;
                    }
                }
            }
            PING if flags & ACK == 0 => {
                write_frame_header(output, 8, PING, ACK, 0);
                output.extend_from_slice(body);
            }
            WINDOW_UPDATE if stream == 0 => {
                let more: [u8; 4] = body.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
                self.send_window += i64::from(u32::from_be_bytes(more));
            }
            GOAWAY => return Err(io::ErrorKind::ConnectionAborted.into()),
            _ => {}
        }
        Ok(())
    }

    fn end_stream(
        &mut self,
        stream: u32,
        outcome: Result<(), CallFailure>,
        events: &mut Vec<StreamEvent>,
    ) {
        if let Ok(position) = self.parsers.binary_search_by_key(&stream, |(id, _)| *id) {
            self.parsers.remove(position);
            events.push(StreamEvent::End { stream, outcome });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_across_frames() {
        let mut bytes = Vec::new();
        for length in [0u32, 3, 10] {
            bytes.push(0);
            bytes.extend_from_slice(&length.to_be_bytes());
            bytes.resize(bytes.len() + length as usize, 7);
        }
        for cut in 0..bytes.len() {
            let mut part = MessageParser::default();
            let count = part.feed(&bytes[..cut], true) + part.feed(&bytes[cut..], true);
            assert_eq!((count, part.last), (3, vec![7; 10]), "cut at {cut}");
        }
    }

    /// The message is not complete, so no messages need to be counted.
    #[tokio::test]
    async fn long_stream_triggers_stream_and_connection_window_updates() -> io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let mut wire = GrpcConnection::connect(&listener.local_addr()?.to_string(), None).await?;
        let stream = wire.open_stream("/long", &[], true);
        wire.output.clear();
        wire.input = vec![0xff; 1 << 24];
        let mut frames = 0;
        while wire.output.is_empty() {
            wire.handle_frame(DATA, 0, stream, 0..1 << 24, &mut Vec::new())?;
            frames += 1;
            assert!(frames < WINDOW_MAX >> 24, "the server's send window is exhausted");
        }
        let mut credit = Vec::new();
        for stream_id in [0, stream] {
            write_frame_header(&mut credit, 4, WINDOW_UPDATE, 0, stream_id);
            credit.extend_from_slice(&(frames << 24).to_be_bytes());
        }
        assert_eq!(wire.output, credit);
        Ok(())
    }
}
