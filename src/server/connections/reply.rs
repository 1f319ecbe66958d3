//! Building blocks of responses: status, body and plain pages.

mod body;
mod page;
mod response;
mod status;

pub use body::{Body, BodyPart};
pub use norn_grpc::call::message::{
    PREFIX_BYTES as FRAME_HEAD_BYTES, framed, message_lengths as frame_lengths,
    prefix as frame_head,
};
pub use page::{JSON, PLAIN, page};
pub use response::grpc_response;
pub use status::Status;
