//! The public methods of [large reads](crate::large_reads) that need the whole node.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use norn_storage::revlog::Table;
use prost::Message as _;

use crate::large_reads::{LargeRange, RangeStep, RangeStream, StreamStep, at_once_limits};
use crate::{AuthCall, CallId, Error, Method, Node};

/// Bytes of the tag and the length that precede a key in a response.
const KEY_PREFIX_BYTES: usize = 4;

impl LargeRange {
    /// Runs one bounded step between two turns. An error ends the response.
    pub fn next(&mut self, node: &Node) -> Result<RangeStep, Error> {
        self.step(&node.state.view())
    }

    /// Reads the whole response in one pass, before any step. `None` if it has more than about a
    /// thousand keys or `bytes_max` of values, or if it [would block](Self::would_block).
    pub fn try_read_all(&mut self, node: &Node, bytes_max: usize) -> Result<Option<Bytes>, Error> {
        self.read_at_once(&node.state.view(), at_once_limits(bytes_max))
    }

    /// An estimate of the memory that the steps will take to sort the response.
    pub fn sort_bytes(&self, node: &Node) -> usize {
        self.estimate_sort_bytes(&node.state.view())
    }
}

impl RangeStream {
    /// Runs one bounded step. An error ends the stream.
    pub fn next(&mut self, node: &Node) -> Result<StreamStep, Error> {
        self.step(&node.state.view(), node.turn.config.request_bytes_max)
    }
}

impl Node {
    /// An estimate of the part of a call's response that grows with the state, and that a turn
    /// builds as a whole. Key-value pairs do not count, because they are read in chunks.
    pub fn whole_response_bytes(&self, method: Method, request: &[u8]) -> usize {
        let table_bytes = |table| self.state.backend.log.table(table).bytes() as usize;

        match method {
            Method::LeaseTimeToLive => match pb::LeaseTimeToLiveRequest::decode(request) {
                Ok(request) if request.keys => {
                    let (keys, bytes) = self.state.lessor.key_sizes(request.id);
                    keys * KEY_PREFIX_BYTES + bytes
                }
                _ => 0,
            },
            Method::LeaseLeases => table_bytes(Table::Lease),
            Method::Alarm | Method::Status => table_bytes(Table::Alarm),
            Method::MemberList
            | Method::MemberAdd
            | Method::MemberRemove
            | Method::MemberUpdate => table_bytes(Table::Members),
            Method::Auth(AuthCall::UserGet | AuthCall::UserList) => table_bytes(Table::AuthUsers),
            Method::Auth(AuthCall::RoleGet | AuthCall::RoleList) => table_bytes(Table::AuthRoles),
            _ => 0,
        }
    }

    /// Calls whose [`LargeRange`] were dropped between the last two turns. The last turn depended
    /// only on these and on its inputs.
    pub fn finished_ranges(&self) -> &[CallId] {
        self.large_reads.finished_calls()
    }
}
