//! A simulated connection: the bytes in flight in both directions, and the state of its two ends.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;

use super::nonsense::{Asked, Nonsense};
use super::{Fate, Host, now};

#[derive(Debug)]
pub(super) enum Piece {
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
    pub pieces: VecDeque<(Option<Duration>, Piece)>,
    pub bytes: usize,
    pub last_arrival: Duration,
    pub reader: Option<Waker>,
    pub writer: Option<Waker>,
    /// Number of data segments sent so far, and number fully read.
    pub sent: u64,
    pub taken: u64,
    /// Index of the first corrupt segment, if any.
    pub nonsense: Option<u64>,
}

/// One side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Open,
    /// Closed by its process or its machine. Data that arrives is answered with a reset.
    Closed,
    /// The machine lost power. Nothing is answered until it is back.
    Lost,
}

#[derive(Debug)]
pub(super) struct Connection {
    /// The direction to the side that accepted, and the direction to the side that connected.
    pub directions: [Direction; 2],
    pub sides: [Side; 2],
    /// The kind of raft stream that the connecting side requested, if any.
    pub asked: Option<Asked>,
}

impl Connection {
    pub fn new(from: Host, to: Host) -> Connection {
        Connection {
            directions: [Direction::new(from, to), Direction::new(to, from)],
            sides: [Side::Open; 2],
            asked: None,
        }
    }

    /// Sends a segment from one side.
    pub fn push(&mut self, side: usize, is_cut: bool, fate: &mut dyn Fate, piece: Piece) {
        if let Piece::Data(data) = &piece
            && (side, self.directions[0].sent) == (0, 0)
        {
            let asks = |path: &[u8]| data.starts_with(path);
            self.asked = match () {
                () if asks(b"GET /raft/stream/msgapp/") => Some(Asked::Appends),
                () if asks(b"GET /raft/stream/message/") => Some(Asked::Messages),
                () => None,
            };
        }
        self.directions[side].push(is_cut, fate, piece);
    }

    /// Like [`Connection::push`], but corrupts the data. Returns false and sends nothing if the
    /// reader could not detect that.
    pub fn push_nonsense(
        &mut self,
        side: usize,
        is_cut: bool,
        fate: &mut dyn Fate,
        nonsense: Nonsense,
        data: &[u8],
    ) -> bool {
        let is_head = self.directions[side].sent == 0;
        let asked = if side == 1 && !is_head { self.asked } else { None };
        if !is_head && asked.is_none() {
            return false;
        }
        let direction = &mut self.directions[side];
        direction.nonsense.get_or_insert(direction.sent);
        let (first, rest) = nonsense.of(asked, data);
        direction.push(is_cut, fate, Piece::Data(first));
        if !rest.is_empty() {
            direction.push(is_cut, fate, Piece::Data(rest));
        }
        true
    }
}

impl Direction {
    fn new(from: Host, to: Host) -> Direction {
        Direction {
            from,
            to,
            pieces: VecDeque::new(),
            bytes: 0,
            last_arrival: Duration::ZERO,
            reader: None,
            writer: None,
            sent: 0,
            taken: 0,
            nonsense: None,
        }
    }

    fn push(&mut self, is_cut: bool, fate: &mut dyn Fate, piece: Piece) {
        let is_held = is_cut || self.pieces.back().is_some_and(|(arrival, _)| arrival.is_none());
        let arrival = (!is_held).then(|| now() + fate.link_delay(self.from, self.to));
        let mut carrying = Duration::ZERO;
        if let Piece::Data(data) = &piece {
            self.bytes += data.len();
            self.sent += 1;
            fate.carried(self.from, self.to, data);
            if let Some(rate) = fate.link_rate(self.from, self.to) {
                carrying = Duration::from_micros(data.len() as u64 * 1_000_000 / rate.max(1));
            }
        }
        let arrival = arrival.map(|arrival| arrival.max(self.last_arrival) + carrying);
        self.last_arrival = arrival.unwrap_or(self.last_arrival);
        self.pieces.push_back((arrival, piece));
        wake(&mut self.reader);
    }

    /// Drops everything in flight and resets the reader immediately.
    pub fn reset(&mut self) {
        self.pieces.clear();
        self.bytes = 0;
        self.pieces.push_back((Some(now()), Piece::Reset));
        wake(&mut self.reader);
        wake(&mut self.writer);
    }

    /// Counts a fully read segment. Returns how many were read since the first corrupt one, if
    /// there was one.
    pub fn took(&mut self) -> Option<u64> {
        self.taken += 1;
        self.taken.checked_sub(self.nonsense? + 1)
    }
}

pub(super) fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}
