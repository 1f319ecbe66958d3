//! What a member knows after a restart, and does after a change of the leader.

use std::time::Duration;

use norn_replica::Service;
use norn_replica::member::{Input, Program, Refusal, Request, encode_value};

use crate::group::Group;

/// It can be told to wake at a time, and then forgets that.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Clock(Option<Duration>);

impl Service for Clock {
    type Command = Option<Duration>;
    type Output = Duration;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, alarm: Option<Duration>, now: Duration) -> Duration {
        self.0 = alarm;
        now
    }

    fn query(&self, (): ()) {}

    fn next_wake(&self) -> Option<Duration> {
        self.0
    }

    fn wake(&mut self, _now: Duration) {
        self.0 = None;
    }
}

fn program() -> Program {
    Program::of::<Clock>()
}

fn group_of_two() -> Group {
    let mut group = Group::of(&[program(), program()]);

    group.are_queries_endless = true;
    group
}

fn query() -> Input<()> {
    Input::Request((), Request::Query(encode_value(&()).unwrap().into()))
}

/// Another group that reaches a sole founder without data stops it for good.
#[test]
fn founder_does_not_count_as_alone_before_it_has_applied_its_log() {
    let mut group = group_of_two();
    group.restart(0, &program());

    for _ in 0..5 {
        group.give(0, Input::OtherGroup("stranger".to_owned()));
    }
    assert_eq!(group.stops, []);
}

#[test]
fn idle_time_counts_after_a_restart_of_the_next_leader() {
    let mut group = group_of_two();
    group.run(60);

    group.restart(1, &program());
    group.run(1);

    group.give(0, Input::Stop);
    assert!(group.member(1).raft().is_leader());

    let time: Duration = group.write(1, ()).unwrap();
    assert!((64..=65).contains(&time.as_secs()), "{time:?}");
}

#[test]
fn restart_of_all_members_does_not_begin_a_timer_anew() {
    let mut group = Group::of(&[program()]);
    let is_set = |group: &Group| group.member(0).service().unwrap().0.wake_time().is_some();

    group.write::<Duration>(0, Duration::from_secs(100)).unwrap();
    group.run(90);

    group.restart(0, &program());
    group.run(5);
    assert!(is_set(&group));

    group.run(15);
    assert!(!is_set(&group));
}

#[test]
fn member_that_is_elected_during_a_slow_query_hands_over() {
    let mut group = group_of_two();

    group.give(1, query());
    group.give(0, Input::Stop);
    group.restart(0, &program());
    assert!(group.member(1).raft().is_leader());

    assert!(group.write::<Duration>(0, ()).is_ok());
}

#[test]
fn two_busy_members_do_not_keep_handing_over() {
    let mut group = group_of_two();

    for at in 0..2 {
        group.give(at, query());
    }

    // A new leader proposes nothing until its job has ended, so the write waits at each in turn.
    group.give(0, Input::Stop);
    let term = group.member(0).raft().term();

    assert_eq!(group.write::<Duration>(0, ()), Err(Refusal::Unavailable));
    assert_eq!(group.member(0).raft().term().0, term.0 + 2);
}
