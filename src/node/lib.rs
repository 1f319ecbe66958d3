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
//! A member of its own, on a simulated disk and clock, serves a put:
//!
//! ```
//! use bytes::Bytes;
//! use norn_node::{CallId, Config, Credentials, Error, Host, Method, Node, NodeEvent, NodeInput};
//! use norn_node::{Ports, StreamId, Time};
//! use norn_proto::etcdserverpb::{PutRequest, PutResponse};
//! use prost::Message as _;
//!
//! #[derive(Default)]
//! struct Replies(Vec<Result<Bytes, Error>>);
//!
//! impl Ports for Replies {
//!     fn reply(&mut self, _: CallId, result: Result<Bytes, Error>) {
//!         self.0.push(result);
//!     }
//!     // This member has no peers, no watchers and no operator.
//!     fn send(&mut self, _: Vec<norn_raft::Message>) {}
//!     fn watch(&mut self, _: StreamId, _: Bytes) {}
//!     fn event(&mut self, _: NodeEvent) {}
//! }
//!
//! let (mut disk, mut now) = (norn_storage::MemDisk::new(), Time::from_ms(1));
//! let (reader, config) = (disk.clone(), Config::new("a", "http://localhost:2380"));
//! let node = Node::open(&mut disk, reader, config, now)?;
//! let (mut host, mut replies) = (Host::new(node, disk), Replies::default());
//! // Each turn returns the time of the next.
//! while !host.node().raft().is_leader() {
//!     now = host.run_turn(now, [], &mut replies);
//! }
//!
//! let put = PutRequest { key: "greeting".into(), value: "hello".into(), ..Default::default() };
//! let (body, credentials) = (put.encode_to_vec().into(), Credentials::None);
//! let mut call = Some(NodeInput::Call { id: CallId(1), method: Method::Put, body, credentials });
//! while replies.0.is_empty() {
//!     now = host.run_turn(now, call.take(), &mut replies);
//! }
//! assert_eq!(PutResponse::decode(replies.0.remove(0)?)?.header.unwrap().revision, 2);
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
mod chunked_range;
mod chunked_reads;
mod command;
mod compat;
mod config;
mod encoding;
mod error;
mod host;
mod ids;
mod input;
mod key_limit;
mod leases;
mod log;
mod members;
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

pub use auth::{AuthCall, AuthRequest, Credentials};
pub use backend::BackendError;
pub use boot::{Inspection, RepairSource};
pub use calls::key_limits::PrefixUsage;
pub use chunked_range::stream::{RangeStream, StreamStep};
pub use chunked_range::{ChunkedRange, RangeStep};
pub use chunked_reads::ReaderGuards;
pub use command::{Command, CommandError, CommandHeader, OPS};
pub use config::layout::LINEAGE_FILE;
pub use config::limits::Limits;
pub use config::{AutoCompaction, Config, Start, effective_quota};
pub use encoding::wire::{Header, Writer};
pub use error::boot::BootError;
pub use error::{Code, Error};
pub use host::{Host, HostEvent, Ports, run_turn};
pub use ids::{CallId, StreamId};
pub use input::{
    EXPORT_IN_PARTS, ExportPart, JoinRequest, Method, NodeEvent, NodeInput, NodeOutput, Severity,
};
pub use key_limit::{KeyLimit, ParseKeyLimitError};
pub use members::generated_id::{generate_member_id, is_generated_member_id};
pub use members::{ChangeContext, Member, Members, cluster_id, is_peer_url, quorum};
pub use node::resource_usage::ResourceUsage;
pub use node::{Node, ShortRange, Ticket};
pub use peers::filter::LogOrigin;
pub use reconfiguration::join::{JoinRefusal, JoinStep};
pub use state::index_image::decode_index_image;
pub use state::lessor::{LeaseTime, Lessor};
pub use time::Time;
pub use turn::counters::{Counters, LEASE_TTL_BOUNDS};
pub use turn::journal::{AppliedCommand, JournalEvent, KeyChange};
pub use versions::{
    CLUSTER_VERSION, ORIGINAL_VERSION_KEY, SERVER_VERSION, parse_version, short_version,
};
pub use watch::limits::{RESPONSES_IN_FLIGHT_MAX, WatchLimits};
pub use watch::part::{WatchAssembler, WatchOutput, WatchPart};
pub use watch::watchers::Watchers;

#[doc(hidden)]
pub use compat::*;

/// A read handle of the disk that can be cloned.
pub trait Reader: norn_storage::DiskRead + Clone {}

impl<T: norn_storage::DiskRead + Clone> Reader for T {}
