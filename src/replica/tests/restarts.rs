//! What a member knows after a restart.

use std::time::Duration;

use norn_replica::member::{
    Change, ClientSession, Identity, Member, Output, Peer, Reply, Request, Settings, decode_value,
    encode_value,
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

#[derive(Default)]
struct Group {
    members: Vec<(Member<Clock, ()>, MemDisk)>,
    now: Duration,
    replies: Vec<Reply>,
}

impl Group {
    fn add(&mut self, identity: &Identity) {
        let mut disk = MemDisk::new();
        let settings = Settings::new(identity.member.id.0);

        let member = Member::create(&mut disk, identity, settings, self.now).unwrap();
        self.members.push((member, disk));
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 100 {
            self.now += Duration::from_millis(10);
            (0..self.members.len()).for_each(|at| self.poll(at));
        }
    }

    fn poll(&mut self, at: usize) {
        let (member, disk) = &mut self.members[at];
        let from = member.identity().member.clone();

        for output in member.poll(disk, self.now).unwrap() {
            match output {
                Output::Send(to, message) => {
                    if let Some((receiver, _)) = self.members.get_mut(to.0 as usize - 1) {
                        receiver.receive(&from, message).unwrap();
                    }
                }
                Output::Respond((), response) => self.replies.push(response.result.unwrap()),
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
    assert!(group.members[0].0.is_sole_founder());

    group.members[0].0.request((), Request::Change(Change::Join(peer(2))));
    group.run(1);
    group.add(&Identity { member: peer(2), ..first });
    group
}

/// Another group that reaches a sole founder stops it for good.
#[test]
fn founder_does_not_count_as_alone_before_it_has_applied_its_log() {
    let mut group = group_of_two();
    group.run(2);

    let (founder, disk) = &mut group.members[0];
    *founder = Member::open(disk, Settings::new(3), group.now).unwrap();

    for _ in 0..5 {
        assert!(!group.members[0].0.is_sole_founder());
        group.run(1);
    }
}

#[test]
fn idle_time_counts_after_a_restart_of_the_next_leader() {
    let mut group = group_of_two();
    group.run(60);

    let (second, disk) = &mut group.members[1];
    *second = Member::open(disk, Settings::new(3), group.now).unwrap();
    group.run(1);

    assert!(group.members[0].0.hand_over());
    group.run(1);
    assert!(group.members[1].0.raft().is_leader());

    let write = ClientSession::new(1).begin(encode_value(&()).unwrap().into());
    group.members[1].0.request((), Request::Write(write));
    group.run(1);

    let Some(Reply::Value(value)) = group.replies.pop() else { panic!("the write has no output") };
    let time: Duration = decode_value(&value).unwrap();
    assert!((63..=64).contains(&time.as_secs()), "{time:?}");
}
