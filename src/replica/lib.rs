//! Replicates your own state machine: `norn-raft` joined with the WAL and the snapshot files of
//! `norn-storage`. It has no clock, thread, socket or randomness of its own.
//!
//! Most programs implement [`Service`], and run it with the crate `norn-service`.
//!
//! [`Replica`] is the layer below, for a program with its own transport. It persists before it
//! sends, recovers after a crash, takes and streams snapshots, compacts its log, applies membership
//! changes, and tells when a read is linearizable. You supply the [`StateMachine`], the ticks, a
//! network that may lose messages, and a [`Disk`](norn_storage::Disk):
//! `norn_files::LayeredDisk::plain` for real files, or [`MemDisk`](norn_storage::MemDisk) for a
//! simulation.
//!
//! ```
//! use norn_replica::{Bytes, Event, NodeId, Options, Replica, RestoreError, StateMachine};
//! use norn_storage::MemDisk;
//!
//! /// Appends each command to a text, and returns the new length.
//! #[derive(Default)]
//! struct Text(Vec<u8>);
//!
//! impl StateMachine for Text {
//!     type Output = usize;
//!
//!     fn apply(&mut self, command: &[u8]) -> usize {
//!         self.0.extend(command);
//!         self.0.len()
//!     }
//!
//!     fn save(&self) -> Bytes {
//!         self.0.clone().into()
//!     }
//!
//!     fn restore(snapshot: &[u8]) -> Result<Text, RestoreError> {
//!         Ok(Text(snapshot.to_vec()))
//!     }
//! }
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let mut disk = MemDisk::new();
//!     let options = Options::new(NodeId(1), vec![NodeId(1)], 42);
//!     let mut replica = Replica::<Text>::create(&mut disk, &options)?;
//!     while !replica.raft().is_leader() {
//!         replica.tick();
//!         replica.poll(&mut disk)?;
//!     }
//!
//!     replica.propose("hello".into())?;
//!     assert!(matches!(replica.poll(&mut disk)?[..], [Event::Applied { output: 5, .. }]));
//!
//!     // The command survives a power loss.
//!     disk.crash(7);
//!     let options = Options::new(NodeId(1), vec![NodeId(1)], 43);
//!     let mut replica = Replica::<Text>::open(&mut disk, &options)?;
//!     while replica.state().0 != b"hello" {
//!         replica.tick();
//!         replica.poll(&mut disk)?;
//!     }
//!     Ok(())
//! }
//! ```

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod encoding;
mod error;
mod event;
mod log_writer;
#[doc(hidden)]
pub mod member;
mod options;
mod recovery;
mod replica;
mod service;
mod snapshot;
mod snapshot_files;
mod state_machine;
mod wal_end;

pub use bytes::Bytes;
pub use error::{Difference, Error, RestoreError, TransferError};
pub use event::Event;
pub use norn_raft::{Index, Message, NodeId};
pub use options::Options;
pub use replica::Replica;
pub use service::{Service, Upgrade};
pub use state_machine::StateMachine;
