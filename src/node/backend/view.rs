//! The state that a read needs.

use norn_mvcc::Store;

use super::Backend;
use crate::encoding::wire::Header;

/// A consistent, read-only view of the keys and their history. It needs nothing else of the node,
/// so any number of threads may read it between two turns.
pub(crate) struct ReadView<'a> {
    /// Header of replies that show the present revision.
    pub(crate) header: Header,
    pub(crate) store: &'a Store,
    pub(crate) values: &'a Backend,
}

impl ReadView<'_> {
    /// Header of replies that show this revision.
    pub(crate) fn header_at(&self, revision: i64) -> Header {
        Header { revision, ..self.header }
    }
}
