//! The end of a run: the healthy group meets one fault, and nothing else happens. Among other
//! faults, no promise of time or of a certain outcome could be checked.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::fault::FaultKind;
use norn_harness::rng::Rng;
use norn_raft::Term;
use norn_replica::Error;
use norn_replica::member::{Batch, Member, PeerMessage, Request, check_is_empty};
use norn_storage::{Disk, DiskOp, DiskRead, FileName, MemDisk};

use super::clients::Purpose;
use super::machines::Token;
use super::{Event, Phase, World};
use crate::plan::{HEARTBEAT_US, Trial};

const HANDS_OVER: &str = "A leader whose disk hangs hands over, in one election.";
const KEEPS_LEADER: &str = "A slow call or a large entry causes no election.";
const HAS_SUCCESSOR: &str = "A leader that is asked to stop hands over first.";
const MISSES_FILES: &str = "A member that has lost files refuses to start, or has its whole log.";
const SEES_ROLLBACK: &str = "A follower that has lost acknowledged entries stops for good.";
const RELEASES: &str = "The results of a silent client expire.";
const ENDS_WAITS: &str = "A wait ends once its answer has changed.";
const WAKES: &str = "A service is woken at its time, also without a client.";
const TAKES_TURNS: &str = "Members do not save their snapshots at the same time.";

/// The time between two steps of a trial.
const STEP_US: u64 = 5 * HEARTBEAT_US;
/// The steps of a trial, which take three seconds.
const STEPS: u64 = 6;
const WAITS: u64 = 8;

#[derive(Default)]
pub(super) struct TrialState {
    /// The member that meets the fault.
    node: usize,
    term: Term,
    steps: u64,
    /// The group's position when the trial began, and at its last step.
    first_position: u64,
    last_position: u64,
    /// The member that has begun a snapshot last.
    saving: Option<usize>,
    /// An earlier copy of that member's disk.
    image: Option<MemDisk>,
    is_rolled_back: bool,
    has_released: bool,
    /// When each connection has delivered its large entry. Two members have one for bulk messages,
    /// and one for all others.
    busy_until_us: BTreeMap<(usize, usize, bool), u64>,
}

impl TrialState {
    pub(super) fn expects_error(&self, node: usize, error: &Error) -> bool {
        self.is_rolled_back && node == self.node && matches!(error, Error::Safety(_))
    }

    pub(super) fn on_batch(&mut self, batch: &Batch<&[u8]>) {
        let mut writes = batch.writes.iter();

        self.has_released |= writes.any(|write| write.first_pending > write.id.sequence);
    }
}

impl World<'_> {
    pub(super) fn begin_trial(&mut self) -> CheckResult {
        let members = self.member_nodes().count();
        let is_possible = match self.plan.trial {
            Trial::HungDisk | Trial::RolledBackDirectory => members >= 3,
            Trial::Stop | Trial::NarrowLinks => members >= 2,
            Trial::SilentClients => self.plan.has_short_retention() && self.plan.has_all_sessions(),
            Trial::SlowSnapshots => self.plan.has_timely_links(),
            Trial::SlowCall | Trial::MissingFiles | Trial::Waits | Trial::Recovery => true,
        };

        let leader = self.leader().filter(|leader| self.member_nodes().any(|node| node == *leader));
        let Some(leader) = leader.filter(|_| is_possible) else {
            self.phase = Phase::Done;
            return Ok(());
        };

        self.phase = Phase::Trial;
        self.trial = TrialState {
            node: leader,
            term: self.last_term(),
            first_position: self.model.written_at,
            ..TrialState::default()
        };

        match self.plan.trial {
            Trial::HungDisk => self.stall_disk(leader, 2 * STEPS * STEP_US),
            Trial::SlowCall => self.slow_down_call(leader, (STEPS - 1) * STEP_US),
            Trial::NarrowLinks => self.record_fault(FaultKind::NarrowLinks, None, ""),
            Trial::Stop => self.request_stop(leader),
            Trial::RolledBackDirectory => {
                let follower = self.member_nodes().find(|node| *node != leader);

                self.trial.node = follower.expect("there are three members");
                self.trial.image = Some(self.machines[self.trial.node].disk.snapshot_image());
            }
            Trial::Waits => {
                for wait in 0..WAITS {
                    let rng = Rng::new(self.plan.seed ^ wait << 16);
                    self.begin_query(rng, Purpose::Wait(Default::default()))?;
                }
            }
            Trial::SlowSnapshots => self.begin_backup(Rng::new(self.plan.seed)),
            Trial::MissingFiles | Trial::SilentClients | Trial::Recovery => {}
        }
        self.continue_trial()
    }

    pub(super) fn continue_trial(&mut self) -> CheckResult {
        let step = self.trial.steps;
        if step == STEPS {
            self.phase = Phase::Done;
            return self.check_trial();
        }

        self.trial.steps += 1;
        self.trial.last_position = self.model.position();
        self.schedule(STEP_US, Event::Trial);

        let writes = match self.plan.trial {
            Trial::HungDisk | Trial::SlowCall | Trial::NarrowLinks => true,
            Trial::RolledBackDirectory => step == 0,
            Trial::SilentClients => step == STEPS - 2,
            Trial::Waits => (1..STEPS - 2).contains(&step),
            Trial::Stop | Trial::MissingFiles | Trial::SlowSnapshots | Trial::Recovery => false,
        };

        if writes {
            self.begin_write(Rng::new(self.plan.seed ^ step << 8))?;
        }
        if step == STEPS / 2 {
            self.roll_back();
        }
        Ok(())
    }

    /// The time for which a message waits behind a large one.
    pub(super) fn wait_for_link(&mut self, from: usize, to: usize, message: &PeerMessage) -> u64 {
        if self.phase != Phase::Trial || self.plan.trial != Trial::NarrowLinks {
            return 0;
        }

        let connection = (from, to, message.is_bulk());
        let busy_until_us = &mut self.trial.busy_until_us;

        if matches!(message, PeerMessage::Raft(raft) if !raft.entries.is_empty()) {
            busy_until_us.entry(connection).or_insert(self.now_us + (STEPS - 1) * STEP_US);
        }
        busy_until_us.get(&connection).map_or(0, |until_us| until_us.saturating_sub(self.now_us))
    }

    /// Returns the time that the snapshot takes beyond the usual one.
    pub(super) fn on_snapshot_begun(&mut self, node: usize) -> Result<u64, Failure> {
        if self.phase != Phase::Trial || self.plan.trial != Trial::SlowSnapshots {
            return Ok(0);
        }

        let is_saving = |other: &usize| {
            self.machines[*other].process.as_ref().is_some_and(|own| own.jobs[1].is_some())
        };
        if let Some(other) = self.trial.saving.replace(node).filter(is_saving) {
            let detail = format!("n{} begins while n{} has not ended", node + 1, other + 1);
            return Err(Failure::new(TAKES_TURNS, detail));
        }
        Ok(STEP_US / 2)
    }

    /// A change in the last step may still be on its way to a client.
    fn check_waits(&self) -> CheckResult {
        for call in self.clients.open_calls.iter().map(|call| &self.clients.calls[*call]) {
            let (Request::Wait(query, seen), Purpose::Wait(known)) = (&call.request, &call.purpose)
            else {
                continue;
            };
            let is_at_member = |(_, node)| self.member_nodes().any(|member| member == node);

            let position = self.trial.last_position;
            if seen.position <= position
                && call.earlier.is_some_and(is_at_member)
                && let Some(difference) = self.model.compare_answer(query, known, position)?
                && self.model.compare_answer(query, known, self.model.position())?.is_some()
            {
                return Err(Failure::new(ENDS_WAITS, format!("{}: {difference}", call.shown)));
            }
        }
        Ok(())
    }

    fn check_wake(&self) -> CheckResult {
        let now = self.group_time.estimate(self.scaled(self.now_us) as f64 / 1e6);
        let is_late = |at: &Duration| at.saturating_add(10 * self.plan.settings.heartbeat) < now;

        // A service that stays due after a wake is woken again, which moves the group's time.
        let due_at = self.model.state().wake_time().map(|at| at.max(self.model.time));
        match due_at.filter(is_late) {
            Some(at) => {
                Err(Failure::new(WAKES, format!("it was due at {at:?}, and it is {now:?}")))
            }
            None => Ok(()),
        }
    }

    fn roll_back(&mut self) {
        let Some(image) = self.trial.image.take() else { return };
        let node = self.trial.node;

        self.record_fault(FaultKind::Rot, Some(node), "are replaced by an earlier copy");
        self.crash(node, false, 0);

        self.machines[node].disk = image;
        self.trial.is_rolled_back = true;
    }

    pub(super) fn last_term(&self) -> Term {
        self.leaders.last_key_value().map(|(term, _)| *term).unwrap_or_default()
    }

    fn check_trial(&self) -> CheckResult {
        let TrialState { node, term, has_released, .. } = self.trial;
        let elections = self.last_term().0 - term.0;

        if let Trial::Waits | Trial::Recovery | Trial::MissingFiles | Trial::SilentClients =
            self.plan.trial
        {
            self.check_wake()?;
        }

        let (rule, holds) = match self.plan.trial {
            Trial::HungDisk => (HANDS_OVER, elections == 1 && self.leader() != Some(node)),
            Trial::Waits => return self.check_waits(),
            Trial::Recovery => return self.check_recovery_from(node, self.trial.first_position),
            Trial::SlowCall | Trial::NarrowLinks | Trial::SlowSnapshots => {
                (KEEPS_LEADER, elections == 0)
            }
            Trial::Stop => (HAS_SUCCESSOR, elections >= 1),
            Trial::MissingFiles => return self.check_missing_files(node),
            // The member's error would have ended the run.
            Trial::RolledBackDirectory => (SEES_ROLLBACK, false),
            Trial::SilentClients => (RELEASES, has_released),
        };

        if holds {
            return Ok(());
        }
        let detail = format!("n{} was tried, and {elections} elections followed", node + 1);
        Err(Failure::new(rule, detail + &self.describe_members()))
    }

    pub(super) fn check_successor(&self, node: usize) -> CheckResult {
        let is_tried = self.phase == Phase::Trial && self.plan.trial == Trial::Stop;

        if is_tried && self.leader().is_none_or(|leader| leader == node) {
            return Err(Failure::new(HAS_SUCCESSOR, format!("n{} stops without one", node + 1)));
        }
        Ok(())
    }

    pub(super) fn open_copy(&self, disk: &mut MemDisk) -> Result<Member<Token>, Error> {
        let program = self.releases.programs[self.releases.newest()].clone();

        Member::open(disk, program, self.plan.settings.clone(), Duration::ZERO)
    }

    /// A supervisor starts the member again, also after a power loss.
    pub(super) fn check_stays_stopped(&self, node: usize) -> CheckResult {
        let mut disk = self.machines[node].disk.snapshot_image();
        disk.crash(self.plan.seed);

        match self.open_copy(&mut disk) {
            Ok(_) => Err(Failure::new(SEES_ROLLBACK, format!("n{} can be opened again", node + 1))),
            Err(_) => Ok(()),
        }
    }

    /// Opens copies of a member's disk, each without one of its files or directories.
    fn check_missing_files(&self, node: usize) -> CheckResult {
        let machine = &self.machines[node];
        let last_index = machine.member().expect("it leads").raft().storage().last_index();

        for files in losable_files(&machine.disk) {
            let mut disk = machine.disk.snapshot_image();
            for file in files.iter().cloned() {
                disk.execute(&DiskOp::Remove { file }).expect("the copy has no faults");
            }

            let failure = |problem| Failure::new(MISSES_FILES, format!("{problem}: {files:?}"));
            if check_is_empty(&disk).is_ok() {
                return Err(failure("a group may be created without these"));
            }

            match self.open_copy(&mut disk) {
                Err(Error::NoMember) => return Err(failure("it may join anew without these")),
                Ok(member) if member.raft().last_index() < last_index => {
                    return Err(failure("it opens with a shorter log without these"));
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }
}

/// Each file alone, the files of each directory together, and all that belongs to the log.
fn losable_files(disk: &MemDisk) -> Vec<Vec<FileName>> {
    let list = |dir: &str| disk.list(&FileName::new(dir)).expect("the disk has no faults");
    let mut sets = Vec::new();

    for dir in ["wal", "snap"] {
        let files: Vec<_> = list(dir).iter().map(|name| FileName::new(dir).join(name)).collect();

        sets.extend(files.iter().map(|file| vec![file.clone()]));
        sets.push(files);
    }

    let mut whole_log: Vec<_> = sets.concat();
    whole_log.push(FileName::new("wal-end"));
    sets.push(whole_log);

    let top = list("").into_iter().filter(|name| name != "wal" && name != "snap");
    sets.extend(top.map(|name| vec![FileName::new(&name)]));
    sets
}
