//! The context that all subsystems share during a turn: configuration, time, the caller, and the
//! output for the host.

pub(crate) mod counters;
pub(crate) mod dispatch;
pub(crate) mod dropped;
pub(crate) mod journal;
pub(crate) mod pacing;
pub(crate) mod request_ids;
pub(crate) mod request_rate;

use bytes::Bytes;
use norn_raft::{Message, MessageKind};

use crate::auth::Credentials;
use crate::config::Config;
use crate::ids::CallId;
use crate::input::{NodeEvent, NodeInput, NodeOutput, Severity};
use crate::turn::counters::Counters;
use crate::turn::dropped::{DropCounts, DropReason};
use crate::turn::journal::Journal;
use crate::turn::request_ids::RequestIds;
use crate::turn::request_rate::RequestRate;
use crate::{Error, Time};

/// Time without requests after which clients count as idle. The time since the last step is not
/// enough: clients that wait for responses send nothing, and no request can arrive within a turn.
const CLIENT_IDLE_MS: u64 = 100;

/// The current turn. Every subsystem reads the configuration and time from it, and adds its output.
pub(crate) struct Turn {
    pub(crate) config: Config,
    pub(crate) now: Time,
    /// Time of the last input for which a client waits.
    pub(crate) last_request_at: Time,
    pub(crate) request_rate: RequestRate,
    pub(crate) ids: RequestIds,
    /// Credentials of the current call.
    pub(crate) credentials: Credentials,
    pub(crate) out: NodeOutput,
    pub(crate) is_failed: bool,
    /// Whether the node has failed because its log lacks entries that it had acknowledged.
    pub(crate) has_lost_entries: bool,
    pub(crate) counters: Counters,
    pub(crate) journal: Journal,
    pub(crate) drops: DropCounts,
}

impl Turn {
    pub(crate) fn new(config: Config, member: u64, now: Time) -> Turn {
        Turn {
            now,
            last_request_at: Time::default(),
            request_rate: RequestRate::default(),
            ids: RequestIds::new(member, config.unix_ms_at_zero + now.ms, config.seed),
            credentials: Credentials::None,
            out: NodeOutput::default(),
            is_failed: false,
            has_lost_entries: false,
            counters: Counters::default(),
            journal: Journal::default(),
            drops: DropCounts::default(),
            config,
        }
    }

    /// Records the time of an input, and whether it is client activity.
    pub(crate) fn record_input(&mut self, now: Time, input: &NodeInput) {
        self.now = self.now.max(now);

        let requests = count_requests(input);
        if requests > 0 {
            self.last_request_at = self.now;
            self.request_rate.record(self.now, requests as u64);
        }
    }

    /// Whether a client request arrived recently.
    pub(crate) fn has_recent_requests(&self) -> bool {
        self.last_request_at + CLIENT_IDLE_MS >= self.now
    }

    pub(crate) fn reply(&mut self, call_id: CallId, result: Result<Bytes, Error>) {
        self.out.replies.push((call_id, result));
    }

    /// Fails a call. A storage error also stops the node, because its next response could be wrong.
    pub(crate) fn fail_call(&mut self, call_id: CallId, error: Error) {
        if let Error::Storage(reason) = &error
            && !error.is_key_limit()
        {
            self.fail(reason);
        }
        self.reply(call_id, Err(error));
    }

    pub(crate) fn emit(&mut self, event: NodeEvent) {
        self.out.events.push(event);
    }

    pub(crate) fn info(&mut self, text: &'static str, fields: Vec<(&'static str, String)>) {
        self.emit(NodeEvent::Log { level: Severity::Info, text, fields });
    }

    pub(crate) fn warn(&mut self, text: &'static str, fields: Vec<(&'static str, String)>) {
        self.emit(NodeEvent::Log { level: Severity::Warn, text, fields });
    }

    /// Counts a dropped message of a peer, and logs it unless the same reason was logged recently.
    pub(crate) fn log_drop(&mut self, reason: DropReason, message: &Message) {
        let Some(count) = self.drops.count(reason, self.now) else { return };

        let fields = vec![
            ("reason", reason.text().to_owned()),
            ("remote-peer-id", message.from.to_string()),
            ("message-type", format!("{:?}", message.kind)),
            ("count", count.to_string()),
        ];

        // `Unconfirmed` is no reason for a warning: every bootstrap drops a few messages from peers
        // that have not confirmed it yet.
        let level = if reason == DropReason::Unconfirmed { Severity::Info } else { Severity::Warn };
        self.emit(NodeEvent::Log { level, text: "dropped a message from a peer", fields });
    }

    /// Like [`Turn::fail`], and makes later starts refuse the data directory.
    pub(crate) fn fail_with_data_loss(&mut self, reason: &str) {
        self.has_lost_entries = true;
        self.fail(reason);
    }

    /// Stops the node permanently. Acknowledged writes are safe, and no more will be acknowledged.
    pub(crate) fn fail(&mut self, reason: &str) {
        if !self.is_failed {
            self.is_failed = true;
            self.emit(NodeEvent::Failed { reason: reason.to_owned() });
        }
    }
}

/// Number of requests in an input, from clients of this member or of its leader.
fn count_requests(input: &NodeInput) -> usize {
    match input {
        NodeInput::Call { .. } => 1,
        NodeInput::Message(message) if message.kind == MessageKind::App => message.entries.len(),
        _ => 0,
    }
}
