//! Long responses, which the host reads in chunks between the node's turns.

use crate::chunked_range::{ChunkedRange, RangeStep};
use crate::reads::stream::{RangeStream, StreamStep};
use crate::{CallId, Error, Node, Reader};

impl ChunkedRange {
    /// Runs one bounded step between two turns. An error ends the response.
    pub fn next<R: Reader>(&mut self, node: &Node<R>) -> Result<RangeStep, Error> {
        let view = node.state.view();
        self.step(view.store, view.values)
    }
}

impl RangeStream {
    /// Runs one bounded step. An error ends the stream.
    pub fn next<R: Reader>(&mut self, node: &Node<R>) -> Result<StreamStep, Error> {
        self.step(&node.state.view(), node.turn.config.request_bytes_max)
    }
}

impl<R: Reader> Node<R> {
    /// Makes the node return long ranges in [`Ready::ranges`](crate::Ready), to be read in chunks.
    /// Otherwise a single turn reads them, however long they are.
    pub fn enable_chunked_ranges(&mut self) {
        self.long_ranges.enable_chunking();
    }

    /// Calls whose [`ChunkedRange`] were dropped between the last two turns. The last turn depended
    /// only on these and on its inputs.
    pub fn finished_ranges(&self) -> &[CallId] {
        self.long_ranges.finished_calls()
    }
}
