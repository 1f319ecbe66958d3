//! Watches: watchers of keys, and the delivery of events to them.

mod backlog;
pub(crate) mod by_key;
mod delivery;
pub(crate) mod events;
mod large_revision;
pub(crate) mod limits;
pub(crate) mod part;
mod replay;
mod responses;
mod rounds;
mod split_events;
mod stream;
mod streamed;
pub(crate) mod watchers;
