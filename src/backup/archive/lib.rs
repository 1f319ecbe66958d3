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
//! - A revision is saved only with or after the users and roles under which it was written.
//! - The next segment has only one possible name. Of two writers, one fails to create it.
//! - A snapshot's manifest is written last, and deleted first.
//! - Retention deletes a snapshot only after it has read a newer one of its timeline completely.
//! - Revisions and sequence numbers order everything. The wall clock only labels them.
//! - A timeline is continued only by a cluster whose content shows that it has the same history.

#![warn(missing_docs)]

mod archive;
mod auth;
mod catalog;
mod diff;
mod error;
mod filter;
mod follow;
pub mod format;
mod health;
mod history;
mod identity;
mod log;
mod merge;
mod paging;
mod plan;
mod point;
pub mod ports;
mod restore;
mod retention;
mod revisions;
mod snapshot_file;
mod source;
mod sync;
mod timing;
mod undo;
mod verify;

pub use archive::Archive;
pub use catalog::Catalog;
pub use diff::{Difference, KeySet};
pub use error::{AmbiguousTime, Error, ObjectError, Unrestorable};
pub use filter::KeyFilter;
pub use follow::{FollowOptions, Follower, FollowerStatus};
pub use health::{Health, LeftOut};
pub use history::History;
pub use point::{Point, RestorableRange, Selection, Target, Timestamp};
pub use restore::RestoreSummary;
pub use undo::{ExpiredLeases, UndoOutcome, UndoPlan};
pub use verify::Verification;
