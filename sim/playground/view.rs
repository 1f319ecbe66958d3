//! The state of the playground, as its page shows it.

use norn_node::Command;
use norn_proto::etcdserverpb::AlarmType;
use norn_raft::{RawNode, Role};
use serde::Serialize;

use super::Playground;
use crate::event_log::history::Outcome;
use crate::event_log::of_node::status_of;

/// Number of entries shown of each log.
const ENTRIES_SHOWN: u64 = 14;
/// Writes count as failing after this long without a success. It exceeds an ordinary election.
const WRITE_GAP_US_MAX: u64 = 3_000_000;

#[derive(Serialize)]
pub struct View {
    pub now_ms: u64,
    pub members: Vec<MemberView>,
    /// Pairs of members that do not reach each other.
    pub cut: Vec<(usize, usize)>,
    /// The actions that are possible now, as text.
    pub(crate) actions: Vec<String>,
    pub writes: WritesView,
    /// Comparisons of the members' data.
    pub(crate) compared: u64,
    pub(crate) messages: u64,
    /// The invariant that was violated, and the details.
    pub failure: Option<(String, String)>,
}

/// The clients' calls that store a value. Deletions do not count, because `NOSPACE` allows them.
#[derive(Default, Serialize)]
pub struct WritesView {
    pub succeeded: usize,
    /// Writes that ended with an error of the cluster, or without a response.
    pub failed: usize,
    /// Whether no write has succeeded for seconds.
    pub are_failing: bool,
    /// Whether a write has succeeded that began after the user's last action.
    pub has_succeeded_since_action: bool,
}

/// What a member's process does. A running member has its Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    #[default]
    Down,
    /// The process is about to start, or tries to again and again, because its disk is full.
    Starting,
    Paused,
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

#[derive(Default, Serialize)]
pub struct MemberView {
    pub state: MemberState,
    pub is_disk_full: bool,
    /// Whether a write to the disk has just failed for lack of space.
    pub lacks_space: bool,
    pub(crate) has_no_space_alarm: bool,
    pub term: u64,
    /// Leader that this member knows, as an index of the members. `None`: it knows none.
    pub leader: Option<usize>,
    pub commit: u64,
    pub revision: i64,
    /// Last entries of the member's log.
    pub log: Vec<EntryView>,
}

#[derive(Serialize)]
pub struct EntryView {
    pub index: u64,
    term: u64,
    /// Name of the command. Empty: the entry has none.
    command: String,
}

impl Playground {
    pub fn view(&self) -> View {
        let world = &self.world;
        let failure = world.failure.as_ref();

        View {
            now_ms: self.now_ms(),
            members: (0..world.members.len()).map(|index| self.member_view(index)).collect(),
            cut: self.links().filter(|(one, other)| world.is_cut(*one, *other)).collect(),
            actions: self.possible_actions().iter().map(ToString::to_string).collect(),
            writes: self.writes_view(),
            compared: world.hashes.compared,
            messages: world.counts.messages,
            failure: failure
                .map(|failure| (failure.invariant.to_string(), self.with_names(&failure.detail))),
        }
    }

    /// The checkers name a member by its ID, which the page shows nowhere.
    fn with_names(&self, detail: &str) -> String {
        let members = self.world.members.iter().zip(1..);

        members.fold(detail.to_owned(), |text, (member, number)| {
            text.replace(&format!("{:x}", member.id), &format!("n{number}"))
        })
    }

    pub(super) fn member_state(&self, index: usize) -> MemberState {
        let member = &self.world.members[index];
        let Some(host) = &member.host else {
            return if self.is_killed[index] { MemberState::Down } else { MemberState::Starting };
        };
        if member.paused_until > self.world.now {
            return MemberState::Paused;
        }

        match status_of(host.node()).role() {
            Role::Follower => MemberState::Follower,
            Role::PreCandidate => MemberState::PreCandidate,
            Role::Candidate => MemberState::Candidate,
            Role::Leader => MemberState::Leader,
        }
    }

    fn member_view(&self, index: usize) -> MemberView {
        let member = &self.world.members[index];
        let state = self.member_state(index);
        let is_disk_full = member.disk.inner.is_limited();
        let Some(host) = &member.host else {
            return MemberView { state, is_disk_full, ..MemberView::default() };
        };

        let node = host.node();
        let status = status_of(node);
        MemberView {
            state,
            is_disk_full,
            lacks_space: node.lacks_disk_space(),
            has_no_space_alarm: node.alarms().any(|(_, kind)| kind == AlarmType::Nospace as i32),
            term: status.term,
            leader: self.world.members.iter().position(|other| other.id == status.leader),
            commit: status.commit,
            revision: status.revision,
            log: last_entries(node.raft()),
        }
    }

    fn writes_view(&self) -> WritesView {
        let mut view = WritesView::default();
        let mut last_success_us = 0;

        let ops = self.world.ops.iter().enumerate();
        for (number, op) in ops.filter(|(_, op)| !op.ask.values().is_empty()) {
            let Some((returned_us, _)) = op.returned else { continue };
            match op.outcome {
                Outcome::Ok { .. } => {
                    view.succeeded += 1;
                    view.has_succeeded_since_action |= number >= self.calls_before_action;
                    last_success_us = last_success_us.max(returned_us);
                }
                Outcome::Unknown => view.failed += 1,
                // A healthy cluster refuses these too, such as a put with a lease that has expired.
                Outcome::Refused(_) => {}
            }
        }

        // Before the first write, the first election and the clients' start take a while.
        let gap_us_max = if view.succeeded == 0 { 2 * WRITE_GAP_US_MAX } else { WRITE_GAP_US_MAX };
        view.are_failing = self.world.now - last_success_us > gap_us_max;
        view
    }
}

fn last_entries(raft: &RawNode) -> Vec<EntryView> {
    let last = raft.last_index().0;
    let first = last.saturating_sub(ENTRIES_SHOWN - 1).max(1);

    let entry_view = |index| {
        let entry = raft.entry(norn_raft::Index(index))?;
        Some(EntryView { index, term: entry.term.0, command: command_name(&entry.data) })
    };
    (first..=last).filter_map(entry_view).collect()
}

/// Name of the command in an entry's data.
fn command_name(data: &bytes::Bytes) -> String {
    let Ok((_, command)) = Command::decode(data.clone()) else { return String::new() };
    let text = format!("{command:?}");
    text.split(['(', ' ', '{']).next().unwrap_or_default().to_owned()
}
