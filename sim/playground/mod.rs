//! The playground: a cluster that a user watches and acts on. The same actions at the same times
//! give the same run.

use norn_node::Command;
use serde::Serialize;

use crate::core_tier::member::Member;
use crate::core_tier::world::World;
use crate::event_log::history::Outcome;
use crate::event_log::record::NodeStatus;
use crate::run_plan::action::UserAction;
use crate::run_plan::options::Options;

/// Number of entries shown of each log.
const ENTRIES_SHOWN: u64 = 14;

pub struct Playground {
    world: World,
}

/// State that the page shows.
#[derive(Serialize)]
pub struct View {
    pub(crate) now_ms: u64,
    pub members: Vec<MemberView>,
    /// Pairs of members that do not reach each other.
    pub cut: Vec<(usize, usize)>,
    /// Client calls that succeeded.
    pub answered: usize,
    /// Calls without a response: in flight, or lost.
    pub(crate) unanswered: usize,
    /// Comparisons of the members' data.
    pub compared: u64,
    pub messages: u64,
    /// The invariant that was violated, and the details.
    pub failure: Option<(String, String)>,
}

#[derive(Serialize)]
pub struct MemberView {
    pub(crate) is_running: bool,
    pub(crate) is_paused: bool,
    pub(crate) is_full: bool,
    pub role: String,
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
    pub term: u64,
    pub what: String,
}

impl Playground {
    pub fn new(seed: u64, members: usize) -> Playground {
        Playground { world: World::new(Options::for_playground(seed, members), false) }
    }

    /// Runs until this time, or until an invariant is violated.
    pub fn run_until_ms(&mut self, until_ms: u64) {
        self.world.run_until(until_ms * 1_000);
    }

    /// Carries out an action now.
    pub fn apply_action(&mut self, action: UserAction) {
        self.world.apply_action(action);
    }

    pub fn view(&self) -> View {
        let world = &self.world;
        let count = |has_outcome: fn(&Outcome) -> bool| {
            world.ops.iter().filter(|op| has_outcome(&op.outcome)).count()
        };
        let indexes = 0..world.members.len();
        let pairs = indexes.clone().flat_map(|one| indexes.clone().map(move |other| (one, other)));
        let failure = world.failure.as_ref();

        View {
            now_ms: world.now / 1_000,
            members: world.members.iter().map(|member| self.member_view(member)).collect(),
            cut: pairs.filter(|(one, other)| one < other && world.is_cut(*one, *other)).collect(),
            answered: count(|outcome| matches!(outcome, Outcome::Ok { .. })),
            unanswered: count(|outcome| matches!(outcome, Outcome::Unknown)),
            compared: world.hashes.compared,
            messages: world.counts.messages,
            failure: failure.map(|failure| (failure.invariant.to_string(), failure.detail.clone())),
        }
    }

    fn member_view(&self, member: &Member) -> MemberView {
        let mut view = MemberView {
            is_running: member.host.is_some(),
            is_paused: member.paused_until > self.world.now,
            is_full: member.disk.inner.is_limited(),
            role: "down".to_owned(),
            term: 0,
            leader: None,
            commit: 0,
            revision: 0,
            log: Vec::new(),
        };

        let Some(host) = &member.host else { return view };

        let status = NodeStatus::from_node(host.node());
        view.role = format!("{:?}", status.role());
        view.term = status.term;
        view.commit = status.commit;
        view.revision = status.revision;
        view.leader = self.world.members.iter().position(|other| other.id == status.leader);

        let raft = host.node().raft();
        let last = raft.last_index().0;
        for index in last.saturating_sub(ENTRIES_SHOWN - 1).max(1)..=last {
            let Some(entry) = raft.entry(norn_raft::Index(index)) else { continue };
            view.log.push(EntryView { index, term: entry.term.0, what: command_name(&entry.data) });
        }
        view
    }
}

/// Name of the command in an entry's data.
fn command_name(data: &bytes::Bytes) -> String {
    let Ok((_, command)) = Command::decode(data.clone()) else { return String::new() };
    let text = format!("{command:?}");
    text.split(['(', ' ', '{']).next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_round_trip_through_text() {
        for text in [
            "kill-0",
            "start-2",
            "pause-1",
            "resume-1",
            "fill-4",
            "clear-4",
            "cut-0-1",
            "reconnect-1-0",
        ] {
            assert_eq!(text.parse::<UserAction>().expect("a valid action").to_string(), text);
        }
        for text in ["", "kill", "kill-x", "cut-1", "kill-1-2", "praise-1"] {
            assert!(text.parse::<UserAction>().is_err(), "{text}");
        }
    }
}
