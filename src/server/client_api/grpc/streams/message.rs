//! Decodes the messages of a streaming call.

use bytes::Bytes;
use norn_node::Code;
use prost::Message;

use crate::connections::reply::Status;

/// Decodes a stream message. The error message is grpc-go's for streams, which differs from that
/// for unary calls.
///
/// # Errors
/// The bytes are not a valid message.
pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| {
        let text = format!("grpc: failed to unmarshal the received message: {error}");
        Status::new(Code::Internal, text)
    })
}

/// Checks that a message can be decoded, and returns its bytes. Callers that decode it later cannot
/// fail.
///
/// # Errors
/// The bytes are not a valid message.
pub(crate) fn validate_message<M: Message + Default>(message: Bytes) -> Result<Bytes, Status> {
    decode::<M>(message.clone()).map(|_| message)
}
