//! Client HTTP/2 connections: arbitrary frames in arbitrary chunks, and valid requests compared
//! against the `h2` crate.

use std::future::poll_fn;
use std::task::Poll;

use bytes::Bytes;
use norn_grpc::frame::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, FrameHead, HEADERS, PADDED, PING, PREFACE,
    PRIORITIZED, PRIORITY, SETTINGS, WINDOW_UPDATE,
};
use norn_grpc::keepalive::KeepaliveConfig;
use norn_grpc::{Connection, Inbound, Limits, Time};
use tokio::io::AsyncWriteExt;

use crate::choices::FuzzInput;

const LIMITS: Limits = Limits {
    streams_max: 100,
    stream_window: 1 << 20,
    connection_window: 4 << 20,
    header_bytes_max: 64 << 10,
    keepalive: KeepaliveConfig {
        ping_min: Time::ZERO,
        interval: Time::from_secs(7_200),
        timeout: Time::from_secs(20),
    },
};
/// Total data of all requests. It fits into the initial windows, so the client never has to wait.
const DATA_BYTES_MAX: usize = 50_000;
/// Number of frame types to generate: the ten of RFC 9113, and an unknown one.
const FRAME_TYPES: u8 = 11;
/// Priority fields with no stream dependency and the weight 7.
const PRIORITY_FIELDS: [u8; 5] = [0, 0, 0, 0, 7];
/// The padding of a padded HEADERS frame.
const HEADERS_PADDING: [u8; 2] = [0, 0];

/// A complete request, as a server has parsed it.
#[derive(Debug, PartialEq)]
struct ParsedRequest {
    stream: u32,
    method: Vec<u8>,
    path: Vec<u8>,
    /// The value of the header `x`, the only regular header that valid requests have.
    x_header: Option<Vec<u8>>,
    body: Vec<u8>,
}

/// Everything that the server does in response to its input.
#[derive(Debug, PartialEq)]
struct ServerOutcome {
    requests: Vec<ParsedRequest>,
    output: Vec<u8>,
    should_close: bool,
}

/// Sends arbitrary frames or valid requests. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    if choices.bool() {
        check_arbitrary_frames(&mut choices);
    } else {
        check_valid_requests(&mut choices);
    }
}

/// The bytes with which a client begins a connection.
fn client_preface() -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    write_frame(&mut bytes, SETTINGS, 0, 0, &[]);
    bytes
}

fn write_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    FrameHead { len: payload.len(), kind, flags, stream }.write(out);
    out.extend_from_slice(payload);
}

/// Sends arbitrary frames. The server must behave the same however they are chunked.
fn check_arbitrary_frames(choices: &mut FuzzInput<'_>) {
    let chunk_bytes = 1 + choices.below(40);

    let mut bytes = client_preface();
    while !choices.is_done() {
        let kind = choices.byte() % FRAME_TYPES;
        let flags = choices.byte();
        let stream = choices.below(8) as u32;
        let payload = choices.bytes(60);
        write_frame(&mut bytes, kind, flags, stream, payload);
    }

    let at_once = run_connection(&bytes, bytes.len());
    assert_eq!(run_connection(&bytes, chunk_bytes), at_once, "in chunks of {chunk_bytes}");
}

fn run_connection(bytes: &[u8], chunk_bytes: usize) -> ServerOutcome {
    let mut connection = Connection::new(LIMITS, Time::ZERO);
    for chunk in bytes.chunks(chunk_bytes) {
        connection.receive(chunk, Time::ZERO);
    }

    let output = take_output(&mut connection);
    let requests = take_requests(&mut connection);
    ServerOutcome { requests, output, should_close: connection.should_close() }
}

fn take_output(connection: &mut Connection) -> Vec<u8> {
    let mut output = Vec::new();
    while !connection.output().is_empty() {
        let mut slices = [std::io::IoSlice::new(&[])];
        connection.output().io_slices(&mut slices);
        output.extend_from_slice(&slices[0]);

        let count = slices[0].len();
        connection.advance_output(count);
    }
    output
}

/// Takes all requests, and returns those whose body is complete.
fn take_requests(connection: &mut Connection) -> Vec<ParsedRequest> {
    let mut requests = Vec::new();
    while let Some((stream, head)) = connection.next_request() {
        let mut body = Vec::new();
        let end = loop {
            match connection.read_data(stream) {
                Inbound::Data(data) => body.extend_from_slice(&data),
                end => break end,
            }
        };

        if end == Inbound::End {
            requests.push(ParsedRequest {
                stream,
                method: head.method().to_vec(),
                path: head.path().to_vec(),
                x_header: head.get(b"x").map(<[u8]>::to_vec),
                body,
            });
        }
    }
    requests
}

/// Sends valid requests in arbitrary framing. The `h2` crate must parse the same requests.
fn check_valid_requests(choices: &mut FuzzInput<'_>) {
    let mut client = Client::new();
    while !choices.is_done() && client.data_bytes <= DATA_BYTES_MAX {
        client.step(choices);
    }
    let bytes = client.finish();

    let mut connection = Connection::new(LIMITS, Time::ZERO);
    connection.receive(&bytes, Time::ZERO);
    assert_eq!(take_requests(&mut connection), parse_with_h2(&bytes));
}

/// Writes the frames of valid requests.
struct Client {
    out: Vec<u8>,
    encoder: loona_hpack::Encoder<'static>,
    /// Streams whose request has not ended.
    open_streams: Vec<u32>,
    next_stream: u32,
    /// An upper bound on the flow-controlled bytes. It includes the frame that would have exceeded
    /// [`DATA_BYTES_MAX`], which is not written.
    data_bytes: usize,
}

impl Client {
    fn new() -> Client {
        Client {
            out: client_preface(),
            encoder: loona_hpack::Encoder::new(),
            open_streams: Vec::new(),
            next_stream: 1,
            data_bytes: 0,
        }
    }

    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        match choices.below(8) {
            0..3 => self.start_request(choices),
            3..6 if !self.open_streams.is_empty() => self.send_data(choices),
            // Pings without any stream would close the connection.
            6 if self.next_stream > 1 => write_frame(&mut self.out, PING, 0, 0, &[1; 8]),
            _ => write_frame(&mut self.out, WINDOW_UPDATE, 0, 0, &1u32.to_be_bytes()),
        }
    }

    fn start_request(&mut self, choices: &mut FuzzInput<'_>) {
        // The streams of a client have odd IDs.
        let stream = self.next_stream;
        self.next_stream += 2;

        let block = self.generate_header_block(choices);
        let ends_stream = choices.one_in(4);
        write_headers(&mut self.out, stream, ends_stream, &block, choices);

        if !ends_stream {
            self.open_streams.push(stream);
        }
    }

    fn generate_header_block(&mut self, choices: &mut FuzzInput<'_>) -> Vec<u8> {
        let path = format!("/{}", choices.below(5));
        let letter = b'a' + choices.byte() % 26;
        let x_header = vec![letter; choices.below(40)];
        let method = if choices.bool() { "POST" } else { "GET" };

        let mut fields: Vec<(&[u8], &[u8])> = vec![
            (b":method", method.as_bytes()),
            (b":scheme", b"http"),
            (b":path", path.as_bytes()),
            (b":authority", b"a"),
        ];
        if choices.bool() {
            fields.push((b"x", &x_header));
        }

        self.encoder.encode(fields)
    }

    /// Writes a DATA frame on an open stream, unless it would exceed [`DATA_BYTES_MAX`].
    fn send_data(&mut self, choices: &mut FuzzInput<'_>) {
        let position = choices.below(self.open_streams.len());
        let fill = choices.byte();
        let data = vec![fill; choices.below(300)];
        let padding = if choices.one_in(4) { choices.byte() } else { 0 };

        // The padding and the byte with its length count against the windows, too.
        self.data_bytes += data.len() + usize::from(padding) + 1;
        if self.data_bytes > DATA_BYTES_MAX {
            return;
        }

        let stream = self.open_streams[position];
        let ends_stream = choices.one_in(3);
        let flags = if ends_stream { END_STREAM } else { 0 };
        if padding > 0 {
            let payload = [&[padding][..], &data, &vec![0; usize::from(padding)]].concat();
            write_frame(&mut self.out, DATA, flags | PADDED, stream, &payload);
        } else {
            write_frame(&mut self.out, DATA, flags, stream, &data);
        }

        if ends_stream {
            self.open_streams.remove(position);
        }
    }

    /// Ends all open streams, and returns everything that was written.
    fn finish(self) -> Vec<u8> {
        let mut out = self.out;
        for stream in self.open_streams {
            write_frame(&mut out, DATA, END_STREAM, stream, &[]);
        }
        out
    }
}

/// Writes a header block in one frame or in two, possibly with priority fields and padding.
fn write_headers(
    out: &mut Vec<u8>,
    stream: u32,
    ends_stream: bool,
    block: &[u8],
    choices: &mut FuzzInput<'_>,
) {
    if choices.one_in(4) {
        write_frame(out, PRIORITY, 0, stream, &PRIORITY_FIELDS);
    }

    let first_len = if choices.bool() { block.len() } else { choices.below(block.len()) };
    let (first, rest) = block.split_at(first_len);
    let end_stream = if ends_stream { END_STREAM } else { 0 };
    let end_headers = if rest.is_empty() { END_HEADERS } else { 0 };
    let flags = end_stream | end_headers;

    if choices.one_in(4) {
        let mut payload = vec![HEADERS_PADDING.len() as u8];
        payload.extend_from_slice(&PRIORITY_FIELDS);
        payload.extend_from_slice(first);
        payload.extend_from_slice(&HEADERS_PADDING);
        write_frame(out, HEADERS, flags | PADDED | PRIORITIZED, stream, &payload);
    } else {
        write_frame(out, HEADERS, flags, stream, first);
    }

    if !rest.is_empty() {
        write_frame(out, CONTINUATION, END_HEADERS, stream, rest);
    }
}

fn parse_with_h2(bytes: &[u8]) -> Vec<ParsedRequest> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    // Disable tokio's cooperative budget, whose `Pending` would look like the end of the input.
    runtime.block_on(tokio::task::unconstrained(serve_with_h2(bytes)))
}

async fn serve_with_h2(bytes: &[u8]) -> Vec<ParsedRequest> {
    let (mut client, server) = tokio::io::duplex(1 << 20);
    client.write_all(bytes).await.expect("the pipe holds all bytes");
    let mut connection = h2::server::Builder::new()
        .max_concurrent_streams(LIMITS.streams_max)
        .handshake::<_, Bytes>(server)
        .await
        .expect("HTTP/2");

    // `Pending` means that the connection has read everything.
    let mut accepted = Vec::new();
    while let Poll::Ready(Some(request)) =
        poll_fn(|cx| Poll::Ready(connection.poll_accept(cx))).await
    {
        accepted.push(request.expect("a valid request"));
    }

    let mut requests = Vec::new();
    // Dropping a responder would reset its stream.
    let mut responders = Vec::new();
    for (request, responder) in accepted {
        requests.push(read_h2_request(request).await);
        responders.push(responder);
    }
    requests
}

async fn read_h2_request(request: http::Request<h2::RecvStream>) -> ParsedRequest {
    let (head, mut stream) = request.into_parts();

    let mut body = Vec::new();
    while let Some(Ok(data)) = stream.data().await {
        body.extend_from_slice(&data);
    }

    ParsedRequest {
        stream: u32::from(stream.stream_id()),
        method: head.method.as_str().as_bytes().to_vec(),
        path: head.uri.path().as_bytes().to_vec(),
        x_header: head.headers.get("x").map(|value| value.as_bytes().to_vec()),
        body,
    }
}
