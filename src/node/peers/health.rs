//! The health model: what a member knows about its own condition and its followers', and what it
//! does about it.
//!
//! ```text
//!   disk, space  measure this member's condition ──┬──> policy ──> resign, raise NOSPACE,
//!   followers    collects the others' reports ─────┘               reject clients, campaign last
//! ```
//!
//! No member infers another's condition. A follower reports its own in every heartbeat response.

mod condition;
mod disk;
mod followers;
mod policy;
mod space;

pub(crate) use condition::{Condition, Report};
pub(crate) use disk::DiskMonitor;

use norn_raft::{Index, Message, MessageKind, NodeId, RawNode};
use serde::{Deserialize, Serialize};

use self::followers::Followers;
use self::policy::Leader;
use self::space::SpaceMonitor;
use crate::Time;
use crate::log::Log;
use crate::peers::failover::Reason;
use crate::peers::liveness::PeerLiveness;
use crate::state::State;
use crate::turn::Turn;

/// Election timeouts between two attempts to resign. Raft abandons a transfer after one timeout,
/// and takes no proposals until then.
const RESIGN_RETRY_TIMEOUTS: u64 = 3;
/// Length of a probation: the election timeouts for which a member counts as slow after it has
/// resigned for a fault that a follower cannot observe well. They double with each resignation, so
/// that elections become rare if the cause affects every leader.
const PROBATION_TIMEOUTS: u64 = 8;
const DOUBLINGS_MAX: u32 = 3;
/// Election timeouts after the end of a probation at which its doubling is reset.
const BACKOFF_RESET_TIMEOUTS: u64 = 1_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Health {
    pub(crate) disk: DiskMonitor,
    pub(crate) space: SpaceMonitor,
    pub(crate) followers: Followers,
    pub(crate) condition: Condition,
    /// Whether the condition is [`Condition::Repairing`] only because the WAL is being replayed.
    is_replaying: bool,
    /// Whether a majority holds other data than this member's store.
    pub(crate) is_contradicted: bool,
    /// Whether part of an append has arrived since the last heartbeat response.
    pub(crate) is_receiving: bool,
    /// The last member that asked for a vote, and until when that is reported to the leader.
    solicited: Option<(NodeId, Time)>,
    next_resignation: Time,
    probation_until: Time,
    doublings: u32,
    /// Whether NOSPACE was active at the last check, and when it may be raised again.
    has_alarm: bool,
    next_alarm: Time,
    /// Until when this member resigns because a snapshot for a follower does not fit on its disk.
    cannot_export_until: Option<Time>,
}

impl Health {
    /// Whether a client's renewal would take effect. No lease may expire otherwise. A renewal may
    /// wait for a blocked disk, and a contradicted member refuses it.
    pub(crate) fn can_renew_leases(&self) -> bool {
        self.disk.blocked_ticks() <= 1 && !self.is_contradicted
    }

    pub(crate) fn campaigns_last(&self) -> bool {
        policy::campaigns_last(self.condition)
    }

    /// Records a peer's vote request or health report. Returns whether a follower has just run out
    /// of space.
    pub(crate) fn observe(&mut self, turn: &Turn, message: &Message) -> bool {
        if matches!(message.kind, MessageKind::PreVote | MessageKind::Vote) {
            // A voter without a leader repeats its request within two election timeouts.
            let until = turn.now + 2 * turn.config.election_ms() + turn.config.tick_ms;
            self.solicited = Some((message.from, until));
        }

        self.followers.observe(message)
    }

    /// Makes this leader resign for a while, because another member may have the space for an
    /// export. That is rarely repeated: if no member has the space, leadership must not circulate.
    pub(crate) fn on_export_failed(&mut self, turn: &Turn) {
        let timeout_ms = turn.config.election_ms();
        let is_recent = |until| turn.now.since(until) < BACKOFF_RESET_TIMEOUTS * timeout_ms;
        if !self.cannot_export_until.is_some_and(is_recent) {
            self.cannot_export_until = Some(turn.now + PROBATION_TIMEOUTS * timeout_ms);
        }
    }

    pub(crate) fn serves_clients(&self, turn: &Turn) -> bool {
        let disk = &self.disk;
        let ticks = turn.config.election_ticks;
        !self.is_contradicted
            && policy::serves_clients(disk.lacks_space(turn), disk.blocked_ticks(), ticks)
    }

    pub(crate) fn can_write(&self, turn: &Turn, log: &Log) -> bool {
        let is_hung = policy::is_hung(self.disk.stall_ticks(), turn.config.election_ticks);
        !is_hung && !self.is_wal_full(turn, log)
    }

    fn is_wal_full(&self, turn: &Turn, log: &Log) -> bool {
        self.disk.lacks_space(turn) && log.work.wal_waits_for_space()
    }

    /// What this member adds to a heartbeat response. Resets `is_receiving`, which covers the time
    /// between two reports.
    pub(crate) fn report(&mut self, turn: &Turn, log: &Log, applied: Index) -> Report {
        let is_busy = std::mem::take(&mut self.is_receiving)
            || log.raft.first_unstable() <= log.raft.last_index()
            || log.work.log_batch().is_some()
            || log.work.install.is_some()
            || log.is_apply_backlog_full(turn, applied);

        Report {
            condition: Some(self.condition),
            lacks_space: self.disk.lacks_space(turn),
            is_out_of_space: self.space.is_out(),
            is_low_on_space: self.space.is_low(),
            has_slow_writes: self.disk.has_slow_writes(turn),
            is_solicited: self.solicited.is_some_and(|(candidate, until)| {
                candidate != log.raft.leader() && turn.now < until
            }),
            is_busy,
            is_installing: log.work.install.is_some(),
        }
    }

    /// Sends the leader a report without waiting for its next heartbeat.
    pub(crate) fn report_now(&mut self, turn: &mut Turn, log: &Log, applied: Index) {
        let from = log.raft.id();
        let to = log.raft.leader();
        let term = log.raft.term();
        if log.has_leader() && to != from {
            let mut message =
                Message { from, term, ..Message::new(MessageKind::HeartbeatResp, to) };
            self.report(turn, log, applied).write_to(&mut message);
            turn.out.messages.push(message);
        }
    }

    pub(crate) fn tick(&mut self, turn: &mut Turn, log: &Log, state: &State) {
        self.disk.tick(turn, log, state.applied);
        self.followers.tick(&log.raft);
    }

    /// Updates the estimate of the free space, and returns whether this member has just run out.
    /// This runs in every turn, because under load the reserved space would not last until the next
    /// tick.
    pub(crate) fn check_space(&mut self, turn: &Turn, log: &Log, state: &State) -> bool {
        self.space.update(turn, log, state, self.disk.lacks_space(turn))
    }

    /// Updates the condition. Returns the member for which NOSPACE is to be raised.
    pub(crate) fn assess(
        &mut self,
        turn: &mut Turn,
        log: &Log,
        state: &State,
        liveness: &PeerLiveness,
    ) -> Option<NodeId> {
        // An operator who disarms the alarm has freed space. So forget that the disk was full, and
        // give the followers an election timeout to send new reports before the next alarm.
        let had_alarm = self.has_alarm;
        self.has_alarm = state.alarms.has_no_space();
        if had_alarm && !self.has_alarm {
            self.disk.on_space_freed();
            if self.space.is_out() {
                self.space = SpaceMonitor::default();
            }
            self.next_alarm = turn.now + turn.config.election_ms();
        }

        self.check_space(turn, log, state);
        let awaits_store = self.is_contradicted || log.work.install.is_some();
        let condition = if self.disk.is_full(turn) || self.space.is_out() {
            Condition::Full
        } else if self.disk.is_stalled(turn) {
            Condition::Stalled
        } else if awaits_store || state.applied < state.replay_until {
            Condition::Repairing
        } else if self.disk.is_slow(turn) || turn.now < self.probation_until {
            Condition::Slow
        } else {
            Condition::Healthy
        };

        // The leader treats both alike, but a replay is part of every start, and no fault.
        let is_replaying = condition == Condition::Repairing && !awaits_store;
        if self.condition != condition || self.is_replaying != is_replaying {
            self.condition = condition;
            self.is_replaying = is_replaying;
            let name = if is_replaying {
                "replaying".to_owned()
            } else {
                format!("{condition:?}").to_lowercase()
            };
            turn.info("member condition changed", vec![("condition", name)]);
        }

        if !log.raft.is_leader() || self.has_alarm || turn.now < self.next_alarm {
            return None;
        }
        policy::no_space(&self.leader(turn, log), &self.followers.voters(&log.raft, liveness))
    }

    /// The member whose NOSPACE alarm has outlived the full disks that caused it. etcd exits on a
    /// full disk, and accepts writes again once a quorum has space.
    pub(crate) fn alarm_to_disarm(
        &self,
        turn: &Turn,
        log: &Log,
        state: &State,
        liveness: &PeerLiveness,
    ) -> Option<NodeId> {
        let raft = &log.raft;
        let member = state.alarms.of_full_disks(&state.backend)?;
        // A new leader may not have applied the last change of the alarm yet, so it first waits
        // until it has applied an entry of its own term.
        let is_current = raft.is_leader() && state.applied_term == raft.term();
        let voters = self.followers.voters(raft, liveness);
        (is_current && policy::quorum_has_space(&self.leader(turn, log), &voters)).then_some(member)
    }

    /// Gives up the leadership if the policy says so. Returns the reason.
    pub(crate) fn resign_if_unfit(
        &mut self,
        turn: &mut Turn,
        log: &mut Log,
        liveness: &PeerLiveness,
    ) -> Option<Reason> {
        let leader = self.leader(turn, log);
        let raft = &mut log.raft;
        let is_transferring = !raft.leader_transferee().is_none();
        if !raft.is_leader() || is_transferring || turn.now < self.next_resignation {
            return None;
        }

        let voters = self.followers.voters(raft, liveness);
        let (fault, successor) = policy::resignation(&leader, &voters)?;

        let text = match fault {
            Reason::DiskFull => "transferring the leadership, because the disk is full",
            Reason::DiskStalled => "transferring the leadership, because the disk is stalled",
            Reason::Contradicted => {
                "transferring the leadership, because a majority has other data"
            }
            Reason::DiskSlow => {
                "transferring the leadership, because the disk is slower than peers'"
            }
            _ => "stepping down, because heartbeats arrive but appends do not",
        };
        turn.warn(text, transfer_fields(raft, successor));

        let is_caught_up = voters.iter().any(|voter| voter.id == successor && voter.is_caught_up);
        if is_caught_up && fault != Reason::AppendsLost {
            raft.transfer_leader(successor);
        } else {
            // Step down at once. A transfer would wait for the successor to catch up, which the
            // successor cannot do.
            raft.step_down_for(successor);
        }

        let timeout_ms = turn.config.election_ms();
        self.next_resignation = turn.now + RESIGN_RETRY_TIMEOUTS * timeout_ms;
        // As a follower, this member cannot tell whether these faults persist. So it counts as slow
        // for a probation, which doubles with each resignation.
        if matches!(fault, Reason::AppendsLost | Reason::DiskSlow) {
            if turn.now.since(self.probation_until) > BACKOFF_RESET_TIMEOUTS * timeout_ms {
                self.doublings = 0;
            }
            self.probation_until = turn.now + ((PROBATION_TIMEOUTS * timeout_ms) << self.doublings);
            self.doublings = DOUBLINGS_MAX.min(self.doublings + 1);
        }
        Some(fault)
    }

    /// Transfers the leadership because the server is stopping.
    pub(crate) fn on_shutdown(&self, turn: &mut Turn, raft: &mut RawNode, liveness: &PeerLiveness) {
        let voters = self.followers.voters(raft, liveness);
        if let Some(successor) = policy::successor_at_shutdown(raft.id(), &voters) {
            turn.info("leadership transfer starting", transfer_fields(raft, successor));
            raft.transfer_leader(successor);
        }
    }

    /// This member as the policy sees a leader.
    fn leader(&self, turn: &Turn, log: &Log) -> Leader {
        let is_out_of_space = self.space.is_out();
        let lacks_space = is_out_of_space || self.disk.lacks_space(turn);
        let fault = if lacks_space || self.cannot_export_until.is_some_and(|until| turn.now < until)
        {
            Some(Reason::DiskFull)
        } else if self.disk.is_stalled_as_leader(turn) {
            Some(Reason::DiskStalled)
        } else if self.is_contradicted {
            Some(Reason::Contradicted)
        } else {
            self.disk.is_slow(turn).then_some(Reason::DiskSlow)
        };

        let disk = &self.disk;
        let is_wal_full = self.is_wal_full(turn, log);
        let votes_late = fault == Some(Reason::DiskStalled) && disk.has_slow_writes(turn);
        Leader {
            id: log.raft.id(),
            fault,
            is_out_of_space,
            is_low_on_space: self.space.is_low(),
            is_blocked: disk.is_blocked(turn) || is_wal_full || votes_late,
            has_timed_out: disk.has_timed_out(turn) || is_wal_full,
            is_on_probation: turn.now < self.probation_until,
        }
    }
}

fn transfer_fields(raft: &RawNode, successor: NodeId) -> Vec<(&'static str, String)> {
    let local = raft.id().to_string();
    let successor = successor.to_string();
    vec![("local-member-id", local), ("transferee-member-id", successor)]
}
