//! One connection of `norn-grpc` between a generated client and generated handlers.
//!
//! The model follows RFC 9113, and grpc-go's server for keepalives. It sees the server's frames as
//! soon as they are queued, so it can demand an exact reaction to every step. Frames that would
//! cross on a real network are steps of their own, such as data on a stream that was just reset.

mod frames;
mod handlers;
mod hpack;
mod output;
mod requests;
mod timers;
mod violations;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use norn_grpc::keepalive::KeepaliveConfig;
use norn_grpc::{Backpressure, Connection, Limits, Reason};
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;

use self::hpack::Fields;
use self::timers::{Shutdown, Timers};
use super::Check;

const STEPS: u64 = 250;
/// Constants of the RFC. The model has its own, so that a wrong one in the server is noticed.
const INITIAL_WINDOW: i64 = 65_535;
const WINDOW_MAX: i64 = (1 << 31) - 1;
const PAYLOAD_MAX: usize = 16_384;

/// A frame that the server must send, other than a response or a window update.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Control {
    Reset { stream: u32, code: u32 },
    GoAway { last: u32, code: u32 },
    Ping,
    PingAck(Vec<u8>),
    Settings,
    SettingsAck,
}

/// How a response ends after its data.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Ending {
    EmptyData,
    Trailers(Fields),
}

/// The model of an open stream.
#[derive(Debug, Default)]
struct Stream {
    fields: Fields,
    /// Whether the handler has been given the request.
    is_dispatched: bool,
    is_request_complete: bool,
    /// The rest of `content-length`.
    announced_bytes: Option<usize>,
    unread: Vec<u8>,
    /// What the client may send, if it ignores backpressure, and what the server may send.
    recv_window: i64,
    send_window: i64,
    has_response: bool,
    /// Response headers that are not on the wire yet, and whether they end the stream.
    unsent_headers: Option<(Fields, bool)>,
    unsent: Vec<u8>,
    ending: Option<Ending>,
    /// Which events the handler waits for.
    awaits_readable: bool,
    awaits_writable: bool,
}

/// The real connection (`server`), the generated client, and the model of the connection's state.
struct Episode<'a> {
    rng: Rng,
    steps: &'a Steps,
    now: Duration,
    limits: Limits,
    server: Connection,
    encoder: hpack::Encoder,
    decoder: loona_hpack::Decoder<'static>,
    /// The server's output that is checked, but not yet written to the socket.
    unwritten: Vec<u8>,
    expected: VecDeque<Control>,
    /// Streams whose handlers must be told of a reset.
    expected_resets: BTreeSet<u32>,
    streams: BTreeMap<u32, Stream>,
    last_stream: u32,
    /// Closed streams, and whether the server has reset them.
    closed: BTreeMap<u32, bool>,
    /// Bytes of a header block that is not complete.
    partial_block_bytes: usize,
    recv_window: i64,
    send_window: i64,
    initial_send_window: i64,
    has_server_settings: bool,
    /// The server's latest limit on streams.
    announced_streams_max: u32,
    /// Initial stream windows in the server's SETTINGS frames, until the client acknowledges them.
    unacknowledged: VecDeque<i64>,
    acknowledged_window: i64,
    backpressure: Backpressure,
    data_bytes: u64,
    timers: Timers,
    shutdown: Shutdown,
    has_failed: bool,
    has_timed_out: bool,
}

/// Runs a handshake and up to `STEPS` random actions. If the connection survives them, the episode
/// ends with a protocol violation.
pub(super) fn run(mut rng: Rng, steps: &Steps) -> Check {
    let limits = draw_limits(&mut rng);
    steps.note(format!("{limits:?}"));
    let mut episode = Episode::new(rng, steps, limits);
    episode.handshake()?;

    // Each episode favours other steps, so that some fill the windows and others keep them empty.
    let weights = ACTIONS.map(|(weight, _)| weight * episode.rng.pick(&[0, 1, 1, 1, 4]));
    for _ in 0..STEPS {
        if episode.is_over() {
            return Ok(());
        }
        if !steps.keeps_next(episode.rng.state()) {
            continue;
        }

        let index = draw_weighted_index(&mut episode.rng, &weights);
        let (_, action) = ACTIONS[index];
        action(&mut episode)?;
        episode.observe()?;
    }

    if episode.is_over() { Ok(()) } else { episode.violate_protocol() }
}

/// Draws the server's limits. Most are small, so that a short episode reaches them.
fn draw_limits(rng: &mut Rng) -> Limits {
    Limits {
        streams_max: *rng.pick(&[1, 3, 8, 100, u32::MAX]),
        stream_window: *rng.pick(&[10, 300, 20_000, 40_000, 1 << 20]),
        connection_window: *rng.pick(&[65_536, 70_000, 1 << 20]),
        header_bytes_max: *rng.pick(&[600, 6_000, 40_000, 70_000]),
        keepalive: KeepaliveConfig {
            ping_min: Duration::from_secs(*rng.pick(&[0, 5, 5])),
            interval: Duration::from_secs(*rng.pick(&[3, 7_200])),
            timeout: Duration::from_secs(20),
        },
    }
}

/// Draws an index in proportion to its weight. Index 0 has one extra unit of weight, so there is a
/// result even if all weights are zero.
fn draw_weighted_index(rng: &mut Rng, weights: &[u64]) -> usize {
    let total: u64 = weights.iter().sum();
    let mut drawn = rng.below(total + 1);
    for (index, &weight) in weights.iter().enumerate() {
        if drawn < weight {
            return index;
        }
        drawn -= weight;
    }
    0
}

type Action = fn(&mut Episode<'_>) -> Check;

/// The steps, with their weights.
const ACTIONS: [(u64, Action); 17] = [
    (40, |episode| episode.open_stream()),
    (60, |episode| episode.send_request_data()),
    (6, |episode| episode.send_trailers()),
    (6, |episode| episode.cancel_stream()),
    (30, |episode| episode.grant_window()),
    (10, |episode| episode.change_settings()),
    (10, |episode| episode.acknowledge_settings()),
    (10, |episode| episode.send_ignored_frame()),
    (6, |episode| episode.violate_stream()),
    (40, |episode| episode.dispatch()),
    (40, |episode| episode.read_request()),
    (60, |episode| episode.respond()),
    (8, |episode| episode.change_backpressure()),
    (50, |episode| episode.write_output()),
    (6, |episode| episode.ping()),
    (12, |episode| episode.pass_time()),
    (1, |episode| episode.shut_down()),
];

impl<'a> Episode<'a> {
    fn new(mut rng: Rng, steps: &'a Steps, limits: Limits) -> Episode<'a> {
        let now = Duration::from_secs(rng.below(10_000));
        Episode {
            rng,
            steps,
            now,
            limits,
            server: Connection::new(limits, now),
            encoder: hpack::Encoder::default(),
            decoder: loona_hpack::Decoder::new(),
            unwritten: Vec::new(),
            expected: VecDeque::from([Control::Settings]),
            expected_resets: BTreeSet::new(),
            streams: BTreeMap::new(),
            last_stream: 0,
            closed: BTreeMap::new(),
            partial_block_bytes: 0,
            recv_window: INITIAL_WINDOW,
            send_window: INITIAL_WINDOW,
            initial_send_window: INITIAL_WINDOW,
            has_server_settings: false,
            announced_streams_max: u32::MAX,
            unacknowledged: VecDeque::new(),
            acknowledged_window: limits.stream_window.into(),
            backpressure: Backpressure::Off,
            data_bytes: 0,
            timers: Timers::new(now),
            shutdown: Shutdown::NotStarted,
            has_failed: false,
            has_timed_out: false,
        }
    }

    fn is_over(&self) -> bool {
        self.has_timed_out || self.should_close()
    }

    fn should_close(&self) -> bool {
        self.has_failed || (self.shutdown == Shutdown::Draining && self.streams.is_empty())
    }

    /// Whether the client has acknowledged that it is throttled.
    fn has_small_windows(&self) -> bool {
        self.backpressure != Backpressure::Off && self.unacknowledged.is_empty()
    }

    /// Picks an open stream that passes the filter.
    fn pick_open(&mut self, filter: fn(&Stream) -> bool) -> Option<u32> {
        let open = self.streams.iter().filter(|(_, stream)| filter(stream));
        let ids: Vec<u32> = open.map(|(id, _)| *id).collect();
        if ids.is_empty() {
            return None;
        }
        Some(*self.rng.pick(&ids))
    }

    /// Mostly picks an open stream that passes the filter, and otherwise any that was ever opened.
    fn pick_stream(&mut self, filter: fn(&Stream) -> bool) -> Option<u32> {
        let ids: Vec<u32> = self.streams.keys().chain(self.closed.keys()).copied().collect();
        if self.rng.chance_permille(100) && !ids.is_empty() {
            return Some(*self.rng.pick(&ids));
        }
        self.pick_open(filter)
    }

    /// Expects a stream error.
    fn expect_reset(&mut self, id: u32, reason: Reason) {
        self.expected.push_back(Control::Reset { stream: id, code: reason as u32 });
        if self.streams.remove(&id).is_some() {
            self.expected_resets.insert(id);
        }
        self.closed.insert(id, true);
    }

    /// Expects a connection error.
    fn expect_failure(&mut self, reason: Reason) {
        self.expected.push_back(Control::GoAway { last: self.last_stream, code: reason as u32 });
        self.expected_resets.extend(std::mem::take(&mut self.streams).into_keys());
        self.has_failed = true;
    }
}
