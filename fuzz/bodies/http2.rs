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

/// A request: its stream ID, method, path, header `x` and body.
type ParsedRequest = (u32, Vec<u8>, Vec<u8>, Option<Vec<u8>>, Vec<u8>);

pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    if choices.bool() {
        check_arbitrary_frames(&mut choices);
    } else {
        check_valid_requests(&mut choices);
    }
}

fn write_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    FrameHead { len: payload.len(), kind, flags, stream }.write(out);
    out.extend_from_slice(payload);
}

/// Sends arbitrary frames. The server must behave the same however they are chunked.
fn check_arbitrary_frames(choices: &mut FuzzInput<'_>) {
    let step = 1 + choices.below(40);
    let mut bytes = PREFACE.to_vec();
    write_frame(&mut bytes, SETTINGS, 0, 0, &[]);
    while !choices.is_done() {
        let kind = choices.byte() % 11;
        let flags = choices.byte();
        let stream = choices.below(8) as u32;
        write_frame(&mut bytes, kind, flags, stream, choices.bytes(60));
    }
    let whole = run_connection(&bytes, bytes.len());
    assert_eq!(run_connection(&bytes, step), whole, "in chunks of {step}");
}

/// Returns the complete requests, the server's output, and whether it closed the connection.
fn run_connection(bytes: &[u8], step: usize) -> (Vec<ParsedRequest>, Vec<u8>, bool) {
    let mut connection = Connection::new(LIMITS, Time::ZERO);
    for chunk in bytes.chunks(step) {
        connection.receive(chunk, Time::ZERO);
    }
    let mut sent = Vec::new();
    while !connection.output().is_empty() {
        let mut slices = [std::io::IoSlice::new(&[])];
        connection.output().io_slices(&mut slices);
        sent.extend_from_slice(&slices[0]);
        let count = slices[0].len();
        connection.advance_output(count);
    }
    (take_requests(&mut connection), sent, connection.should_close())
}

fn take_requests(connection: &mut Connection) -> Vec<ParsedRequest> {
    let mut requests = Vec::new();
    while let Some((id, head)) = connection.next_request() {
        let mut body = Vec::new();
        let end = loop {
            match connection.read_data(id) {
                Inbound::Data(data) => body.extend_from_slice(&data),
                end => break end,
            }
        };
        if end == Inbound::End {
            let x = head.get(b"x").map(<[u8]>::to_vec);
            requests.push((id, head.method().to_vec(), head.path().to_vec(), x, body));
        }
    }
    requests
}

/// Sends valid requests in arbitrary framing. The `h2` crate must parse the same requests.
fn check_valid_requests(choices: &mut FuzzInput<'_>) {
    let mut encoder = loona_hpack::Encoder::new();
    let mut bytes = PREFACE.to_vec();
    write_frame(&mut bytes, SETTINGS, 0, 0, &[]);
    let mut open = Vec::new();
    let mut next = 1;
    let mut sent = 0;
    while !choices.is_done() {
        match choices.below(8) {
            0..3 => {
                let path = format!("/{}", choices.below(5));
                let x = vec![b'a' + choices.byte() % 26; choices.below(40)];
                let mut fields: Vec<(&[u8], &[u8])> = vec![
                    (b":method", if choices.bool() { b"POST" } else { b"GET" }),
                    (b":scheme", b"http"),
                    (b":path", path.as_bytes()),
                    (b":authority", b"a"),
                ];
                if choices.bool() {
                    fields.push((b"x", &x));
                }
                let ends = choices.one_in(4);
                write_headers(&mut bytes, next, ends, &encoder.encode(fields), choices);
                if !ends {
                    open.push(next);
                }
                next += 2;
            }
            3..6 if !open.is_empty() => {
                let at = choices.below(open.len());
                let data = vec![choices.byte(); choices.below(300)];
                let padding = if choices.one_in(4) { choices.byte() } else { 0 };
                sent += data.len() + usize::from(padding) + 1;
                if sent > DATA_BYTES_MAX {
                    break;
                }
                let ends = if choices.one_in(3) { END_STREAM } else { 0 };
                let padded = [&[padding][..], &data, &vec![0; usize::from(padding)]].concat();
                let (flags, payload) = if padding > 0 { (PADDED, &padded) } else { (0, &data) };
                write_frame(&mut bytes, DATA, flags | ends, open[at], payload);
                if ends > 0 {
                    open.remove(at);
                }
            }
            // Pings without any stream would close the connection.
            6 if next > 1 => write_frame(&mut bytes, PING, 0, 0, &[1; 8]),
            _ => write_frame(&mut bytes, WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1]),
        }
    }
    for stream in open {
        write_frame(&mut bytes, DATA, END_STREAM, stream, &[]);
    }
    let mut connection = Connection::new(LIMITS, Time::ZERO);
    connection.receive(&bytes, Time::ZERO);
    assert_eq!(take_requests(&mut connection), parse_with_h2(&bytes));
}

/// Writes a header block in one frame or in several.
fn write_headers(
    out: &mut Vec<u8>,
    stream: u32,
    ends: bool,
    block: &[u8],
    choices: &mut FuzzInput<'_>,
) {
    let ends = if ends { END_STREAM } else { 0 };
    if choices.one_in(4) {
        write_frame(out, PRIORITY, 0, stream, &[0, 0, 0, 0, 7]);
    }
    let (first, rest) =
        block.split_at(if choices.bool() { block.len() } else { choices.below(block.len()) });
    let whole = if rest.is_empty() { END_HEADERS } else { 0 };
    if choices.one_in(4) {
        let payload = [&[2, 0, 0, 0, 0, 7][..], first, &[0, 0]].concat();
        write_frame(out, HEADERS, ends | whole | PADDED | PRIORITIZED, stream, &payload);
    } else {
        write_frame(out, HEADERS, ends | whole, stream, first);
    }
    if !rest.is_empty() {
        write_frame(out, CONTINUATION, END_HEADERS, stream, rest);
    }
}

fn parse_with_h2(bytes: &[u8]) -> Vec<ParsedRequest> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    // Disable tokio's cooperative budget, whose `Pending` would look like the end of the input.
    runtime.block_on(tokio::task::unconstrained(async {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        client.write_all(bytes).await.expect("the pipe holds all bytes");
        let mut connection = h2::server::Builder::new()
            .max_concurrent_streams(LIMITS.streams_max)
            .handshake::<_, Bytes>(server)
            .await
            .expect("HTTP/2");
        let mut all = Vec::new();
        // `Pending` means that it has read everything.
        while let Poll::Ready(Some(request)) =
            poll_fn(|cx| Poll::Ready(connection.poll_accept(cx))).await
        {
            all.push(request.expect("a valid request"));
        }
        let mut requests = Vec::new();
        // Dropping a responder would reset its stream.
        let mut responders = Vec::new();
        for (request, respond) in all {
            let (head, mut stream) = request.into_parts();
            let mut body = Vec::new();
            while let Some(Ok(data)) = stream.data().await {
                body.extend_from_slice(&data);
            }
            let x = head.headers.get("x").map(|x| x.as_bytes().to_vec());
            let method = head.method.as_str().as_bytes().to_vec();
            let id = u32::from(stream.stream_id());
            requests.push((id, method, head.uri.path().as_bytes().to_vec(), x, body));
            responders.push(respond);
        }
        requests
    }))
}
