//! The transfer of a revision log as segments.
//!
//! The sender encodes its live revisions and its tables as the segments of a new log. The receiver
//! stores each segment under its final name, so it needs no import and no second copy.
//!
//! ```text
//!   sender     SegmentLayout    computes the length of each segment, without reading a value
//!              SegmentEncoder   yields the bytes of the segments, one after the other
//!              ResendBuffer     retains the bytes that the receiver may lack
//!   both       SegmentList      names the transfer, and has those lengths
//!   receiver   receive_segments stores the bytes, also after an interruption
//!              SegmentLoader    verifies the files, and opens them as a log
//! ```
//!
//! Only the last batch carries the applied index, so an incomplete log has applied nothing.

mod encoder;
mod list;
mod loader;
mod position;
mod receiver;
mod resend_buffer;

pub use encoder::{SegmentEncoder, SegmentLayout};
pub use list::{SegmentList, TransferId};
pub use loader::{LoadedBatch, SegmentLoader};
pub use position::TransferPosition;
pub use receiver::{ReceiverHost, TransferRefusal, receive_segments};
pub use resend_buffer::ResendBuffer;
