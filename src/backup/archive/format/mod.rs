//! Format 1 of an archive: the names of its objects, and their bytes.
//! `docs/reference/file-formats.md` specifies it. Every parser here accepts arbitrary input.

mod auth;
mod defect;
mod envelope;
mod key;
mod manifest;
mod name;
mod pack;
mod segment;

pub(crate) use auth::{AuthRow, AuthState, AuthVersion};
pub use defect::Defect;
pub(crate) use envelope::Digest;
pub(crate) use envelope::digest_of;
pub use envelope::{NONCE_BYTES, OBJECT_BYTES_MAX, open, seal};
pub use key::{InvalidKey, Key};
pub use manifest::Manifest;
pub use name::{Name, SnapshotId};
pub(crate) use pack::PACK_LENGTHS;
pub use pack::Pack;
pub use segment::Segment;
pub(crate) use segment::{
    Changes, ClockPeriod, Header, Lease, Mark, Predecessor, RecordedHash, put_change,
};
