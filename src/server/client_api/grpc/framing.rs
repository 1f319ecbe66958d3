//! The size limit of a client's messages.

use crate::connections::compression::Compression;
pub(crate) use crate::connections::grpc_frames::{MessageReader, check_len};
use crate::event_loop::Core;

/// Bytes allowed above `--max-request-bytes` for the encoding of a message. The value is etcd's.
const OVERHEAD_BYTES: usize = 512 << 10;

/// Size of the largest message that a client may send, in bytes.
pub(crate) fn message_bytes_max(core: &Core) -> usize {
    core.with_node(|node| node.config().request_bytes_max) + OVERHEAD_BYTES
}

impl MessageReader {
    pub(crate) fn new(core: &Core, compression: Compression) -> MessageReader {
        MessageReader::with_limit(message_bytes_max(core), compression)
    }
}
