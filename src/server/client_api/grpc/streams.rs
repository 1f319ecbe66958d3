//! Streaming calls: watches, lease keep-alives, range streams and snapshots.

mod keep_alive;
mod leaderless;
mod message;
mod range;
mod snapshot;
mod watch;

pub use self::keep_alive::keep_alive;
pub use self::message::{decode, validate_message};
pub use self::range::range;
pub(super) use self::range::range_from;
pub use self::snapshot::snapshot;
pub use self::watch::watch;
pub use super::leader_calls::{downgrade, promote, time_to_live};
