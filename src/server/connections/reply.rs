//! Building blocks of responses: status, body and plain pages.

mod body;
mod page;
mod response;
mod status;

pub use body::{Body, Part};
pub use norn_grpc::call::message::{
    HEAD_BYTES as FRAME_HEAD_BYTES, framed, head as frame_head, lengths as frame_lengths,
};
pub use page::{JSON, PLAIN, page};
pub use response::response;
pub use status::Status;
