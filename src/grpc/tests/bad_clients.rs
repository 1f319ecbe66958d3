//! Malicious or broken clients: each is disconnected or throttled, and uses little memory.

use std::io::IoSlice;
use std::time::Duration;

use bytes::Bytes;
use norn_grpc::frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, FrameHead, GOAWAY, HEADERS, PING, PREFACE,
    PRIORITY, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};
use norn_grpc::keepalive::Rules;
use norn_grpc::{Change, Connection, Inbound, Limits, Reason, Time};

const RULES: Rules = Rules {
    ping_min: Duration::from_secs(5),
    interval: Duration::from_secs(7_200),
    timeout: Duration::from_secs(20),
};
const LIMITS: Limits = Limits {
    streams_max: u32::MAX,
    stream_window: 1 << 20,
    connection_window: 4 << 20,
    header_bytes_max: 1 << 20,
    keepalive: RULES,
};
/// `:method: POST`, `:scheme: http` and `:path: /`.
const REQUEST: &[u8] = &[0x83, 0x86, 0x84];
/// More frames than any limit allows.
const MANY: u32 = 1_000_000;

/// A flood's name and the action of one round.
type Flood<'a> = (&'a str, &'a dyn Fn(&mut Client, u32));

struct Client {
    connection: Connection,
    got: Vec<u8>,
}

impl Client {
    fn new() -> Client {
        let mut client =
            Client { connection: Connection::new(LIMITS, Time::ZERO), got: Vec::new() };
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
            let mut pieces = [IoSlice::new(&[])];
            self.connection.output().pieces(&mut pieces);
            self.got.extend_from_slice(&pieces[0]);
            let count = pieces[0].len();
            self.connection.wrote(count);
        }
    }

    /// Frames that were read: kind, flags, stream and payload.
    fn frames(&mut self) -> Vec<(u8, u8, u32, Vec<u8>)> {
        self.read();
        let (mut rest, mut frames) = (&self.got[..], Vec::new());
        while let Some((head, behind)) = rest.split_first_chunk() {
            let head = FrameHead::read(head);
            let (payload, behind) = behind.split_at(head.len);
            frames.push((head.kind, head.flags, head.stream, payload.to_vec()));
            rest = behind;
        }
        frames
    }

    /// The GOAWAY error code, if the server has closed the connection.
    fn sent_away(&mut self) -> Option<u32> {
        let ended = self.connection.is_over();
        let last = self.frames().into_iter().rfind(|(kind, ..)| *kind == GOAWAY)?;
        ended.then(|| u32::from_be_bytes(last.3[4..8].try_into().unwrap()))
    }
}

/// Repeats `act` until the connection closes or stops accepting input. `reads` is whether the
/// client reads. Returns the number of rounds and the GOAWAY code.
fn flood(reads: bool, mut act: impl FnMut(&mut Client, u32)) -> (u32, Option<u32>) {
    let mut client = Client::new();
    for round in 0..MANY {
        act(&mut client, round);
        if reads && !client.connection.is_over() {
            client.read();
            client.got.clear();
        }
        if client.connection.is_over() || !client.connection.wants_input() {
            let reason = client.sent_away();
            return (round, reason);
        }
    }
    (MANY, None)
}

#[test]
fn floods_end_the_connection() {
    let calm = Some(Reason::EnhanceYourCalm as u32);
    let request = |client: &mut Client, round: u32| {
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
        ("reset requests", &|client, round| {
            request(client, round);
            client.send(RST_STREAM, 0, 2 * round + 1, &8_u32.to_be_bytes());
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
fn a_client_that_does_not_read_is_not_read_either() {
    let (rounds, _) = flood(false, |client, _| client.send(SETTINGS, 0, 0, &[]));
    assert!(rounds < 150_000, "after {rounds}");
}

/// Responses to a client with a zero window are buffered up to the memory limit. Until then its
/// other calls are served.
#[test]
fn a_client_without_a_window_loses_its_connection_in_the_end() {
    let mut client = Client::new();
    let no_window = [&4_u16.to_be_bytes()[..], &0_u32.to_be_bytes()].concat();
    client.send(SETTINGS, 0, 0, &no_window);
    let megabyte = Bytes::from(vec![7; 1 << 20]);
    let mut answered = 0;
    for stream in (1..).step_by(2) {
        client.send(HEADERS, END_HEADERS | END_STREAM, stream, REQUEST);
        let Some((id, _)) = client.connection.next_request() else { break };
        client.connection.respond(id, 200, &[], false);
        client.connection.send(id, megabyte.clone());
        answered += 1;
    }
    assert_eq!((answered, client.sent_away()), (1_025, Some(Reason::EnhanceYourCalm as u32)));
}

/// A client with a quiet watch pings every ten seconds, for weeks.
#[test]
fn patient_pings_end_no_connection() {
    let mut client = Client::new();
    client.send(HEADERS, END_HEADERS, 1, REQUEST);
    let mut ping = Vec::new();
    FrameHead { len: 8, kind: PING, flags: 0, stream: 0 }.write(&mut ping);
    ping.extend_from_slice(&[0; 8]);
    for second in (0..3_000_000).step_by(10) {
        client.connection.receive(&ping, Duration::from_secs(second));
        client.read();
        client.got.clear();
    }
    assert!(!client.connection.is_over());
}

/// The reader of a request is notified if the response is sent before the request has ended.
#[test]
fn an_early_answer_ends_the_request() {
    let mut client = Client::new();
    client.send(HEADERS, END_HEADERS, 1, REQUEST);
    assert_eq!(client.connection.take(1), Inbound::Later);
    client.connection.respond(1, 200, &[], true);
    assert_eq!(client.connection.changes().collect::<Vec<_>>(), [Change::Reset(1)]);
    assert_eq!(client.connection.take(1), Inbound::Gone);
}

#[test]
fn one_byte_at_a_time_is_the_same_request() {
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
    let (id, head) = connection.next_request().expect("a request");
    assert_eq!((id, head.method(), head.path()), (1, &b"POST"[..], &b"/"[..]));
    assert_eq!(connection.take(id), Inbound::Data("body".into()));
    assert_eq!(connection.take(id), Inbound::End);
}
