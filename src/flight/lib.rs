//! The flight recorder: records everything that a member receives, in order, so that its run can be
//! replayed.
//!
//! A node is a state machine without access to a clock, a disk or a network. Its files at startup,
//! plus the time and inputs of every turn, are therefore enough to rerun the member exactly, bugs
//! included. `norn-sim flight` does that.
//!
//! ```text
//!   DIR/n1/000001/         one run of the process of member n1
//!     state/member/...     the data directory at startup
//!     full-disk            the operations of the start that found no space, if any
//!     received/...         databases that other members sent
//!     000001.flight        the settings, and turn after turn; in several files
//! ```
//!
//! A recording with digests instead of keys and values cannot be replayed, so it also records the
//! member's outputs for display.

mod capture;
mod digests;
mod files;
mod frames;
mod os;
mod reader;
mod recorder;
mod startup_disk;
mod turn;

pub use capture::{MemberDirs, WAL_PREFIX_BYTES};
pub use files::Options;
pub use frames::FormatError;
pub use reader::{
    PartHeader, ReadError, RecordedEvents, RecordedRun, RecordingPart, RunEvent, find_members,
    open_runs,
};
pub use recorder::{MirrorFn, RecordError, Recorder};
pub use startup_disk::StartupDisk;
pub use turn::{NodeStatus, RecordedTurn, TurnObserver, TurnOutcome};

/// The format version. A recording with another version needs the build that made it.
pub(crate) const VERSION: u32 = 3;
