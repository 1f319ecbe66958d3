//! A follower is kept up to date at once only while it has requests.

use std::time::Duration;

use norn_replica::Service;
use norn_replica::member::{Input, Program, Reply, Request, Seen, encode_value};
use serde::{Deserialize, Serialize};

use crate::group::Group;

#[derive(Default, Serialize, Deserialize)]
struct Sum(u32);

impl Service for Sum {
    type Command = u32;
    type Output = ();
    type Query = ();
    type Answer = u32;

    fn apply(&mut self, summand: u32, _now: Duration) {
        self.0 += summand;
    }

    fn query(&self, (): ()) -> u32 {
        self.0
    }
}

fn idle_group() -> Group {
    let mut group = Group::of(&vec![Program::of::<Sum>(); 3]);
    group.run(1);

    group.results.clear();
    (group.empty_appends, group.apply_jobs) = (0, 0);
    group
}

fn add_one_without_time(group: &mut Group, at: usize) {
    let write = group.begin(1);

    group.request_without_time(at, write);
}

#[test]
fn followers_without_requests_get_only_entries_and_apply_several_at_once() {
    let mut group = idle_group();

    (0..17).for_each(|_| add_one_without_time(&mut group, 0));
    assert_eq!(group.results.len(), 17);
    assert_eq!((group.empty_appends, group.apply_jobs), (0, 17 + 2 * 2));

    group.run(1);
    assert_eq!(group.member(1).position(), group.member(0).position());
}

#[test]
fn no_request_at_a_follower_waits_for_a_heartbeat() {
    let query = || encode_value(&()).unwrap().into();

    for request in [None, Some(Request::Query(query()))] {
        let mut group = idle_group();
        add_one_without_time(&mut group, 0);

        match request {
            Some(request) => group.request_without_time(1, request),
            None => add_one_without_time(&mut group, 1),
        }
        assert!(matches!(group.results[..], [Ok(_), Ok(Reply::Value(_))]), "{:?}", group.results);
    }

    let mut group = idle_group();
    let seen = Seen::new(group.member(1).position(), &encode_value(&0).unwrap());
    group.request_without_time(1, Request::Wait(query(), seen));
    group.run(2);

    add_one_without_time(&mut group, 0);
    assert!(matches!(group.results[..], [Ok(_), Ok(Reply::Value(_))]), "{:?}", group.results);
}

#[test]
fn follower_that_stops_does_not_wait_for_a_heartbeat() {
    let mut group = idle_group();
    add_one_without_time(&mut group, 0);

    group.give_without_time(1, Input::Stop);
    assert_eq!(group.member(1).position(), group.member(0).position());
}
