//! Long responses, which the host reads in chunks between the node's turns.

use crate::range_pieces::{Piece, RangePieces};
use crate::reads::stream::{Chunk, RangeStream};
use crate::{Error, Node, Reader, Token};

impl RangePieces {
    /// Runs one bounded step between two turns. An error ends the response.
    pub fn next<R: Reader>(&mut self, node: &Node<R>) -> Result<Piece, Error> {
        let view = node.state.view();
        self.step(view.store, view.values)
    }
}

impl RangeStream {
    /// Runs one bounded step. An error ends the stream.
    pub fn next<R: Reader>(&mut self, node: &Node<R>) -> Result<Chunk, Error> {
        self.step(&node.state.view(), node.turn.config.request_bytes_max)
    }
}

impl<R: Reader> Node<R> {
    /// Makes the node return long ranges in [`Ready::ranges`](crate::Ready), to be read in chunks.
    /// Otherwise a single turn reads them, however long they are.
    pub fn hand_out_long_ranges(&mut self) {
        self.long_ranges.hand_out_all();
    }

    /// Calls whose [`RangePieces`] were dropped between the last two turns. The last turn depended
    /// only on these and on its inputs.
    pub fn ranges_over(&self) -> &[Token] {
        self.long_ranges.over()
    }
}
