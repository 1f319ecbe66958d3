//! A simulated connection: the bytes in flight in both directions, and the state of its two ends.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;

use super::corruption::{Corruption, RaftStreamKind};
use super::{Environment, Host, now};

#[derive(Debug)]
pub(super) enum Segment {
    Data(Bytes),
    End,
    Reset,
}

/// One direction of a connection.
#[derive(Debug)]
pub(super) struct Direction {
    pub from: Host,
    pub to: Host,
    /// Segments in flight, with their true arrival time. `None` while a cut link holds them.
    pub segments: VecDeque<(Option<Duration>, Segment)>,
    pub bytes: usize,
    pub last_arrival: Duration,
    pub reader: Option<Waker>,
    pub writer: Option<Waker>,
    /// Number of data segments sent so far, and number fully read.
    pub sent: u64,
    pub taken: u64,
    /// Index of the first corrupt segment, if any.
    pub first_corrupt: Option<u64>,
    /// Whether new segments are held forever.
    pub is_silent: bool,
}

/// One side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Open,
    /// Closed by its process or its machine. Incoming data triggers a reset.
    Closed,
    /// The machine lost power. It sends nothing until it is back.
    Lost,
}

#[derive(Debug)]
pub(super) struct Connection {
    /// The direction to the side that accepted, and the direction to the side that connected.
    pub directions: [Direction; 2],
    pub sides: [Side; 2],
    /// The kind of raft stream that the connecting side requested, if any.
    pub stream_kind: Option<RaftStreamKind>,
}

impl Connection {
    pub(super) fn new(from: Host, to: Host) -> Connection {
        Connection {
            directions: [Direction::new(from, to), Direction::new(to, from)],
            sides: [Side::Open; 2],
            stream_kind: None,
        }
    }

    /// Sends a segment from one side.
    pub(super) fn push(
        &mut self,
        side: usize,
        is_cut: bool,
        env: &mut dyn Environment,
        segment: Segment,
    ) {
        if let Segment::Data(data) = &segment
            && (side, self.directions[0].sent) == (0, 0)
        {
            let requests = |path: &[u8]| data.starts_with(path);
            self.stream_kind = match () {
                () if requests(b"GET /raft/stream/msgapp/") => Some(RaftStreamKind::Appends),
                () if requests(b"GET /raft/stream/message/") => Some(RaftStreamKind::Messages),
                () => None,
            };
        }

        self.directions[side].push(is_cut, env, segment);
    }

    /// Like [`Connection::push`], but corrupts the data. Returns false and sends nothing if the
    /// reader could not detect that.
    pub(super) fn push_corrupted(
        &mut self,
        side: usize,
        is_cut: bool,
        env: &mut dyn Environment,
        corruption: Corruption,
        data: &[u8],
    ) -> bool {
        let is_head = self.directions[side].sent == 0;
        let stream_kind = if side == 1 && !is_head { self.stream_kind } else { None };
        if !is_head && stream_kind.is_none() {
            return false;
        }

        let direction = &mut self.directions[side];
        direction.first_corrupt.get_or_insert(direction.sent);
        let (first, rest) = corruption.apply(stream_kind, data);
        direction.push(is_cut, env, Segment::Data(first));
        if !rest.is_empty() {
            direction.push(is_cut, env, Segment::Data(rest));
        }
        true
    }
}

impl Direction {
    fn new(from: Host, to: Host) -> Direction {
        Direction {
            from,
            to,
            segments: VecDeque::new(),
            bytes: 0,
            last_arrival: Duration::ZERO,
            reader: None,
            writer: None,
            sent: 0,
            taken: 0,
            first_corrupt: None,
            is_silent: false,
        }
    }

    fn push(&mut self, is_cut: bool, env: &mut dyn Environment, segment: Segment) {
        // A segment that follows a held segment is held too, so that the order is kept.
        let is_held = is_cut
            || self.is_silent
            || self.segments.back().is_some_and(|(arrival, _)| arrival.is_none());
        let arrival = (!is_held).then(|| now() + env.link_delay(self.from, self.to));

        let mut transmission = Duration::ZERO;
        if let Segment::Data(data) = &segment {
            self.bytes += data.len();
            self.sent += 1;
            env.on_data_sent(self.from, self.to, data);
            if let Some(rate) = env.link_rate(self.from, self.to) {
                transmission = Duration::from_micros(data.len() as u64 * 1_000_000 / rate.max(1));
            }
        }

        let arrival = arrival.map(|arrival| arrival.max(self.last_arrival) + transmission);
        self.last_arrival = arrival.unwrap_or(self.last_arrival);
        self.segments.push_back((arrival, segment));
        wake(&mut self.reader);
    }

    /// Drops everything in flight and resets the reader immediately.
    pub(super) fn reset(&mut self) {
        self.segments.clear();
        self.bytes = 0;
        self.segments.push_back((Some(now()), Segment::Reset));
        wake(&mut self.reader);
        wake(&mut self.writer);
    }

    /// Counts a fully read segment. Returns how many were read since the first corrupt one, if
    /// there was one.
    pub(super) fn record_read(&mut self) -> Option<u64> {
        self.taken += 1;
        self.taken.checked_sub(self.first_corrupt? + 1)
    }
}

pub(super) fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}
