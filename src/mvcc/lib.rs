//! The revisioned key space: every change makes a new revision, and until compacted, any revision
//! can be read.
//!
//! ```text
//!   revision   1        2           3            4            5 (txn)
//!   change     empty    put a=1     put b=1      delete a     put a=2 (5.0), put c=1 (5.1)
//! ```
//!
//! A [`Store`] holds the *key index* (each key's revisions, grouped into generations from creation
//! to deletion) and the current and compacted revisions. Values live behind the [`Values`] trait,
//! addressed by [`Revision`]. They are stored as etcd's `mvccpb.KeyValue`, which is also the wire
//! format, so a range response is copied from the log without decoding.
//!
//! ```
//! use norn_mvcc::{Error, KeyRange, KeyValue, MemoryValues, RangeRequest, Store};
//!
//! let mut store = Store::new();
//! let mut values = MemoryValues::default();
//! for colour in ["red", "blue"] {
//!     let mut txn = store.write();
//!     txn.put("colour".into(), colour.into(), 0);
//!     // A server appends these to its log, and sends them to watchers.
//!     for change in txn.finish() {
//!         values.insert(change.revision, change.tombstone, change.record);
//!     }
//! }
//!
//! let at = |revision| RangeRequest { revision, ..RangeRequest::for_range(KeyRange::all()) };
//! let old = store.range(&values, &at(2)).unwrap();
//! assert_eq!(KeyValue::decode(&old.kvs[0]).unwrap().value, "red");
//!
//! // A compaction takes effect at once, and finds the dead records in steps.
//! store.compact(3).unwrap();
//! assert!(matches!(store.range(&values, &at(2)), Err(Error::Compacted)));
//! let mut dead = Vec::new();
//! while store.is_compacting() {
//!     store.compact_step(&values, 1000, &mut |revision| dead.push(revision)).unwrap();
//! }
//! assert!(dead.len() == 1 && values.remove(dead[0]));
//! assert_eq!(store.range(&values, &at(3)).unwrap().count, 1);
//! ```
//!
//! # Invariants
//!
//! - The store uses no clock, thread or file. The same operations give the same revisions, sub
//!   revisions and hash on every member.
//! - The main revision grows by one for each transaction that changes something, the sub revision
//!   by one for each change within it.
//! - A key appears in the index exactly while some revision of it is kept.
//! - Reading below the compacted revision is an error, reading at it is not.
//!
//! Revisions, compaction, HashKV and transactions behave as they do in etcd.

#![warn(missing_docs)]

mod block;
mod branch;
mod compaction;
mod compare;
mod count_deltas;
mod digest;
mod digest_cache;
mod error;
mod hash;
mod history;
mod image;
mod index;
mod key_range;
mod key_value;
mod leases;
mod merge;
mod page_counts;
mod range;
mod range_scan;
mod range_set;
mod revision;
mod store;
mod txn;
mod values;
mod watch;

pub use compare::{Compare, CompareOp, CompareScan, CompareTarget};
pub use error::Error;
pub use hash::{HashScan, KvHash};
#[doc(hidden)]
pub use history::{KeyHistory, KeyMeta, TombstonePolicy};
#[doc(hidden)]
pub use image::IndexEncoder;
#[doc(hidden)]
pub use index::KeyIndex;
pub use key_range::KeyRange;
pub use key_value::{CodecError, KeyValue};
pub use range::{Bounds, RangeRequest, RangeResult, SortOrder, SortTarget};
pub use range_scan::RangeScan;
pub use revision::Revision;
pub use store::{COMPACTION_HASHES_MAX, Change, CompactProgress, Store, WriteTxn};
pub use txn::{
    ApplyError, CheckError, DeferredReads, DeleteRequest, DeleteResult, Op, OpResult, PutRequest,
    PutResult, ResponseReads, TxnRequest, TxnResult, check_txn,
};
pub use values::{MemoryValues, Values};
pub use watch::{Event, events_between};
