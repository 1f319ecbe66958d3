//! Large reads: those that would delay other requests if a turn did them. A read is large if it has
//! many keys or many bytes, or if its values are not in the page cache.
//!
//! ```text
//!   at_once    a turn tries to read the response in one pass, within limits
//!   layout     if that fails: the response with positions in the index instead of its pairs
//!   range      the host reads such a response in steps, between turns
//!   undecided  a read-only transaction, until the host has evaluated its large comparisons
//!   readers    the turn's limits, and the responses that a compaction has to wait for
//!   stream     RangeStream, whose response is a sequence of messages
//!   prefetch   requests that need values for their outcome wait until the disk has read them
//! ```
//!
//! A turn never reads a large response.
//!
//! Large watch responses depend on the state of their stream, and are part of `watch`.

mod at_once;
mod layout;
mod prefetch;
mod range;
mod readers;
mod stream;
mod undecided;

pub(crate) use at_once::{Read, at_once_limits, read_layout, read_range};
pub(crate) use layout::{Layout, PairsKind};
pub(crate) use prefetch::{PrefetchWaits, Retries, WaitingCall, put_would_block, txn_would_block};
pub use range::{LargeRange, RangeStep};
pub(crate) use readers::LargeReads;
pub use readers::ReaderGuards;
pub use stream::{RangeStream, StreamStep};
pub(crate) use undecided::UndecidedTxn;
