//! The usage that a request, a response or a connection adds to a measurement.
//!
//! A turn serves many requests together, so the CPU time of one cannot be measured. Costs are
//! estimates, rounded from `norn-measure compare`. They only need to rank clients correctly.

use bytes::Bytes;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::top_request::Order;

use crate::routes::Route;
use crate::telemetry::protobuf::{nested_field, nested_fields};
use crate::telemetry::summary::decode;

const READ_NS: u64 = 2_000;
const WRITE_NS: u64 = 5_000;
const BYTE_NS: u64 = 1;
/// For each key that is deleted, or read for sorting or filtering.
const KEY_NS: u64 = 500;
const EVENT_NS: u64 = 100;
const WATCH_NS: u64 = 5_000;
const CONNECTION_NS: u64 = 50_000;
/// For each of bcrypt's 2^cost rounds.
const BCRYPT_ROUND_NS: u64 = 70_000;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(super) requests: u64,
    pub(super) received_bytes: u64,
    pub(super) sent_bytes: u64,
    pub(super) watches_created: u64,
    pub(super) events: u64,
    pub(super) connections_opened: u64,
    pub(super) cost_ns: u64,
}

impl Usage {
    pub(crate) fn of_request(route: Route, message: &[u8], bcrypt_cost: u32) -> Usage {
        let creates_watch = route == Route::Watch && nested_field(message, 1).is_some();
        let base = match route {
            Route::Watch if creates_watch => WATCH_NS,
            Route::Unary(Method::Range) | Route::RangeStream | Route::Watch | Route::KeepAlive => {
                READ_NS
            }
            Route::Authenticate | Route::UserAdd | Route::ChangePassword => {
                BCRYPT_ROUND_NS << bcrypt_cost.min(31)
            }
            _ => WRITE_NS,
        };

        Usage {
            requests: 1,
            received_bytes: message.len() as u64,
            watches_created: u64::from(creates_watch),
            cost_ns: base + message.len() as u64 * BYTE_NS,
            ..Usage::default()
        }
    }

    pub(crate) fn of_sent_bytes(bytes: usize) -> Usage {
        Usage { sent_bytes: bytes as u64, cost_ns: bytes as u64 * BYTE_NS, ..Usage::default() }
    }

    /// `count` is the number of keys in a range, or of deleted keys.
    pub(crate) fn of_response(method: Method, request: &Bytes, bytes: usize, count: i64) -> Usage {
        let mut usage = Usage::of_sent_bytes(bytes);
        if method == Method::DeleteRange || (count > 1 && reads_whole_range(request)) {
            usage.cost_ns += count.unsigned_abs() * KEY_NS;
        }
        usage
    }

    /// The usage of an encoded watch response, and the key of its first event.
    pub(crate) fn of_watch_response(response: &[u8]) -> (Usage, Option<&[u8]>) {
        // Field 11 is `events`. In an event, field 2 is `kv`, whose field 1 is `key`.
        let mut events = nested_fields(response).filter(|(number, _)| *number == 11);
        let first = events.next();

        let mut usage = Usage::of_sent_bytes(response.len());
        usage.events = first.map_or(0, |_| 1 + events.count() as u64);
        usage.cost_ns += usage.events * EVENT_NS;
        (usage, first.and_then(|(_, event)| nested_field(nested_field(event, 2)?, 1)))
    }

    pub(super) fn of_connection() -> Usage {
        Usage { connections_opened: 1, cost_ns: CONNECTION_NS, ..Usage::default() }
    }

    pub(super) fn add(&mut self, other: &Usage) {
        self.requests += other.requests;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.watches_created += other.watches_created;
        self.events += other.events;
        self.connections_opened += other.connections_opened;
        self.cost_ns = self.cost_ns.saturating_add(other.cost_ns);
    }

    pub(super) fn weight(&self, order: Order) -> u64 {
        match order {
            Order::Cost => self.cost_ns,
            Order::Requests => self.requests,
            Order::Bytes => self.received_bytes + self.sent_bytes,
        }
    }
}

/// Whether a range request reads every key in its range, however few it returns.
fn reads_whole_range(request: &Bytes) -> bool {
    decode(request).is_some_and(|range: pb::RangeRequest| {
        let filters = [
            range.min_mod_revision,
            range.max_mod_revision,
            range.min_create_revision,
            range.max_create_revision,
        ];
        range.sort_target != 0
            || range.sort_order() == pb::range_request::SortOrder::Descend
            || filters != [0; 4]
    })
}
