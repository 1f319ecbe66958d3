//! Large range responses, which a server reads in chunks. The member's state may change between
//! chunks.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use norn_node::{Error, Input, Piece, RangePieces, Token};

use super::{Event, World};
use crate::running::panics;

/// Time between two chunks for a fast client, in microseconds: only the server's own delay.
const PAUSE_US: u64 = 300;
/// The same for a slow client, which is one in `SLOW_ONE_IN`. Long enough for compactions to happen
/// in between.
const SLOW_PAUSE_US: u64 = 100_000;
const SLOW_ONE_IN: u64 = 4;

pub(super) struct LongRange {
    pub(super) token: Token,
    pub(super) pieces: RangePieces,
    pub(super) read: Vec<u8>,
}

/// Whether the client of a call reads slowly.
pub(super) fn is_slow(token: Token) -> bool {
    token.0.is_multiple_of(SLOW_ONE_IN)
}

impl World {
    pub(super) fn read_on(&mut self, node: usize, range: LongRange) {
        let incarnation = self.members[node].incarnation;
        let range = Box::new(range);
        let is_slow = is_slow(range.token);
        let pause = self.rng.heavy(if is_slow { SLOW_PAUSE_US } else { PAUSE_US });
        self.after(pause, Event::Read { node, incarnation, range });
    }

    pub(super) fn read_piece(&mut self, node: usize, mut range: LongRange) {
        let member = &self.members[node];
        let Some(host) = &member.host else { return };
        if member.paused_until > self.now {
            return self.read_on(node, range);
        }
        let read = || panics::watched(|| range.pieces.next(host.node()));
        let Ok(piece) = catch_unwind(AssertUnwindSafe(read)) else {
            return self.panicked(node, "in a large range response");
        };
        let result = match piece {
            Ok(Piece::Later | Piece::Length(_)) => return self.read_on(node, range),
            Ok(Piece::Bytes(bytes)) => {
                range.read.extend_from_slice(&bytes);
                return self.read_on(node, range);
            }
            Ok(Piece::Over) => Ok(Bytes::from(range.read)),
            Err(Error::Storage(reason)) => {
                self.turn(node, Input::ReadFailed { reason: reason.clone() });
                Err(Error::Storage(reason))
            }
            Err(error) => Err(error),
        };
        self.reply(node, range.token, result);
    }
}
