//! What a member knows after a restart, and does after a change of the leader.

use std::time::Duration;

use norn_replica::member::{
    Change, ClientSession, Identity, Input, Job, Member, Output, Peer, Reply, Request, Settings,
    Stop, decode_value, encode_value,
};
use norn_replica::{NodeId, Service};
use norn_storage::MemDisk;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Clock;

impl Service for Clock {
    type Command = ();
    type Output = Duration;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): (), now: Duration) -> Duration {
        now
    }

    fn query(&self, (): ()) {}
}

const HEARTBEAT: Duration = Duration::from_millis(100);

struct Machine {
    member: Member<Clock, ()>,
    disk: MemDisk,
    inbox: Vec<Input<Clock, ()>>,
    /// A query that never ends.
    query: Option<Job<Clock>>,
}

#[derive(Default)]
struct Group {
    machines: Vec<Machine>,
    now: Duration,
    replies: Vec<Reply>,
    stops: Vec<Stop>,
}

impl Group {
    fn add(&mut self, identity: &Identity) {
        let mut disk = MemDisk::new();
        let settings = Settings::new(identity.member.id.0, HEARTBEAT);

        let member = Member::create(&mut disk, identity, settings, self.now).unwrap();
        self.machines.push(Machine { member, disk, inbox: Vec::new(), query: None });
    }

    fn restart(&mut self, at: usize) {
        let Machine { member, disk, .. } = &mut self.machines[at];

        *member = Member::open(disk, Settings::new(3, HEARTBEAT), self.now).unwrap();
    }

    /// Gives a member an input, and lets a second pass.
    fn give(&mut self, at: usize, input: Input<Clock, ()>) {
        self.machines[at].inbox.push(input);
        self.run(1);
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 100 {
            self.now += Duration::from_millis(10);
            (0..self.machines.len()).for_each(|at| self.take_turn(at));
        }
    }

    fn take_turn(&mut self, at: usize) {
        let Machine { member, disk, inbox, query } = &mut self.machines[at];
        let from = member.identity().member.clone();

        let outputs = member.turn(inbox.drain(..), disk, self.now).unwrap();
        match member.take_job(|()| true) {
            Some(job) if job.kind() == "query" => *query = Some(job),
            Some(job) => inbox.push(Input::Finished(Box::new(job.run(disk, || false)))),
            None => {}
        }

        for output in outputs {
            match output {
                Output::Send(to, message) => {
                    if let Some(receiver) = self.machines.get_mut(to.0 as usize - 1) {
                        receiver.inbox.push(Input::Message(from.clone(), message));
                    }
                }
                Output::Respond((), response) => self.replies.push(response.result.unwrap()),
                Output::Stop(stop) => self.stops.push(stop),
                _ => {}
            }
        }
    }
}

/// The second member joins in the time that follows.
fn group_of_two() -> Group {
    let peer = |id| Peer { id: NodeId(id), address: id.to_string() };
    let first = Identity::of_new_group(peer(1), 7);

    let mut group = Group::default();
    group.add(&first);
    group.run(1);

    group.give(0, Input::Request((), Request::Change(Change::Join(peer(2)))));
    group.add(&Identity { member: peer(2), ..first });
    group
}

/// Another group that reaches a sole founder without data stops it for good.
#[test]
fn founder_does_not_count_as_alone_before_it_has_applied_its_log() {
    let mut group = group_of_two();
    group.run(2);
    group.restart(0);

    for _ in 0..5 {
        group.give(0, Input::OtherGroup("stranger".to_owned()));
    }
    assert_eq!(group.stops, []);
}

#[test]
fn idle_time_counts_after_a_restart_of_the_next_leader() {
    let mut group = group_of_two();
    group.run(60);

    group.restart(1);
    group.run(1);

    group.give(0, Input::Stop);
    assert!(group.machines[1].member.raft().is_leader());

    let write = ClientSession::new(1).begin(encode_value(&()).unwrap().into());
    group.give(1, Input::Request((), Request::Write(write)));

    let Some(Reply::Value(value)) = group.replies.pop() else { panic!("the write has no output") };
    let time: Duration = decode_value(&value).unwrap();
    assert!((63..=64).contains(&time.as_secs()), "{time:?}");
}

#[test]
fn member_that_is_elected_during_a_slow_query_hands_over() {
    let mut group = group_of_two();
    group.run(2);

    group.give(1, Input::Request((), Request::Query(encode_value(&()).unwrap().into())));
    group.give(0, Input::Stop);
    group.restart(0);
    assert!(group.machines[1].member.raft().is_leader());

    let write = ClientSession::new(1).begin(encode_value(&()).unwrap().into());
    group.give(0, Input::Request((), Request::Write(write)));

    assert!(matches!(group.replies.pop(), Some(Reply::Value(_))));
}

#[test]
fn two_busy_members_do_not_keep_handing_over() {
    let mut group = group_of_two();
    group.run(2);

    for at in 0..2 {
        group.give(at, Input::Request((), Request::Query(encode_value(&()).unwrap().into())));
    }
    let term = group.machines[0].member.raft().term();

    for _ in 0..2 {
        let join = Change::Join(Peer { id: NodeId(3), address: "3".to_owned() });
        group.give(0, Input::Request((), Request::Change(join)));
    }
    assert!(group.machines[0].member.raft().term().0 <= term.0 + 2);
}
