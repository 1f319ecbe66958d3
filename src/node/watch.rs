//! Watches: watchers of keys, and the delivery of events to them.

mod backlog;
pub(crate) mod by_key;
pub(crate) mod events;
pub(crate) mod limits;
mod responses;
pub(crate) mod watchers;
