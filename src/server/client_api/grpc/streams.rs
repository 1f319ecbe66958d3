//! Streaming calls: watches, lease keep-alives, range streams and snapshots.

mod keep_alive;
mod leaderless;
mod message;
mod range;
mod snapshot;
mod watch;

pub(crate) use self::keep_alive::keep_alive;
pub(crate) use self::message::decode;
pub(crate) use self::range::range;
pub(crate) use self::snapshot::snapshot;
pub(crate) use self::watch::watch;
