//! Observes which activities are open on each member, and which events it notices meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use norn_node::{AuthCall, Method, Node};
use norn_raft::{ProgressState, RawNode};

use super::calls::Call;
use crate::event_log::api_coverage;
use crate::run_plan::overlap::{Activity, Interruption, Overlap};

/// A write that takes this long counts as hung. Slow disks are typically faster.
const HUNG_MS: u64 = 500;

#[derive(Default)]
pub(crate) struct Overlaps {
    members: BTreeMap<usize, Member>,
    /// The highest term, auth revision, compacted revision and number of members that any member
    /// has had.
    highest: [u64; 4],
    /// The activity to hold as soon as it is open on this machine.
    armed: Option<(usize, Activity)>,
    reached: BTreeSet<Overlap>,
}

#[derive(Default)]
struct Member {
    open: Vec<Activity>,
    first_index: u64,
    /// The last time at which a write completed, or none was in flight.
    disk_progress_ms: u64,
}

/// The events that a member's inputs and log lines show in one turn.
#[derive(Default)]
pub(super) struct Noticed {
    pub events: Vec<Interruption>,
    pub has_received_snapshot: bool,
    pub has_completed_write: bool,
}

impl Activity {
    /// The name of the failpoint that holds this activity. A large read is held by its client.
    fn task(self) -> &'static str {
        match self {
            Activity::SendingSnapshot | Activity::Export => "export",
            Activity::InstallingSnapshot => "install",
            Activity::ReadingWal => "catch-up",
            Activity::Hash => "hash",
            Activity::Compaction => "compaction",
            Activity::WatchBacklog => "watch",
            Activity::LargeRead => "",
            Activity::ForwardedCall | Activity::Login | Activity::MembershipChange => "apply",
        }
    }

    /// Whether this activity is in progress on `node`, whose pending calls are `calls`.
    fn is_open<'a>(self, node: &Node, mut calls: impl Iterator<Item = &'a Call>) -> bool {
        use Method::{
            Auth, Hash, HashKv, MemberAdd, MemberPromote, MemberRemove, MemberUpdate, Password, Put,
        };
        let mut has_call = |methods: &[Method]| calls.any(|call| methods.contains(&call.method));
        match self {
            Activity::SendingSnapshot => {
                let mut followers = node.raft().progress();
                node.is_leader()
                    && followers.any(|(_, progress)| progress.state == ProgressState::Snapshot)
            }
            Activity::InstallingSnapshot => node.is_installing_snapshot(),
            Activity::ReadingWal => has_follower_in_wal(node.raft()),
            Activity::Hash => has_call(&[Hash, HashKv]),
            Activity::Compaction => node.store().is_compacting(),
            Activity::Export => node.export_count() > 0,
            Activity::WatchBacklog => node.watchers().catching_up_count() > 0,
            Activity::LargeRead => node.large_read_count() > 0,
            Activity::ForwardedCall => !node.is_leader() && has_call(&[Put]),
            Activity::Login => has_call(&[Password, Auth(AuthCall::Authenticate)]),
            Activity::MembershipChange => {
                has_call(&[MemberAdd, MemberRemove, MemberUpdate, MemberPromote])
            }
        }
    }
}

/// Whether a leader has the next entry of a follower only in its WAL.
fn has_follower_in_wal(raft: &RawNode) -> bool {
    let first_in_memory = raft.storage().first_index();
    let mut positions = raft.progress().filter_map(|(_, progress)| match progress.state {
        ProgressState::Replicate => Some(progress.matched),
        ProgressState::Probe => Some(progress.next.prev()),
        ProgressState::Snapshot => None,
    });

    raft.is_leader()
        && positions.any(|last| last.next() < first_in_memory && raft.archived_term(last).is_some())
}

impl Overlaps {
    /// Arranges for `activity` to be paused as soon as it is open on `machine`.
    pub(crate) fn hold(&mut self, machine: usize, activity: Activity) {
        self.armed = Some((machine, activity));
    }

    pub(crate) fn release(&mut self) {
        self.armed = None;
        norn_knobs::hold(None);
    }

    pub(crate) fn is_open(&self, machine: usize, activity: Activity) -> bool {
        self.members.get(&machine).is_some_and(|member| member.open.contains(&activity))
    }

    /// The first entry that a member could send to a follower.
    pub(crate) fn first_index(&self, machine: usize) -> u64 {
        self.members.get(&machine).map_or(0, |member| member.first_index)
    }

    /// Whether this pair has occurred since the last call.
    pub(crate) fn take_reached(&mut self, overlap: Overlap) -> bool {
        self.reached.remove(&overlap)
    }

    /// Records that a restart interrupts the machine's activities, and releases a hold on that
    /// machine.
    pub(crate) fn on_exit(&mut self, machine: usize) {
        self.record(Some(machine), Interruption::Restart);
        self.members.remove(&machine);
        if self.armed.is_some_and(|(armed, _)| armed == machine) {
            self.release();
        }
    }

    /// Records that an event has interrupted the open activities of a machine, or of all machines.
    fn record(&mut self, machine: Option<usize>, event: Interruption) {
        let members = self.members.iter().filter(|(at, _)| machine.is_none_or(|only| only == **at));
        for activity in members.flat_map(|(_, member)| &member.open) {
            if self.reached.insert((*activity, event)) {
                api_coverage::record_overlap((*activity, event));
            }
        }
    }

    /// Records this turn's events against the activities that were open before it. Then updates the
    /// member's open activities, and pauses the one that `hold` has asked for.
    pub(super) fn observe<'a>(
        &mut self,
        machine: usize,
        node: &Node,
        calls: impl Iterator<Item = &'a Call> + Clone,
        mut noticed: Noticed,
    ) {
        // Events of the whole cluster show as a new maximum of a counter.
        let compacted = node.store().compacted().max(0);
        let members = node.members().iter().count();
        let now = [node.raft().term().0, node.auth_revision(), compacted as u64, members as u64];
        for (at, event) in Interruption::ALL[..now.len()].iter().enumerate() {
            if now[at] > self.highest[at] {
                self.highest[at] = now[at];
                self.record(None, *event);
            }
        }

        let member = self.members.entry(machine).or_default();
        // `first_index` is 0 only in the member's first turn.
        if noticed.has_completed_write
            || member.first_index == 0
            || node.writes_in_flight().next().is_none()
        {
            member.disk_progress_ms = node.now().ms;
        } else if node.now().ms >= member.disk_progress_ms + HUNG_MS {
            noticed.events.push(Interruption::HungDisk);
        }

        // An installation does not interrupt itself. Only a second snapshot that arrives during it
        // counts.
        if noticed.events.contains(&Interruption::Installation) {
            member.open.retain(|activity| *activity != Activity::InstallingSnapshot);
        } else if noticed.has_received_snapshot
            && member.open.contains(&Activity::InstallingSnapshot)
        {
            let overlap = (Activity::InstallingSnapshot, Interruption::Installation);
            self.reached.insert(overlap);
            api_coverage::record_overlap(overlap);
        }

        // An installation drops the entries that wait, so they must be applied before it.
        let holds_change = self.armed == Some((machine, Activity::MembershipChange));
        if holds_change && noticed.has_received_snapshot {
            self.release();
        }

        for event in noticed.events {
            self.record(Some(machine), event);
        }

        let member = self.members.entry(machine).or_default();
        member.first_index = node.raft().storage().first_index().0;
        member.open.clear();
        member
            .open
            .extend(Activity::ALL.iter().filter(|activity| activity.is_open(node, calls.clone())));
        if let Some((armed_machine, activity)) = self.armed
            && armed_machine == machine
            && member.open.contains(&activity)
        {
            norn_knobs::hold(Some((activity.task(), node.id())));
        }
    }
}
