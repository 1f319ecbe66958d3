//! The errors of a replica and of a member.

use norn_raft::codec::CodecError;
use norn_raft::{ConfigError, Index, NodeId, SafetyViolation, StepError};
use norn_storage::DiskError;
use norn_storage::snap_file::SnapError;
use norn_storage::wal::WalError;

/// Why a state machine cannot read a snapshot.
pub type RestoreError = Box<dyn std::error::Error + Send + Sync>;

/// The way out for a member with damaged files.
const REMEDY: &str = "keep the directory, and join with an empty one";

/// An error after which the replica must be dropped. [`Replica::open`](crate::Replica::open) then
/// recovers what is durable, or fails too.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A write has failed, and its effect is unknown.
    #[error("{0}. Free space or repair the disk, and open the member again")]
    Disk(#[from] DiskError),
    /// The WAL cannot be opened.
    #[error("{}", .0.to_string().replace(norn_storage::REMEDY, REMEDY))]
    Wal(#[from] WalError),
    /// The newest snapshot file is missing or corrupt.
    #[error("{0}; {REMEDY}")]
    SnapshotFile(#[from] SnapError),
    /// An intact record does not contain what this crate writes.
    #[error("cannot decode an entry or a snapshot: {0}")]
    Codec(#[from] CodecError),
    /// The options are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A message shows that acknowledged entries were lost, here or on a majority.
    #[error("{0}. {remedy}", remedy = remedy_for(*.0))]
    Safety(StepError),
    /// An earlier run has stopped, because the member had lost entries.
    #[error(
        "rolled-back: this member has lost entries that it had acknowledged, and must not vote. \
         Keep the directory, and join with an empty one"
    )]
    RolledBack,
    /// The state machine has rejected a snapshot.
    #[error(
        "the state machine cannot read a snapshot: {0}. Run a version of the program that can read it"
    )]
    Restore(RestoreError),
    /// The log on the disk does not belong to the member with this ID.
    #[error("the WAL is not that of member {0}; give each member its own directory")]
    ForeignLog(NodeId),
    /// The disk has no member to open.
    #[error(
        "there is no member here. Check the path and the mount. A member that has lost its files \
         must join its group as a new one"
    )]
    NoMember,
    /// The disk has a member's other files, but not its log.
    #[error("wal: it is missing; {REMEDY}")]
    MissingLog,
    /// The log lacks a record that it has had.
    #[error("wal: it lacks its newest file, or is an older copy; {REMEDY}")]
    ShortenedLog,
    /// A new member cannot be made on this disk.
    #[error("there are a member's files here already. Open that member, or use another directory")]
    MemberExists,
    /// The file that names the member and its group cannot be read.
    #[error("{file}: {source}. Keep the directory, and join with an empty one")]
    Identity {
        /// The file's name.
        file: &'static str,
        /// What is wrong with it.
        source: RestoreError,
    },
    /// The log has a command that this program cannot decode. Skipping it would change the state.
    #[error("cannot decode a committed command: {0}. Run the version that the other members run")]
    UnknownCommand(RestoreError),
    /// The group has been upgraded, and this program has not.
    #[error(
        "the group has changed to version {data} of the service, and cannot go back. This program \
         has version {program}, so run the new one"
    )]
    NewerVersion {
        /// The version of the log or the snapshot.
        data: u32,
        /// The newest version that this program contains.
        program: u32,
    },
    /// This program no longer contains the version that the data needs.
    #[error(
        "the data has version {data} of the service, which this program lacks: its oldest is \
         {oldest}. Run a program whose Service::upgrade names version {data}, until each member has \
         saved a snapshot of a later one"
    )]
    MissingVersion {
        /// The version of the log or the snapshot.
        data: u32,
        /// The oldest version that this program contains.
        oldest: u32,
    },
    /// The same commands have had another effect here than in the group.
    #[error(
        "this member differs from its group: {0}. Has the program changed without a new \
         Service::VERSION, or does it depend on a clock, random numbers or the order of a hash map? \
         Run the group's program on this directory, or keep it and join with an empty one. If no \
         majority is left, recover a group from the directory of the last leader"
    )]
    Diverged(Difference),
    /// A new group cannot begin with this state.
    #[error("the state cannot be saved, because {0}")]
    Unsavable(String),
    /// The file does not begin like a backup.
    #[error("this is no backup of a service. Name a backup, or the whole directory of a member")]
    NoBackup,
    /// The backup has a wrong checksum.
    #[error("this backup is damaged or incomplete. Use another one")]
    DamagedBackup,
    /// The member is no longer in its group.
    #[error("this member was removed from its group. To return, join with an empty directory")]
    Removed,
}

/// The first sign that the same commands have had different effects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Difference {
    /// The text names the command.
    #[error("the first other output is that of {0}")]
    Result(String),
    /// All outputs up to this index were the same.
    #[error("the outputs were the same, but the state at entry {0} of the log is another")]
    State(Index),
}

/// Why a follower has not caught up by a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The follower has stopped acknowledging the pieces.
    #[error("the follower does not respond")]
    Stalled,
    /// The follower has received a file with a wrong checksum.
    #[error("the snapshot has arrived corrupt; check the disks of both members")]
    Corrupt,
    /// The log has grown by more than twice the snapshot's size in the meantime.
    #[error("commands arrive faster than the follower catches up; check its link and its disk")]
    TooSlow,
}

fn remedy_for(error: StepError) -> &'static str {
    match error {
        StepError::SafetyViolation(SafetyViolation::Conflict { .. }) => {
            "Were other members' directories restored from copies? This one may have the only copy \
             of some writes, so keep it"
        }
        _ => "Was this directory restored from a copy? Keep it, and join with an empty one",
    }
}
