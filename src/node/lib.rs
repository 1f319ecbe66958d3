//! A member as one state machine: raft, apply, leases, members, alarms, reads and watchers.
//!
//! ```text
//!            NodeInput                                     NodeOutput
//!   calls ─────────────┐                          ┌──> disk batches (submit first)
//!   peer messages ─────┤                          ├──> messages to members
//!   disk completions ──┼──> step ... ready ───────┼──> replies
//!   watch requests ────┤      ^          │        ├──> watch responses
//!   time ──────────────┘      │          v        └──> events for adapters and operators
//!                             └──── advance(ticket)
//! ```
//!
//! A member of its own, on a simulated disk and clock, serves a put and a get. A turn reads only
//! small responses. The host reads the large ones between turns, so that they delay no other
//! request.
//!
//! ```
//! use std::collections::BTreeMap;
//!
//! use bytes::Bytes;
//! use norn_node::{CallId, Config, Credentials, Error, Host, LargeRange, Method, Node, NodeEvent};
//! use norn_node::{NodeInput, Ports, RangeStep, StreamId, Time, WatchPart};
//! use norn_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
//! use prost::Message;
//!
//! #[derive(Default)]
//! struct Responses {
//!     complete: BTreeMap<CallId, Result<Bytes, Error>>,
//!     large: BTreeMap<CallId, LargeRange>,
//! }
//!
//! impl Ports for Responses {
//!     fn reply(&mut self, id: CallId, result: Result<Bytes, Error>) {
//!         self.complete.insert(id, result);
//!     }
//!
//!     fn range(&mut self, id: CallId, range: LargeRange) {
//!         self.large.insert(id, range);
//!     }
//!
//!     // This member has no peers, no watchers and no operator.
//!     fn send(&mut self, _: Vec<norn_raft::Message>) {}
//!     fn watch(&mut self, _: StreamId, _: Bytes) {}
//!     fn watch_part(&mut self, _: StreamId, _: WatchPart) {}
//!     fn export_part(&mut self, _: norn_storage::FileName, _: norn_node::ExportPart) {}
//!     fn event(&mut self, _: NodeEvent) {}
//! }
//!
//! fn call(id: CallId, method: Method, request: &impl Message) -> NodeInput {
//!     let body = request.encode_to_vec().into();
//!     NodeInput::Call { id, method, body, credentials: Credentials::None }
//! }
//!
//! let mut disk = norn_storage::MemDisk::new();
//! let reader = disk.reader();
//! let config = Config::new("a", "http://localhost:2380");
//! let mut now = Time::from_ms(1);
//! let node = Node::open(&mut disk, reader, config, now)?;
//!
//! // Each turn returns the time of the next.
//! let mut host = Host::new(node, disk);
//! let mut responses = Responses::default();
//! while !host.node().is_leader() {
//!     now = host.run_turn(now, [], &mut responses);
//! }
//!
//! // The response to a put is small, so it comes complete.
//! let value = Bytes::from(vec![7; 1 << 20]);
//! let put = PutRequest { key: "k".into(), value: value.clone(), ..Default::default() };
//! let mut input = Some(call(CallId(1), Method::Put, &put));
//! while responses.complete.is_empty() {
//!     now = host.run_turn(now, input.take(), &mut responses);
//! }
//! let reply = responses.complete.remove(&CallId(1)).unwrap()?;
//! assert_eq!(PutResponse::decode(reply)?.header.unwrap().revision, 2);
//!
//! // The value is too large for a turn, so the get yields a reader.
//! let get = RangeRequest { key: "k".into(), ..Default::default() };
//! let mut input = Some(call(CallId(2), Method::Range, &get));
//! while responses.large.is_empty() {
//!     now = host.run_turn(now, input.take(), &mut responses);
//! }
//!
//! // A server runs turns between these steps, and sends each chunk to its client.
//! let mut range = responses.large.remove(&CallId(2)).unwrap();
//! let mut reply = Vec::new();
//! loop {
//!     match range.next(host.node())? {
//!         RangeStep::Pending | RangeStep::Length(_) => {}
//!         RangeStep::Bytes(chunk) => reply.extend_from_slice(&chunk),
//!         RangeStep::Done => break,
//!     }
//! }
//! assert_eq!(RangeResponse::decode(&reply[..])?.kvs[0].value, value);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Calling order: [`Node::step_input`] any number of times, [`Node::poll_ready`], process the
//! [`NodeOutput`] from top to bottom, then [`Node::advance`] with its ticket. Any other order
//! panics. [`Host`] implements this loop.
//!
//! Durable before visible: an acknowledgement, a vote or a reply leaves the node only after the
//! disk batch that it depends on has completed and that completion has come back as an input.
//! Everything in an output may be sent at once.
//!
//! Subsystems: the log, the state, pending calls and others. Each owns its fields, borrows what it
//! needs from the others, and adds to the output. Only `node` knows them all, and its
//! `take_turn` shows the order in which they run.
//!
//! Deterministic: the same inputs give the same outputs. Neither this crate nor those below it use
//! a clock, thread, socket, file or random source.

mod apply;
mod auth;
mod backend;
mod background;
mod boot;
mod calls;
mod command;
mod config;
mod encoding;
mod error;
mod host;
mod ids;
mod input;
mod key_limit;
mod large_reads;
mod leases;
mod log;
mod marker;
mod members;
mod method;
mod node;
mod peers;
mod reads;
mod reconfiguration;
mod snapshot;
mod state;
mod time;
mod turn;
mod versions;
mod watch;

#[doc(hidden)]
pub use auth::insert_permission;
pub use auth::{AuthCall, AuthRequest, Credentials};
pub use boot::{
    ETCD_GUARD_FILE, Inspection, RepairSource, keep_etcd_out, mark_as_removed,
    quarantine_if_removed, salvage_terms,
};
pub use calls::key_limits::PrefixUsage;
pub use command::{Command, CommandError, CommandHeader, OPS};
pub use config::layout::LINEAGE_FILE;
pub use config::limits::Limits;
pub use config::{AutoCompaction, Config, Start, effective_quota};
pub use encoding::nested_txn::{
    APPLY_STACK_BYTES, TXN_DEPTH_MAX, decode_txn_request, decode_txn_response,
};
pub use encoding::wire::{Header, Writer};
pub use error::boot::BootError;
pub use error::{Code, Error};
pub use host::{Host, HostEvent, Ports, run_turn};
pub use ids::{CallId, StreamId};
pub use input::{
    EXPORT_IN_PARTS, ExportPart, JoinRequest, NodeEvent, NodeInput, NodeOutput, Severity,
};
pub use key_limit::{KeyLimit, ParseKeyLimitError};
pub use large_reads::{LargeRange, RangeStep, RangeStream, ReaderGuards, StreamStep};
pub use members::generated_id::{generate_member_id, is_generated_member_id};
pub use members::{ChangeContext, Member, Members, cluster_id, is_peer_url, quorum};
pub use method::Method;
pub use node::resource_usage::ResourceUsage;
pub use node::{Node, ShortRange, Ticket};
pub use peers::filter::LogOrigin;
pub use reconfiguration::join::{JoinRefusal, JoinStep};
pub use snapshot::history::{lineage_kept_by_etcd, lineage_of_database, terms_of_database};
pub use state::index_image::decode_index_image;
pub use state::lessor::{LeaseTime, Lessor};
pub use state::terms::Terms;
pub use time::Time;
pub use turn::counters::{Counters, LEASE_TTL_BOUNDS};
pub use turn::journal::{AppliedCommand, JournalEvent, KeyChange};
pub use versions::{
    CLUSTER_VERSION, ORIGINAL_VERSION_KEY, SERVER_VERSION, parse_version, short_version,
};
pub use watch::limits::{RESPONSES_IN_FLIGHT_MAX, WatchLimits};
pub use watch::part::{WatchAssembler, WatchOutput, WatchPart};
pub use watch::watchers::Watchers;

/// Whether this build of the node runs its debug assertions.
pub const HAS_DEBUG_ASSERTIONS: bool = cfg!(debug_assertions);
