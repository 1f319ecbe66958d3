//! The machines: their disks and clocks, and the start and the end of their processes.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_harness::clock::Clock;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::monitors::{Moment, RaftMonitors};
use norn_harness::record::EventKind;
use norn_raft::{EntryKind, HardState, Index, NodeId, RawNode, Term};
use norn_replica::Error;
use norn_replica::member::{
    FinishedJob, Identity, Job, Member, MemberStatus, Peer, PeerMessage, Request,
};
use norn_storage::{DiskQueue, MemDisk};

use super::{Event, Phase, World};
use crate::model::Release;

const NO_ERROR: &str = "A member stops only if its disk fails, or if it was removed.";
const KEEPS_VOTES: &str = "A vote that was sent survives a power loss.";
const KNOWS_CHANGES: &str = "A restarted member is at most one change of the members behind.";

pub(super) struct Machine {
    pub(super) role: Role,
    /// The program with which it starts next.
    pub(super) release: Release,
    pub(super) has_run_newest: bool,
    pub(super) process: Option<Process>,
    /// The number of starts.
    pub(super) life: u64,
    pub(super) down_since_us: u64,
    pub(super) disk: MemDisk,
    pub(super) disk_stalled_until_us: u64,
    /// Whether its disk is full, or fails a sync.
    pub(super) has_failing_disk: bool,
    /// The time that its next commands or queries take beyond the usual one.
    pub(super) slow_call_us: u64,
    clock: Clock,
    /// The time at which the clock has shown its offset.
    clock_set_at_us: u64,
    /// The latest members that this one has applied, and its applied index then.
    pub(super) known_members: (Index, Vec<MemberStatus>),
    /// The highest index that its log has ever had.
    pub(super) highest_index: Index,
    /// The last vote that it has sent: the term and the candidate.
    pub(super) vote: (Term, NodeId),
}

/// What the operator wants of a machine.
#[derive(Clone, Debug)]
pub(super) enum Role {
    Unused,
    /// It waits for the group's admission.
    Joining,
    /// It has not yet created its files, or has lost the power while it did.
    Admitted {
        identity: Identity,
        has_tried: bool,
    },
    Member(NodeId),
    /// Its removal was asked for. It runs until it learns of that.
    Removed {
        has_exited: bool,
    },
}

pub(super) struct Process {
    pub(super) member: Member<Token>,
    pub(super) inbox: Vec<Input>,
    pub(super) next_turn_us: Option<u64>,
    pub(super) paused_until_us: u64,
    pub(super) release: Release,
    /// The job that has the state, and the one in the background.
    pub(super) jobs: [Option<Job>; 2],
    pub(super) finished_jobs: Vec<FinishedJob>,
    pub(super) monitors: RaftMonitors,
    /// The turn in which each waiting query has arrived. `None` during that turn.
    pub(super) queries: BTreeMap<Token, Option<Moment>>,
    /// The disk's queues whose first batch has its completion scheduled.
    pub(super) busy_queues: Vec<DiskQueue>,
    /// The position at which the state was last compared with the model's.
    pub(super) checked_position: Option<u64>,
    /// The applied index when the members have changed, until that index moves. It moves only at
    /// the end of a batch.
    pub(super) members_changed_at: Option<Index>,
}

pub(super) enum Input {
    Message { id: u64, from: Peer, to: NodeId, message: Box<PeerMessage> },
    Request(Token, Request),
    Stop,
    Stranger,
}

/// One attempt of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Token {
    pub(super) call: usize,
    pub(super) attempt: u64,
    pub(super) node: usize,
    /// The group's position when the attempt was sent.
    pub(super) position: u64,
}

pub(super) fn address_of(node: usize) -> String {
    format!("n{}", node + 1)
}

pub(super) fn node_at(address: &str) -> usize {
    address[1..].parse::<usize>().expect("the simulation has made this address") - 1
}

impl Machine {
    pub(super) fn new(release: Release) -> Machine {
        Machine {
            release,
            has_run_newest: false,
            role: Role::Unused,
            process: None,
            life: 0,
            down_since_us: 0,
            disk: MemDisk::new(),
            disk_stalled_until_us: 0,
            has_failing_disk: false,
            slow_call_us: 0,
            clock: Clock { offset_ms: 0, ppm: 0 },
            clock_set_at_us: 0,
            known_members: Default::default(),
            highest_index: Index::ZERO,
            vote: Default::default(),
        }
    }

    pub(super) fn member(&self) -> Option<&Member<Token>> {
        self.process.as_ref().map(|process| &process.member)
    }

    /// Either fault would need a rare election afterwards to do its harm.
    fn check_recovery(&self, raft: &RawNode) -> CheckResult {
        let HardState { term, vote, commit } = raft.status().hard_state;

        let (voted_term, candidate) = self.vote;
        if term < voted_term || (term == voted_term && !candidate.is_none() && vote != candidate) {
            let detail = format!("the vote for {candidate} in term {voted_term} is lost");
            return Err(Failure::new(KEEPS_VOTES, detail));
        }

        let uncommitted =
            (commit.0 + 1..=raft.last_index().0).filter_map(|at| raft.entry(Index(at)));
        let changes = uncommitted.filter(|entry| entry.kind != EntryKind::Normal).count();
        if changes > 1 {
            return Err(Failure::new(KNOWS_CHANGES, format!("{changes} count as uncommitted")));
        }
        Ok(())
    }

    pub(super) fn set_clock_rate(&mut self, now_us: u64, ppm: i64) {
        self.clock = Clock { offset_ms: self.clock.ms_at(now_us - self.clock_set_at_us), ppm };
        self.clock_set_at_us = now_us;
    }
}

impl World<'_> {
    pub(super) fn local_time(&self, node: usize) -> Duration {
        let Machine { clock, clock_set_at_us, .. } = self.machines[node];

        Duration::from_millis(clock.ms_at(self.now_us - clock_set_at_us)) * self.plan.time_scale
    }

    /// The first time at which a machine's clock shows `local`.
    pub(super) fn time_of(&self, node: usize, local: Duration) -> u64 {
        let Machine { clock, clock_set_at_us, .. } = self.machines[node];

        clock_set_at_us + clock.sim_time_of((local / self.plan.time_scale).as_millis() as u64)
    }

    pub(super) fn position_of(&self, node: usize) -> Option<u64> {
        Some(self.machines[node].member()?.position())
    }

    pub(super) fn start(&mut self, node: usize) -> CheckResult {
        let machine = &mut self.machines[node];
        let has_member = matches!(
            machine.role,
            Role::Admitted { .. } | Role::Member(_) | Role::Removed { has_exited: false }
        );
        if machine.process.is_some() || !has_member {
            return Ok(());
        }

        // A monotonic clock begins anywhere.
        machine.clock.offset_ms = self.rng.below(1_000_000);
        machine.clock_set_at_us = self.now_us;
        machine.life += 1;

        // Without its first member, there would be no group to join.
        let may_fail = self.phase == Phase::Faults && self.now_us > 0;
        if may_fail && self.rng.chance_permille(self.plan.power_cut_permille) {
            machine.disk.freeze_at_sync(self.rng.between(1, 8));
        }

        match self.open(node) {
            Ok(member) => {
                self.machines[node].check_recovery(member.raft())?;
                self.on_started(node, member);

                // A snapshot may have become durable just before the process ended.
                self.on_members_changed(node)?;
            }
            Err(Error::NoMember) if matches!(self.machines[node].role, Role::Admitted { .. }) => {
                self.begin_join(node);
            }
            Err(error) => self.on_error(node, &error)?,
        }
        Ok(())
    }

    fn open(&mut self, node: usize) -> Result<Member<Token>, Error> {
        let mut settings = self.plan.settings.clone();
        settings.replica.seed = self.rng.next();

        let now = self.local_time(node);
        let Machine { role, disk, release, .. } = &mut self.machines[node];
        let program = self.releases.programs[*release].clone();
        disk.defer(false);

        match role {
            Role::Admitted { identity, has_tried: has_tried @ false } => {
                *has_tried = true;
                Member::create(disk, program, identity, settings, now)
            }
            _ => Member::open(disk, program, settings, now),
        }
    }

    fn on_started(&mut self, node: usize, member: Member<Token>) {
        let machine = &mut self.machines[node];
        machine.disk.defer(true);
        machine.has_run_newest |= machine.release == self.releases.newest();

        if let Role::Admitted { .. } = machine.role {
            machine.role = Role::Member(member.identity().member.id);
        }

        machine.process = Some(Process {
            member,
            inbox: Vec::new(),
            next_turn_us: None,
            paused_until_us: 0,
            release: machine.release,
            jobs: [None, None],
            finished_jobs: Vec::new(),
            monitors: RaftMonitors::default(),
            queries: BTreeMap::new(),
            busy_queues: Vec::new(),
            checked_position: None,
            members_changed_at: None,
        });

        let life = machine.life;
        self.record(EventKind::Start { node, life });
        self.wake(node, self.now_us);
    }

    /// A restart after any other error than these would hide a bug.
    pub(super) fn on_error(&mut self, node: usize, error: &Error) -> CheckResult {
        let machine = &mut self.machines[node];
        let down_us = self.rng.heavy_tailed(300_000);

        if let (Error::Removed, Role::Removed { has_exited }) = (error, &mut machine.role) {
            *has_exited = true;
            machine.process = None;
            machine.down_since_us = self.now_us;
            self.record(EventKind::End { node });
        } else if machine.disk.is_frozen() {
            self.crash(node, true, down_us);
        } else if let Error::NewerVersion { .. } = error {
            self.on_old_program(node, error)?;
        } else if let Error::Diverged(difference) = error {
            self.on_difference(format!("{} stops: {difference}", address_of(node)))?;
        } else if self.trial.expects_error(node, error) {
            self.record_with_detail(EventKind::Failed { node }, || error.to_string());
            self.phase = Phase::Done;
            self.check_stays_stopped(node)?;
        } else if machine.has_failing_disk && matches!(error, Error::Disk(_) | Error::Wal(_)) {
            self.record_with_detail(EventKind::Failed { node }, || error.to_string());
            self.crash(node, false, down_us);
        } else {
            return Err(Failure::new(NO_ERROR, format!("{}: {error}", address_of(node))));
        }
        Ok(())
    }

    /// Ends a process, and starts it again after `down_us`.
    pub(super) fn crash(&mut self, node: usize, power: bool, down_us: u64) {
        let machine = &mut self.machines[node];
        machine.has_failing_disk = false;
        machine.disk.cancel_sync_failure();
        machine.disk.limit_bytes(None);

        if machine.process.take().is_some() {
            machine.down_since_us = self.now_us;
        }

        if power {
            machine.disk.crash(self.rng.next());
        } else {
            machine.disk.kill(self.rng.next());
        }

        self.record(EventKind::Crash { node, power });
        self.schedule(down_us, Event::Start { node });
    }
}
