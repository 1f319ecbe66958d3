//! Streaming calls: watches, lease keep-alives, range streams and snapshots.

mod keep_alive;
mod leaderless;
mod message;
mod range;
mod snapshot;
mod watch;

pub use self::keep_alive::keep_alive;
pub use self::message::{decode, validate_message};
pub(crate) use self::range::range;
pub(crate) use self::snapshot::snapshot;
pub use self::watch::watch;
