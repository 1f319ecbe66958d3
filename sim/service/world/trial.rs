//! The end of a run: the healthy group meets one fault, and nothing else happens. Among other
//! faults, no promise of time or of a certain outcome could be checked.

use std::collections::BTreeMap;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::fault::FaultKind;
use norn_harness::rng::Rng;
use norn_raft::Term;
use norn_replica::Error;
use norn_replica::member::{Batch, Member, PeerMessage, check_is_empty};
use norn_storage::{Disk, DiskOp, DiskRead, FileName, MemDisk};

use super::machines::Token;
use super::{Event, Phase, World};
use crate::plan::{HEARTBEAT_US, Trial};
use crate::workload::Testable;

const HANDS_OVER: &str = "A leader whose disk hangs hands over, in one election.";
const KEEPS_LEADER: &str = "A slow call or a large entry causes no election.";
const HAS_SUCCESSOR: &str = "A leader that is asked to stop hands over first.";
const MISSES_FILES: &str = "A member that has lost files refuses to start, or has its whole log.";
const SEES_ROLLBACK: &str = "A follower that has lost acknowledged entries stops for good.";
const RELEASES: &str = "The results of a silent client expire.";

/// The time between two steps of a trial.
const STEP_US: u64 = 5 * HEARTBEAT_US;
/// The steps of a trial, which take three seconds.
const STEPS: u64 = 6;

#[derive(Default)]
pub(super) struct TrialState {
    /// The member that meets the fault.
    node: usize,
    term: Term,
    steps: u64,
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

    pub(super) fn on_batch(&mut self, batch: &Batch) {
        let mut writes = batch.writes.iter();

        self.has_released |= writes.any(|write| write.first_pending > write.id.sequence);
    }
}

impl<S: Testable> World<'_, S> {
    pub(super) fn begin_trial(&mut self) -> CheckResult {
        let members = self.member_nodes().count();
        let is_possible = match self.plan.trial {
            Trial::HungDisk | Trial::RolledBackDirectory => members >= 3,
            Trial::Stop | Trial::NarrowLinks => members >= 2,
            Trial::SilentClients => self.plan.has_short_retention() && self.plan.has_all_sessions(),
            Trial::SlowCall | Trial::MissingFiles => true,
        };

        let leader = self.leader().filter(|leader| self.member_nodes().any(|node| node == *leader));
        let Some(leader) = leader.filter(|_| is_possible) else {
            self.phase = Phase::Done;
            return Ok(());
        };

        self.phase = Phase::Trial;
        self.trial = TrialState { node: leader, term: self.last_term(), ..TrialState::default() };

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
            Trial::MissingFiles | Trial::SilentClients => {}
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
        self.schedule(STEP_US, Event::Trial);

        let writes = match self.plan.trial {
            Trial::HungDisk | Trial::SlowCall | Trial::NarrowLinks => true,
            Trial::RolledBackDirectory => step == 0,
            Trial::SilentClients => step == STEPS - 2,
            Trial::Stop | Trial::MissingFiles => false,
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

    fn roll_back(&mut self) {
        let Some(image) = self.trial.image.take() else { return };
        let node = self.trial.node;

        self.record_fault(FaultKind::Rot, Some(node), "are replaced by an earlier copy");
        self.crash(node, false, 0);

        self.machines[node].disk = image;
        self.trial.is_rolled_back = true;
    }

    fn last_term(&self) -> Term {
        self.leaders.last_key_value().map(|(term, _)| *term).unwrap_or_default()
    }

    fn check_trial(&self) -> CheckResult {
        let TrialState { node, term, has_released, .. } = self.trial;
        let elections = self.last_term().0 - term.0;

        let (rule, holds) = match self.plan.trial {
            Trial::HungDisk => (HANDS_OVER, elections == 1 && self.leader() != Some(node)),
            Trial::SlowCall | Trial::NarrowLinks => (KEEPS_LEADER, elections == 0),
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

    /// A supervisor starts the member again, also after a power loss.
    pub(super) fn check_stays_stopped(&self, node: usize) -> CheckResult {
        let mut disk = self.machines[node].disk.snapshot_image();
        disk.crash(self.plan.seed);

        let settings = self.plan.settings.clone();
        match Member::<S, Token>::open(&mut disk, settings, self.local_time(node)) {
            Ok(_) => Err(Failure::new(SEES_ROLLBACK, format!("n{} can be opened again", node + 1))),
            Err(_) => Ok(()),
        }
    }

    /// Opens copies of a member's disk, each without one of its files or directories.
    fn check_missing_files(&self, node: usize) -> CheckResult {
        let machine = &self.machines[node];
        let last_index = machine.member().expect("it leads").raft().last_index();

        for files in losable_files(&machine.disk) {
            let mut disk = machine.disk.snapshot_image();
            for file in files.iter().cloned() {
                disk.execute(&DiskOp::Remove { file }).expect("the copy has no faults");
            }

            let failure = |problem| Failure::new(MISSES_FILES, format!("{problem}: {files:?}"));
            if check_is_empty(&disk).is_ok() {
                return Err(failure("a group may be created without these"));
            }

            let settings = self.plan.settings.clone();
            match Member::<S, Token>::open(&mut disk, settings, self.local_time(node)) {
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
