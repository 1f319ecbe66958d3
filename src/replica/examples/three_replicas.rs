//! Three replicas of a counter, with a network and disks in memory.

use std::error::Error;

use norn_replica::{Bytes, Event, Message, NodeId, Options, Replica, RestoreError, StateMachine};
use norn_storage::MemDisk;

const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Adds up the bytes of all commands.
#[derive(Default)]
struct Sum(u64);

impl StateMachine for Sum {
    type Output = u64;

    fn apply(&mut self, command: &[u8]) -> u64 {
        self.0 += command.iter().copied().map(u64::from).sum::<u64>();
        self.0
    }

    fn save(&self) -> Bytes {
        self.0.to_le_bytes().to_vec().into()
    }

    fn restore(snapshot: &[u8]) -> Result<Sum, RestoreError> {
        Ok(Sum(u64::from_le_bytes(snapshot.try_into()?)))
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut members = Vec::new();
    for id in VOTERS {
        let mut disk = MemDisk::new();
        let options = Options::new(id, VOTERS.to_vec(), id.0);
        members.push((Replica::<Sum>::create(&mut disk, &options)?, disk));
    }

    let mut network: Vec<Message> = Vec::new();
    let mut is_proposed = false;

    while members.iter().any(|(replica, _)| replica.state().0 != 5) {
        for message in network.drain(..) {
            let (replica, _) = &mut members[message.to.0 as usize - 1];
            replica.step(message)?;
        }

        for (replica, disk) in &mut members {
            replica.tick();
            if replica.raft().is_leader() && !is_proposed {
                is_proposed = replica.propose(vec![2, 3].into()).is_ok();
            }

            for event in replica.poll(disk)? {
                match event {
                    Event::Send(message) => network.push(message),
                    Event::Applied { output, .. } => println!("{}: {output}", replica.raft().id()),
                    _ => {}
                }
            }
        }
    }
    Ok(())
}

#[test]
fn all_replicas_apply_the_command() {
    main().unwrap();
}
