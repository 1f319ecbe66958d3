//! A directory that the `Replica` of 0.5.0 has written.

use std::path::Path;
use std::process::Command;

use norn_files::{DataDirPaths, LayeredDisk};
use norn_replica::{Bytes, Error, NodeId, Options, Replica, RestoreError, StateMachine};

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

fn open_as_leader(disk: &mut LayeredDisk, options: &Options) -> Replica<Text> {
    let mut replica = Replica::open(disk, options).unwrap();

    while !replica.raft().is_leader() {
        replica.tick();
        replica.poll(disk).unwrap();
    }
    replica
}

/// The sample has one command for each letter: some in a snapshot, and the others in two segments.
#[test]
fn directory_of_0_5_0_opens_and_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/replica-0.5.0.tar.gz");
    assert!(
        Command::new("tar").arg("-xzf").arg(sample).current_dir(&dir).status().unwrap().success()
    );

    let mut disk = LayeredDisk::plain(DataDirPaths::new(dir.path()));
    let mut options = Options::new(NodeId(1), vec![NodeId(1)], 1);
    options.snapshot_entries = 3;
    assert!(matches!(Replica::<Text>::create(&mut disk, &options), Err(Error::MemberExists)));

    let mut replica = open_as_leader(&mut disk, &options);
    assert_eq!(replica.state().0, b"abcdefghijklmnopqrstuvwxyz");

    for digit in b'0'..=b'9' {
        replica.propose(vec![digit].into()).unwrap();
        replica.poll(&mut disk).unwrap();
    }

    let replica = open_as_leader(&mut disk, &options);
    assert_eq!(replica.state().0, b"abcdefghijklmnopqrstuvwxyz0123456789");
}
