//! The playground, without its page.

use norn_sim::playground::{MemberView, Playground};
use norn_sim::run_plan::action::UserAction;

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
    assert!(playground.view().members.iter().all(|member| member.leader == leader(&playground)));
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

    let text = |playground: &Playground| serde_json::to_string(&playground.view()).expect("JSON");
    assert_eq!(text(&whole), text(&steps));
    assert!(whole.view().failure.is_none());
}
