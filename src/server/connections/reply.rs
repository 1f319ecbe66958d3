//! Building blocks of responses: status, body and plain pages.

mod body;
mod page;
mod response;
mod status;

pub(crate) use body::{Body, BodyPart};
pub(crate) use norn_grpc::call::message::{
    PREFIX_BYTES as FRAME_HEAD_BYTES, framed, message_lengths as frame_lengths,
    prefix as frame_head,
};
pub(crate) use page::page;
pub(crate) use page::{JSON, PLAIN};
pub(crate) use response::grpc_response;
pub(crate) use status::Status;
