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
    pub(crate) answered: usize,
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
    pub(crate) role: String,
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

    fn leader(playground: &Playground) -> Option<usize> {
        let members = playground.view().members;
        let leads = |member: &&MemberView| member.role == "Leader";
        let newest = members.iter().filter(leads).map(|member| member.term).max()?;
        members.iter().position(|member| member.role == "Leader" && member.term == newest)
    }

    fn run(seed: u64, actions: &[(u64, &str)], until_ms: u64) -> Playground {
        let mut playground = Playground::new(seed, 3);
        for (at, action) in actions {
            playground.run_until_ms(*at);
            playground.apply_action(action.parse().expect("a valid action"));
        }
        playground.run_until_ms(until_ms);
        playground
    }

    #[test]
    fn another_member_leads_when_the_leader_is_cut_off() {
        let mut playground = run(7, &[], 5_000);
        let first = leader(&playground).expect("a leader");

        for other in (0..3).filter(|other| *other != first) {
            playground.apply_action(UserAction::Cut(first, other));
        }

        playground.run_until_ms(15_000);
        let second = leader(&playground).expect("another leader");
        assert_ne!(first, second);

        let view = playground.view();
        assert!(view.failure.is_none() && view.cut.len() == 2 && view.answered > 10);

        for other in (0..3).filter(|other| *other != first) {
            playground.apply_action(UserAction::Mend(other, first));
        }
        playground.run_until_ms(25_000);
        assert!(
            playground.view().members.iter().all(|member| member.leader == leader(&playground))
        );
    }

    #[test]
    fn paused_leader_follows_its_successor() {
        let mut playground = run(5, &[], 5_000);
        let first = leader(&playground).expect("a leader");

        playground.apply_action(UserAction::Pause(first));
        playground.run_until_ms(12_000);
        assert_ne!(leader(&playground), Some(first));

        playground.apply_action(UserAction::Resume(first));
        playground.run_until_ms(14_000);
        let members = playground.view().members;
        assert_eq!(
            (members[first].role.as_str(), members[first].leader),
            ("Follower", leader(&playground))
        );

        for member in 0..2 {
            playground.apply_action(UserAction::Kill(member));
        }
        playground.run_until_ms(18_000);
        let before = playground.view().members[2].revision;
        playground.run_until_ms(25_000);
        assert_eq!((leader(&playground), playground.view().members[2].revision), (None, before));
    }

    #[test]
    fn run_is_independent_of_step_size() {
        let actions = [
            (3_000, "kill-0"),
            (5_500, "cut-1-2"),
            (7_000, "start-0"),
            (9_000, "reconnect-1-2"),
            (9_500, "fill-1"),
        ];
        let whole = run(3, &actions, 20_000);

        let mut steps = Playground::new(3, 3);
        for ms in (0..=20_000).step_by(100) {
            steps.run_until_ms(ms);
            let now = actions.iter().filter(|(at, _)| *at == ms);
            now.for_each(|(_, action)| steps.apply_action(action.parse().expect("a valid action")));
        }

        let text =
            |playground: &Playground| serde_json::to_string(&playground.view()).expect("JSON");
        assert_eq!(text(&whole), text(&steps));
        assert!(whole.view().failure.is_none());
    }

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
