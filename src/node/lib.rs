//! The whole server as one state machine: raft, apply, leases, members, alarms, reads and watchers.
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

mod alarms;
mod apply;
mod auth;
mod backend;
mod background;
mod boot;
mod boot_error;
mod calls;
mod chunked_range;
mod command;
mod compat;
mod config;
mod convert;
mod cost;
mod counters;
mod dispatch;
mod dropped;
mod error;
mod failover;
mod health;
mod host;
mod ids;
mod image;
mod input;
mod inspect;
mod journal;
mod layout;
mod leases;
mod lessor;
mod limits;
mod liveness;
mod log;
mod members;
mod membership;
mod node;
mod outbox;
mod pacing;
mod peer_filter;
mod readers;
mod reads;
mod repair;
mod request_ids;
mod request_rate;
mod resource_usage;
mod snapshot;
mod state;
mod time;
mod turn;
mod versions;
mod watch;
mod wire;

pub use auth::{AuthCall, AuthRequest, Credentials};
pub use backend::BackendError;
pub use boot::{Inspection, RepairSource};
pub use boot_error::BootError;
pub use chunked_range::{ChunkedRange, RangeStep};
pub use command::{Command, CommandError, CommandHeader, OPS};
pub use config::{AutoCompaction, Config, Start, effective_quota};
pub use counters::{Counters, LEASE_TTL_BOUNDS};
pub use error::{Code, Error};
pub use host::{Host, HostEvent, Ports, run_turn};
pub use ids::{CallId, StreamId};
pub use input::{Method, NodeEvent, NodeInput, NodeOutput, Severity};
pub use journal::{AppliedCommand, JournalEvent, KeyChange};
pub use lessor::{LeaseTime, Lessor};
pub use limits::Limits;
pub use members::{ChangeContext, Member, Members, cluster_id, is_peer_url, quorum};
pub use node::{Node, ShortRange, Ticket};
pub use peer_filter::LogOrigin;
pub use reads::long::ReaderGuards;
pub use reads::stream::{RangeStream, StreamStep};
pub use resource_usage::ResourceUsage;
pub use state::index_image::decode_index_image;
pub use time::Time;
pub use versions::{
    CLUSTER_VERSION, ORIGINAL_VERSION_KEY, SERVER_VERSION, parse_version, short_version,
};
pub use watch::limits::{RESPONSES_IN_FLIGHT_MAX, WatchLimits};
pub use watch::part::{WatchAssembler, WatchOutput, WatchPart};
pub use watch::watchers::Watchers;
pub use wire::{Header, Writer};

#[doc(hidden)]
pub use compat::*;

/// A read handle of the disk that can be cloned.
pub trait Reader: norn_storage::DiskRead + Clone {}

impl<T: norn_storage::DiskRead + Clone> Reader for T {}
