//! A snapshot's transfer on a network that delays and duplicates.

use norn_raft::MessageKind;
use norn_replica::{Bytes, Event, Message, NodeId, Options, Replica, RestoreError, StateMachine};
use norn_storage::MemDisk;

const LATE: NodeId = NodeId(3);

#[derive(Default)]
struct Text(Vec<u8>);

impl StateMachine for Text {
    type Output = ();

    fn apply(&mut self, command: &[u8]) {
        self.0.extend(command);
    }

    fn save(&self) -> Bytes {
        self.0.clone().into()
    }

    fn restore(snapshot: &[u8]) -> Result<Text, RestoreError> {
        Ok(Text(snapshot.to_vec()))
    }
}

struct Group(Vec<(Replica<Text>, MemDisk)>);

fn options_of(id: NodeId) -> Options {
    let mut options = Options::new(id, vec![NodeId(1), NodeId(2), LATE], id.0);
    options.snapshot_entries = 4;
    options.snapshot_chunk_bytes = 4;
    options
}

impl Group {
    fn new() -> Group {
        let create = |id| {
            let mut disk = MemDisk::new();
            (Replica::create(&mut disk, &options_of(NodeId(id))).unwrap(), disk)
        };

        Group((1..=3).map(create).collect())
    }

    /// Lets one tick pass, and returns the messages to [`LATE`] instead of delivering them.
    fn tick(&mut self) -> Vec<Message> {
        let mut messages = Vec::new();
        for (replica, disk) in &mut self.0 {
            replica.tick();

            for event in replica.poll(disk).unwrap() {
                if let Event::Send(message) = event {
                    messages.push(message);
                }
            }
        }

        let (held, others) = messages.into_iter().partition(|message| message.to == LATE);
        self.deliver(others);
        held
    }

    fn deliver(&mut self, messages: Vec<Message>) {
        for message in messages {
            self.0[message.to.0 as usize - 1].0.step(message).unwrap();
        }
    }
}

/// Seed 13043 of the ledger has found this. The follower knows the transfer again, but has less of
/// it than it has acknowledged.
#[test]
fn transfer_ends_if_its_first_chunk_arrives_again_after_a_restart() {
    let mut group = Group::new();
    for _ in 0..200 {
        group.tick();

        for (replica, _) in group.0.iter_mut().filter(|(replica, _)| replica.raft().is_leader()) {
            replica.propose(Bytes::from_static(b"word")).unwrap();
        }
    }

    let is_chunk = |message: &&Message| message.kind == MessageKind::Snap;
    let mut chunks = Vec::new();
    while chunks.len() < 40 {
        let messages = group.tick();
        chunks.extend(messages.iter().filter(is_chunk).cloned());
        group.deliver(messages);
    }

    let (late, disk) = &mut group.0[2];
    *late = Replica::open(disk, &options_of(LATE)).unwrap();
    late.step(chunks.swap_remove(0)).unwrap();

    for _ in 0..300 {
        let messages = group.tick();
        group.deliver(messages);
    }

    assert!(!group.0[0].0.state().0.is_empty());
    assert_eq!(group.0[2].0.state().0, group.0[0].0.state().0);
}
