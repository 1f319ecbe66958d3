//! Malicious or broken clients: each is disconnected or throttled, and uses little memory.

use std::io::IoSlice;
use std::time::Duration;

use bytes::Bytes;
use norn_grpc::frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FrameHead, GOAWAY, HEADERS, PING, PREFACE,
    PRIORITY, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};
use norn_grpc::keepalive::KeepaliveConfig;
use norn_grpc::{Backpressure, Connection, Inbound, Limits, Reason, StreamEvent, Time, settings};

const KEEPALIVE: KeepaliveConfig = KeepaliveConfig {
    ping_min: Duration::from_secs(5),
    interval: Duration::from_secs(7_200),
    timeout: Duration::from_secs(20),
};
const LIMITS: Limits = Limits {
    streams_max: u32::MAX,
    stream_window: 1 << 20,
    connection_window: 4 << 20,
    header_bytes_max: 1 << 20,
    keepalive: KEEPALIVE,
};
/// `:method: POST`, `:scheme: http` and `:path: /`.
const REQUEST: &[u8] = &[0x83, 0x86, 0x84];
/// More frames than any limit allows.
const MANY: u32 = 1_000_000;

/// A flood's name and the action of one round.
type Flood<'a> = (&'a str, &'a dyn Fn(&mut RawClient, u32));

struct RawClient {
    connection: Connection,
    received: Vec<u8>,
}

impl RawClient {
    fn new() -> RawClient {
        let mut client =
            RawClient { connection: Connection::new(LIMITS, Time::ZERO), received: Vec::new() };
        client.connection.receive(PREFACE, Time::ZERO);
        client.send(SETTINGS, 0, 0, &[]);
        client
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let mut bytes = Vec::new();
        FrameHead { len: payload.len(), kind, flags, stream }.write(&mut bytes);
        bytes.extend_from_slice(payload);
        self.connection.receive(&bytes, Time::ZERO);
    }

    /// Reads everything that the server has sent.
    fn read(&mut self) {
        while !self.connection.output().is_empty() {
            let mut slices = [IoSlice::new(&[])];
            self.connection.output().io_slices(&mut slices);
            self.received.extend_from_slice(&slices[0]);
            let count = slices[0].len();
            self.connection.advance_output(count);
        }
    }

    /// Frames that were read: kind, flags, stream and payload.
    fn frames(&mut self) -> Vec<(u8, u8, u32, Vec<u8>)> {
        self.read();
        let mut rest = &self.received[..];
        let mut frames = Vec::new();
        while let Some((header, rest_after)) = rest.split_first_chunk() {
            let header = FrameHead::read(header);
            let (payload, rest_after) = rest_after.split_at(header.len);
            frames.push((header.kind, header.flags, header.stream, payload.to_vec()));
            rest = rest_after;
        }
        frames
    }

    /// The GOAWAY error code, if the server has closed the connection.
    fn goaway_code(&mut self) -> Option<u32> {
        let ended = self.connection.should_close();
        let last = self.frames().into_iter().rfind(|(kind, ..)| *kind == GOAWAY)?;
        ended.then(|| u32::from_be_bytes(last.3[4..8].try_into().unwrap()))
    }
}

/// Repeats `act` until the connection closes or stops accepting input. `reads` is whether the
/// client reads. Returns the number of rounds and the GOAWAY code.
fn flood(reads: bool, mut act: impl FnMut(&mut RawClient, u32)) -> (u32, Option<u32>) {
    let mut client = RawClient::new();
    for round in 0..MANY {
        act(&mut client, round);
        if reads && !client.connection.should_close() {
            client.read();
            client.received.clear();
        }
        if client.connection.should_close() || !client.connection.wants_input() {
            let reason = client.goaway_code();
            return (round, reason);
        }
    }
    (MANY, None)
}

#[test]
fn floods_end_the_connection() {
    let calm = Some(Reason::EnhanceYourCalm as u32);
    let request = |client: &mut RawClient, round: u32| {
        client.send(HEADERS, END_HEADERS | END_STREAM, 2 * round + 1, REQUEST);
    };
    let floods: [Flood<'_>; 7] = [
        ("settings", &|client, _| client.send(SETTINGS, 0, 0, &[])),
        ("priorities", &|client, _| client.send(PRIORITY, 0, 1, &[0, 0, 0, 3, 0])),
        ("unknown frames", &|client, _| client.send(99, 0, 1, &[1])),
        ("acknowledgements", &|client, _| client.send(PING, ACK, 0, &[0; 8])),
        ("windows", &|client, round| {
            client.send(WINDOW_UPDATE, 0, 0, &(1 + round % 2).to_be_bytes());
        }),
        ("unanswered requests", &request),
        ("resets of a closed stream", &|client, round| {
            if round == 0 {
                request(client, round);
            }
            client.send(RST_STREAM, 0, 1, &8_u32.to_be_bytes());
        }),
    ];
    for (name, act) in floods {
        let (rounds, reason) = flood(true, act);
        assert_eq!(reason, calm, "{name}");
        assert!((20_000..MANY).contains(&rounds), "{name}: after {rounds}");
    }
    let pings = flood(true, |client, _| client.send(PING, 0, 0, &[0; 8]));
    assert_eq!(pings, (3, calm));
}

/// Without a leader, no call gets a response before its client cancels it.
#[test]
fn cancelled_calls_do_not_end_the_connection() {
    let mut client = RawClient::new();
    client.send(HEADERS, END_HEADERS, 1, REQUEST);
    for stream in (3..).step_by(2).take(150_000) {
        client.send(HEADERS, END_HEADERS, stream, REQUEST);
        client.send(DATA, 0, stream, b"request");
        client.send(DATA, END_STREAM, stream, &[]);
        client.send(RST_STREAM, 0, stream, &8_u32.to_be_bytes());
    }
    assert_eq!(client.goaway_code(), None);
    assert_eq!(client.connection.open_streams().collect::<Vec<_>>(), [1]);
}

#[test]
fn empty_data_and_empty_headers_end_the_connection() {
    let calm = Some(Reason::EnhanceYourCalm as u32);
    for kind in [DATA, CONTINUATION] {
        let (_, reason) = flood(true, |client, round| {
            if round == 0 {
                let flags = if kind == DATA { END_HEADERS } else { 0 };
                client.send(HEADERS, flags, 1, REQUEST);
            }
            client.send(kind, 0, 1, &[]);
        });
        assert_eq!(reason, calm, "kind {kind}");
    }
    let (rounds, reason) = flood(true, |client, round| {
        let kind = if round == 0 { HEADERS } else { CONTINUATION };
        client.send(kind, 0, 1, &[0x83; 10_000]);
    });
    assert_eq!((rounds, reason), (104, calm), "endless headers");
}

#[test]
fn backpressure_stops_reading_from_a_client_that_does_not_read() {
    let (rounds, _) = flood(false, |client, _| client.send(SETTINGS, 0, 0, &[]));
    assert!(rounds < 150_000, "after {rounds}");
}

/// Responses to a client with a zero window are buffered up to the memory limit. Until then its
/// other calls are served.
#[test]
fn zero_window_client_is_eventually_disconnected() {
    let mut client = RawClient::new();
    let no_window = [&4_u16.to_be_bytes()[..], &0_u32.to_be_bytes()].concat();
    client.send(SETTINGS, 0, 0, &no_window);
    let megabyte = Bytes::from(vec![7; 1 << 20]);
    let mut answered = 0;
    for stream in (1..).step_by(2) {
        client.send(HEADERS, END_HEADERS | END_STREAM, stream, REQUEST);
        let Some((id, _)) = client.connection.next_request() else { break };
        client.connection.send_headers(id, 200, &[], false);
        client.connection.send(id, megabyte.clone());
        answered += 1;
    }
    assert_eq!((answered, client.goaway_code()), (1_025, Some(Reason::EnhanceYourCalm as u32)));
}

/// A client with a quiet watch pings every ten seconds, for weeks.
#[test]
fn infrequent_pings_do_not_close_the_connection() {
    let mut client = RawClient::new();
    client.send(HEADERS, END_HEADERS, 1, REQUEST);
    let mut ping = Vec::new();
    FrameHead { len: 8, kind: PING, flags: 0, stream: 0 }.write(&mut ping);
    ping.extend_from_slice(&[0; 8]);
    for second in (0..3_000_000).step_by(10) {
        client.connection.receive(&ping, Duration::from_secs(second));
        client.read();
        client.received.clear();
    }
    assert!(!client.connection.should_close());
}

/// The reader of a request is notified if the response is sent before the request has ended.
#[test]
fn early_response_resets_the_request_stream() {
    let mut client = RawClient::new();
    client.send(HEADERS, END_HEADERS, 1, REQUEST);
    assert_eq!(client.connection.read_data(1), Inbound::Pending);
    client.connection.send_headers(1, 200, &[], true);
    assert_eq!(client.connection.drain_events().collect::<Vec<_>>(), [StreamEvent::Reset(1)]);
    assert_eq!(client.connection.read_data(1), Inbound::Closed);
}

#[test]
fn parses_a_request_fed_one_byte_at_a_time() {
    let mut bytes = PREFACE.to_vec();
    for (kind, flags, payload) in
        [(SETTINGS, 0, &[][..]), (HEADERS, END_HEADERS, REQUEST), (DATA, END_STREAM, b"body")]
    {
        let stream = u32::from(kind != SETTINGS);
        FrameHead { len: payload.len(), kind, flags, stream }.write(&mut bytes);
        bytes.extend_from_slice(payload);
    }
    let mut connection = Connection::new(LIMITS, Time::ZERO);
    for byte in bytes {
        connection.receive(&[byte], Time::ZERO);
    }
    let (id, header) = connection.next_request().expect("a request");
    assert_eq!((id, header.method(), header.path()), (1, &b"POST"[..], &b"/"[..]));
    assert_eq!(connection.read_data(id), Inbound::Data("body".into()));
    assert_eq!(connection.read_data(id), Inbound::End);
}

/// The settings that the server has announced, in order.
fn announced(client: &mut RawClient, setting: u16) -> Vec<u32> {
    let frames = client.frames().into_iter().filter(|frame| frame.0 == SETTINGS);
    let all = frames.flat_map(|frame| settings::read(&frame.3).unwrap().collect::<Vec<_>>());
    all.filter(|(id, _)| *id == setting).map(|(_, value)| value).collect()
}

#[test]
fn throttle_lowers_only_the_window_until_a_handler_asks_for_more() {
    let mut client = RawClient::new();
    client.send(HEADERS, END_HEADERS, 1, REQUEST);
    client.connection.set_backpressure(Backpressure::Throttle);
    client.connection.raise_stream_limit(10);
    client.connection.release_ahead(1, 1_000_000);
    assert!(announced(&mut client, settings::MAX_CONCURRENT_STREAMS).is_empty());
    assert_eq!(announced(&mut client, settings::INITIAL_WINDOW_SIZE), [1 << 20, 2 << 10]);
    assert_eq!(
        client.frames().pop(),
        Some((WINDOW_UPDATE, 0, 1, 1_000_000_u32.to_be_bytes().into()))
    );
}

#[test]
fn windows_grow_only_if_much_is_in_flight() {
    let mut client = RawClient::new();
    client.connection.allow_window(16 << 20);
    client.send(HEADERS, END_HEADERS, 1, REQUEST);
    let mut window_after = |frames_per_round_trip: usize| {
        let send = |client: &mut RawClient| {
            client.send(DATA, 0, 1, &[0; 16 << 10]);
            client.connection.read_data(1);
        };
        let ping = loop {
            client.received.clear();
            send(&mut client);
            if let Some(ping) = client.frames().into_iter().find(|frame| frame.0 == PING) {
                break ping.3;
            }
        };
        (0..frames_per_round_trip).for_each(|_| send(&mut client));
        client.send(PING, ACK, 0, &ping);
        client.connection.limits().connection_window >> 20
    };
    assert_eq!([10, 128, 512].map(&mut window_after), [4, 8, 16]);
}

#[test]
fn larger_window_is_acknowledged_before_it_is_used() {
    let mut client = RawClient::new();
    client.send(SETTINGS, 0, 0, &settings::write(&[(settings::INITIAL_WINDOW_SIZE, 0)]));
    client.send(HEADERS, END_HEADERS | END_STREAM, 1, REQUEST);
    client.connection.send_headers(1, 200, &[], false);
    client.connection.send(1, Bytes::from_static(b"data"));
    let before = client.frames().len();
    client.send(SETTINGS, 0, 0, &settings::write(&[(settings::INITIAL_WINDOW_SIZE, 100)]));
    assert!(client.frames()[before..].iter().map(|frame| frame.0).eq([SETTINGS, DATA]));
}

#[test]
fn reserved_memory_widens_the_connection_window_once() {
    let mut client = RawClient::new();
    let granted = |client: &mut RawClient| -> u32 {
        let updates = client.frames().into_iter().filter(|f| (f.0, f.2) == (WINDOW_UPDATE, 0));
        updates.map(|(.., payload)| u32::from_be_bytes(payload.try_into().unwrap())).sum()
    };
    let before = granted(&mut client);
    client.connection.set_backpressure(Backpressure::Throttle);
    for bytes in [8 << 20, 8 << 20, 0, 3 << 20] {
        client.connection.reserve_window(bytes);
        assert_eq!(granted(&mut client) - before, 8 << 20);
    }
}

#[test]
fn unsent_data_of_an_open_response_is_told_from_that_of_a_complete_one() {
    let mut client = RawClient::new();
    client.send(SETTINGS, 0, 0, &settings::write(&[(settings::INITIAL_WINDOW_SIZE, 0)]));
    for id in [1, 3] {
        client.send(HEADERS, END_HEADERS | END_STREAM, id, REQUEST);
        client.connection.send_headers(id, 200, &[], false);
        client.connection.send(id, Bytes::from(vec![0; 1_000 * id as usize]));
    }
    client.connection.finish(1, &[]);
    let usage = |client: &mut RawClient| {
        client.read();
        let usage = client.connection.memory_usage();
        (usage.unsent, usage.streaming)
    };
    assert_eq!(usage(&mut client), (4_000, 3_000));
    client.send(WINDOW_UPDATE, 0, 1, &400_u32.to_be_bytes());
    assert_eq!(usage(&mut client), (3_600, 3_000));
    client.connection.reset(1, Reason::Cancel);
    assert_eq!(usage(&mut client), (3_000, 3_000));
}

/// The client's connection window of 64 KiB stands in for a slow link.
#[test]
fn many_streams_share_a_saturated_connection_evenly() {
    const STREAMS: usize = 1_000;
    let mut client = RawClient::new();
    let ids = || (1..).step_by(2).take(STREAMS);

    for id in ids() {
        client.send(HEADERS, END_HEADERS, id, REQUEST);
        client.connection.send_headers(id, 200, &[], false);
        client.connection.send(id, vec![0; 16_000].into());
        client.read();
    }
    client.received.clear();

    for _ in 0..40 {
        client.send(WINDOW_UPDATE, 0, 0, &(64_u32 << 10).to_be_bytes());
        client.read();
    }

    // The first few streams had the connection to themselves.
    let frames = client.frames();
    for id in ids().skip(5) {
        let own = frames.iter().filter(|(kind, _, stream, _)| *kind == DATA && *stream == id);
        let bytes: usize = own.map(|(.., payload)| payload.len()).sum();

        assert!((2_000..3_200).contains(&bytes), "stream {id} has got {bytes} bytes");
        assert_eq!(client.connection.is_flushed(id), Some(false));
    }
}
