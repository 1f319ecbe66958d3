//! What a running member knows about the beginning of its cluster.

use std::cell::{Cell, RefCell};

use norn_advice::Lineage;

#[derive(Default)]
pub(crate) struct History {
    /// The contents of `member/lineage.json`.
    pub(crate) lineage: RefCell<Lineage>,
    /// A hash of the state with which the log begins, if that state is known.
    pub(crate) initial_state: Cell<Option<u64>>,
}
