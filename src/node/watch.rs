//! Watches: the watchers of keys, and events on their way to them.

mod backlog;
pub(crate) mod by_key;
pub(crate) mod events;
pub(crate) mod limits;
mod responses;
pub(crate) mod watchers;
