//! Continuous backup and point-in-time restore: the format of an archive, and all logic of
//! `nornbackup`.
//!
//! An [`Archive`] is a set of objects that are created once and never changed. It has one or more
//! *timelines*, each the history of one cluster. A timeline is a log of numbered *segments* with
//! the changes, and *snapshots* from which a replay of the log can start:
//!
//! ```text
//!   segments    1 ── 2 ── 3 ── 4 ── 5      6 ── 7 ── 8      5 to 6: a gap, after a compaction
//!   snapshots   A              B           C
//!   restorable  ├───────────────────┤      ├─────────┤
//! ```
//!
//! The crate is sans-IO. Time, randomness, files, the cluster and the object store are the traits
//! in [`ports`], and its futures need no runtime. The same inputs give the same objects.
//!
//! Invariants
//! - A segment holds whole revisions, so a restore never has half a transaction.
//! - The next segment has only one possible name. Of two writers, one fails to create it.
//! - A snapshot's manifest is written last, and deleted first.
//! - Retention deletes a snapshot only after it has read a newer one completely.

#![warn(missing_docs)]

mod archive;
mod catalog;
mod diff;
mod error;
mod follow;
pub mod format;
mod history;
mod plan;
mod point;
pub mod ports;
mod restore;
mod retention;
mod snapshot_file;
mod undo;
mod verify;

pub use archive::Archive;
pub use catalog::Catalog;
pub use diff::{Difference, KeySet};
pub use error::{Error, ObjectError, Unrestorable};
pub use follow::{FollowOptions, Follower, FollowerStatus};
pub use history::History;
pub use point::{Point, RestorableRange, Selection, Target, Timestamp};
pub use restore::RestoreSummary;
pub use undo::{ExpiredLeases, UndoOutcome, UndoPlan};
pub use verify::Verification;
