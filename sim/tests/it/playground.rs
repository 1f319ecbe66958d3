//! The playground, without its page.

use norn_sim::HarnessMutant;
use norn_sim::playground::{ImpossibleAction, MemberState, MemberView, Playground};
use norn_sim::run_plan::action::UserAction::{self, *};

fn leader(playground: &Playground) -> Option<usize> {
    let members = playground.view().members;
    let leads = |member: &MemberView| member.state == MemberState::Leader;
    let newest = members.iter().filter(|member| leads(member)).map(|member| member.term).max()?;
    members.iter().position(|member| leads(member) && member.term == newest)
}

fn run(seed: u64, until_ms: u64) -> Playground {
    let mut playground = Playground::new(seed, 3, None);
    playground.run_until_ms(until_ms);
    playground
}

fn apply(playground: &mut Playground, actions: impl IntoIterator<Item = UserAction>) {
    for action in actions {
        assert_eq!(playground.apply_action(action), Ok(()), "{action}");
    }
}

/// Runs with these actions at their times, in steps that end at each multiple of `step_ms`.
fn run_in_steps(
    bug: Option<HarnessMutant>,
    actions: &[(u64, UserAction)],
    step_ms: usize,
) -> Playground {
    let mut playground = Playground::new(3, 3, bug);
    for ms in (0..=20_000).step_by(step_ms) {
        playground.run_until_ms(ms);
        let due = actions.iter().filter(|(at_ms, _)| *at_ms == ms);
        apply(&mut playground, due.map(|(_, action)| *action));
    }
    playground
}

fn view_json(playground: &Playground) -> String {
    serde_json::to_string(&playground.view()).expect("JSON")
}

#[test]
fn another_member_leads_when_the_leader_is_cut_off() {
    let mut playground = run(7, 5_000);
    let first = leader(&playground).expect("a leader");
    let links = [(0, 1), (0, 2), (1, 2)].into_iter();
    let links = links.filter(|(one, other)| *one == first || *other == first);

    apply(&mut playground, links.clone().map(|(one, other)| Cut(one, other)));
    playground.run_until_ms(15_000);
    let second = leader(&playground).expect("another leader");
    assert_ne!(first, second);

    let view = playground.view();
    assert!(view.failure.is_none() && view.cut.len() == 2 && view.writes.succeeded > 10);

    apply(&mut playground, links.map(|(one, other)| Mend(one, other)));
    playground.run_until_ms(25_000);
    assert!(playground.view().members.iter().all(|member| member.leader == leader(&playground)));
}

#[test]
fn cut_off_leader_has_uncommitted_entries_and_a_successor_within_seconds() {
    for seed in 1..=20 {
        let mut playground = run(seed, 5_000);
        let first = leader(&playground).expect("a leader");

        for other in (0..3).filter(|other| *other != first) {
            playground.run_until_ms(playground.now_ms() + 400);
            apply(&mut playground, [Cut(first.min(other), first.max(other))]);
        }
        playground.run_until_ms(playground.now_ms() + 5_000);

        let member = &playground.view().members[first];
        assert!(member.log.last().is_some_and(|entry| entry.index > member.commit), "{seed}");
        assert!(leader(&playground).is_some_and(|second| second != first), "{seed}");
    }
}

#[test]
fn only_a_write_after_the_last_action_shows_that_writes_succeed() {
    let mut playground = run(1, 5_000);
    assert!(playground.view().writes.has_succeeded_since_action);

    apply(&mut playground, (0..3).map(Kill));
    playground.run_until_ms(5_600);
    assert!(!playground.view().writes.has_succeeded_since_action);
}

#[test]
fn paused_leader_follows_its_successor() {
    let mut playground = run(5, 5_000);
    let first = leader(&playground).expect("a leader");

    apply(&mut playground, [Pause(first)]);
    playground.run_until_ms(12_000);
    let second = leader(&playground).expect("another leader");

    apply(&mut playground, [Resume(first)]);
    playground.run_until_ms(14_000);
    let member = &playground.view().members[first];
    assert_eq!((member.state, member.leader), (MemberState::Follower, Some(second)));
}

#[test]
fn writes_fail_without_a_quorum() {
    let mut playground = run(5, 5_000);
    assert!(!playground.view().writes.are_failing);

    apply(&mut playground, [Kill(0), Kill(1)]);
    playground.run_until_ms(9_000);
    let before = playground.view().members[2].revision;

    playground.run_until_ms(16_000);
    let view = playground.view();
    assert_eq!((leader(&playground), view.members[2].revision), (None, before));
    assert!(view.writes.are_failing);
}

#[test]
fn full_disks_stop_writes_until_they_are_freed() {
    for seed in 1..=4 {
        let mut playground = run(seed, 5_000);
        apply(&mut playground, (0..3).map(Fill));
        playground.run_until_ms(10_000);
        let before = playground.view();

        playground.run_until_ms(16_000);
        let full = playground.view();
        assert!(full.writes.are_failing && full.writes.failed > before.writes.failed, "{seed}");
        assert_eq!(full.writes.succeeded, before.writes.succeeded, "{seed}");
        for (member, earlier) in full.members.iter().zip(&before.members) {
            assert!(member.is_disk_full && member.lacks_space, "{seed}");
            assert_eq!(member.revision, earlier.revision, "{seed}");
        }

        apply(&mut playground, (0..3).map(Clear));
        playground.run_until_ms(24_000);
        let freed = playground.view();
        assert!(!freed.writes.are_failing && freed.failure.is_none(), "{seed}");
    }
}

#[test]
fn member_with_a_full_disk_starts_once_it_is_freed() {
    let mut playground = run(1, 0);
    apply(&mut playground, [Fill(0)]);
    playground.run_until_ms(5_000);
    assert_eq!(playground.view().members[0].state, MemberState::Starting);

    apply(&mut playground, [Clear(0)]);
    playground.run_until_ms(9_000);
    assert!(playground.view().members[0].leader.is_some());
}

#[test]
fn killed_member_is_down_even_if_it_was_paused() {
    let mut playground = run(1, 3_000);
    apply(&mut playground, [Pause(0), Kill(0)]);
    assert_eq!(playground.view().members[0].state, MemberState::Down);

    apply(&mut playground, [Start(0)]);
    assert_eq!(playground.view().members[0].state, MemberState::Follower);
}

#[test]
fn impossible_actions_are_refused_and_change_nothing() {
    let mut playground = run(1, 3_000);
    apply(&mut playground, [Kill(0)]);
    let before = view_json(&playground);

    let on_members = [Kill(0), Pause(0), Resume(0), Start(1), Resume(1), Clear(1), Kill(3)];
    for action in on_members.into_iter().chain([Mend(0, 1), Cut(1, 1), Cut(0, 3)]) {
        assert_eq!(playground.apply_action(action), Err(ImpossibleAction), "{action}");
    }
    assert_eq!(view_json(&playground), before);
}

#[test]
fn run_is_independent_of_step_size() {
    let actions = [
        (3_000, Kill(0)),
        (5_500, Cut(1, 2)),
        (7_000, Start(0)),
        (9_000, Mend(1, 2)),
        (9_500, Fill(1)),
    ];
    let coarse = run_in_steps(None, &actions, 500);
    let fine = run_in_steps(None, &actions, 20);

    assert_eq!(view_json(&coarse), view_json(&fine));
    assert!(coarse.view().failure.is_none());
}

#[test]
fn violation_stops_the_clock_and_all_actions() {
    let actions = [(5_000, Kill(0)), (6_000, Start(0))];
    let mut playground = run_in_steps(Some(HarnessMutant::DiskForgotten), &actions, 1_000);

    let view = playground.view();
    let (invariant, detail) = view.failure.expect("a violation");
    assert!(detail.starts_with("n1: "), "{detail}");
    assert_eq!((invariant.as_str(), view.now_ms), ("The commit index survives a restart.", 6_000));
    assert_eq!(playground.apply_action(Kill(1)), Err(ImpossibleAction));
}
