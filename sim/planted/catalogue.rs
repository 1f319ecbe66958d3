//! The catalogue: what each mistake breaks, who made it before, and which program should find it.

/// Program that looks for a bug, with its faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detector {
    /// The simulator's core tier, with this profile.
    Core(&'static str),
    /// What `nornutl` restores from a disk of the simulator's core tier.
    Restored,
    /// The simulator's cluster tier, with this profile.
    Cluster(&'static str),
    /// A fuzz target (`fuzz/exam`).
    Fuzz,
}

macro_rules! catalogue {
    ($($(#[doc = $cause:literal])+ $mutant:ident: $origin:literal, $detector:expr;)*) => {
        /// The planted bugs. The text of each says what is wrong.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[doc = $cause])+ $mutant,)*
        }

        impl Mutant {
            pub const ALL: &[Mutant] = &[$(Mutant::$mutant),*];

            pub fn name(self) -> &'static str {
                match self { $(Mutant::$mutant => stringify!($mutant),)* }
            }

            /// What is wrong, in one line.
            pub fn cause(self) -> &'static str {
                match self { $(Mutant::$mutant => concat!($($cause),+).trim_ascii(),)* }
            }

            /// Source of this mistake, or of one like it: an issue or pull request of etcd unless
            /// it says otherwise, or a section of the Raft thesis.
            pub fn origin(self) -> &'static str {
                match self { $(Mutant::$mutant => $origin,)* }
            }

            pub fn detector(self) -> Detector {
                match self { $(Mutant::$mutant => $detector,)* }
            }
        }
    };
}

use Detector::{Cluster, Core, Fuzz, Restored};

catalogue! {
    // Raft: votes.
    /// The vote is not read back after a restart.
    VoteForgotten: "thesis 3.8", Core("storm");
    /// A candidate counts its own vote before it is durable, and asks for others.
    OwnVoteEarly: "thesis 3.8", Core("storm");
    /// A candidate asks for votes before its own is durable.
    VoteAskedEarly: "found by this simulator (storm 732); etcd-io/raft with asynchronous writes", Core("storm");
    /// A second answer of the same voter counts as a second vote.
    VotesCountedTwice: "thesis 3.4", Core("storm");
    /// A node votes for whoever asks, also twice in a term.
    VoteTwice: "thesis 3.4", Core("storm");
    /// Votes and acknowledgements of an older term count in this one.
    StaleReplies: "thesis 3.3", Core("storm");
    /// Messages of an older term are ignored without telling the sender of the new one.
    LowerTermSilent: "8501, PR 8525", Core("storm");
    /// A member votes for whoever has the longer log, whatever its last term.
    LongerLogWins: "constructed", Core("storm");
    /// A leader whose successor does not take over goes on refusing proposals.
    TransfereeKept: "constructed", Core("storm");

    // Raft: the log.
    /// A leader counts its own entries before they are durable.
    OwnAppendEarly: "thesis 10.2.1", Core("storm");
    /// A single voter applies and answers what is not durable yet.
    SoleVoterHasty: "14370", Core("storm");
    /// Entries and votes count as saved when they were written, without a sync.
    SyncIgnored: "14143 (Jepsen)", Core("storm");
    /// The index that a majority has is looked for one place too high.
    QuorumOffByOne: "databendlabs/openraft 1802", Core("storm");
    /// A leader commits entries of older terms by counting who has them.
    OldTermCounted: "logcabin 44; thesis 3.6.2", Core("storm");
    /// A follower commits what it has, also where that was not compared with the leader's log.
    CommitUnverified: "thesis 3.5", Core("storm");
    /// An append replaces everything behind its predecessor, also entries that match.
    AppendTruncates: "thesis 3.5", Core("storm");
    /// A snapshot replaces the log even if that goes on beyond it.
    SnapshotOverwrites: "thesis 5.1", Core("storm");
    /// A write that was acknowledged counts for whatever entry has that index now.
    LogStableWithoutTerm: "etcd-io/raft, append ABA race", Core("storm");
    /// Handing out committed entries in pages takes the commit index back to the page.
    CommitPaged: "etcd-io/raft PR 10063", Core("storm");
    /// A leader that looks for the place where two logs part waits for ever if one message gets lost.
    LostProbeAwaited: "constructed", Core("storm");
    /// A leader that hears that its snapshot got lost goes on waiting for it to arrive.
    LostSnapshotAwaited: "constructed", Core("storm");
    /// Entries that replace others which are on their way to the disk are not written.
    ReplacedUnwritten: "constructed", Core("storm");

    // Raft: reads.
    /// A linearizable read is answered without asking whether the leader still leads.
    ReadUnconfirmed: "thesis 6.4", Core("storm");
    /// A new leader answers reads before it has committed anything.
    ReadBeforeCommit: "7331, 12680", Core("storm");
    /// Rounds of reads share their numbers, so that a late echo of one confirms the next.
    ReadNumberReused: "20418, PR 21399", Core("storm");
    /// A leader trusts its clock instead of asking for echoes.
    ReadByLease: "thesis 6.4.1", Core("storm");
    /// A read is released one entry before what it must see is applied.
    ReadReleasedEarly: "constructed", Core("storm");

    // Raft: membership.
    /// A leader accepts a membership change before it has committed anything.
    ChangeBeforeCommit: "raft-dev 2015, single-server changes", Core("storm");
    /// A membership change is accepted while another is not applied.
    TwoChangesPending: "thesis 4.1", Core("storm");
    /// A restart makes voters of learners.
    LearnerRestoredAsVoter: "etcd-io/raft e515a67, bd3c759", Core("storm");
    /// What a learner has counts towards the majority that commits.
    LearnerCounts: "thesis 4.2.1", Core("storm");
    /// A leader goes on leading while enough learners answer it.
    LearnerKeepsLeader: "thesis 6.2", Core("storm");
    /// A snapshot replaces the log, but not who may vote.
    SnapshotKeepsVoters: "constructed", Core("storm");
    /// After a member has left, nobody looks whether a majority of the others has what is not committed yet.
    SmallerQuorumUnseen: "constructed", Core("storm");
    /// A learner that was promoted neither campaigns nor is handed the lead until it starts anew.
    PromotedNeverLeads: "constructed", Core("storm");

    // Storage.
    /// The applied index is stored in a batch of its own, before what was applied.
    AppliedAhead: "13766", Core("storm");
    /// The applied index that is stored trails what was applied.
    AppliedBehind: "11651, PR 11652", Core("storm");
    /// A checkpoint has the applied index of the one before.
    CheckpointForgets: "14685, PR 14733", Core("storm");
    /// The WAL knows of a checkpoint before that is durable.
    CheckpointRecordedEarly: "10219, PR 11888", Core("storm");
    /// A restart after a failed sync counts on what only the page cache holds.
    UnsyncedTrusted: "PostgreSQL's fsync surprise, 2018; etcd", Core("storm");
    /// The name of a new WAL segment is not synced.
    CutUnsynced: "14098", Core("storm");
    /// The commit index is not read back after a restart.
    CommitForgotten: "constructed", Core("storm");
    /// The WAL reader takes a record whose checksum does not hold.
    WalChecksumUnread: "11918, PR 11924", Core("storm");
    /// A restart leaves out the last entry of the WAL.
    WalTailUnread: "14098 (Jepsen)", Core("storm");
    /// A received database is read into whatever the last attempt left behind.
    ImportOverLeftovers: "PR 11613", Core("storm");
    /// Cleaning up keeps the newest received database instead of the one that is about to be read.
    ReceivedSwept: "18055, 20133, 20657", Core("storm");
    /// A snapshot replaces the state while writes of the old one are under way.
    InstallBesideWrites: "20271, PR 20553", Core("storm");
    /// raft hears that a snapshot is there before it is the state.
    SnapshotAppliedEarly: "constructed", Core("storm");
    /// A snapshot replaces the state, but not the leases in memory.
    LeasesKept: "14571", Core("storm");
    /// A new segment of the WAL repeats the first state since the start, and not the last one.
    OldStateRepeated: "constructed", Core("storm");
    /// When a segment of the WAL has become full, its end is not synced, only the next one.
    FullSegmentUnsynced: "constructed", Core("storm");
    /// A write of the WAL that met a full disk is repeated, and the file is not cut back first.
    FullWriteContinued: "constructed", Core("storm");
    /// A checkpoint syncs the segment that is appended to, and none that became full since the last one.
    SealedUnsynced: "constructed", Core("storm");
    /// Whoever reads history from the last revision of a segment on begins with the next segment.
    ScanSkipsBorder: "constructed", Core("storm");
    /// A block is read from the disk although its end is still being written.
    UnwrittenCached: "constructed", Core("storm");
    /// What dies while its segment is being replaced lives again in the new one.
    LateDeathsForgotten: "constructed", Core("storm");
    /// A segment that replaces several says that it begins where the last of them did.
    JoinedSegmentLow: "constructed", Core("storm");
    /// A checkpoint does not say what died in a segment that an earlier one has listed.
    DeathsUnsaved: "constructed", Core("storm");
    /// Whoever goes on reading a received database in the middle of a page begins with the next page.
    PageSkipped: "constructed", Core("storm");
    /// The last page of a database that is sent is left out if it has a single element.
    LoneElementLeft: "constructed", Core("storm");

    // The key space.
    /// A restart takes the highest revision of a live key for the current one.
    RevisionOfSurvivors: "17780", Core("storm");
    /// A restart knows only the newest revision of a key.
    RestoreReplaces: "PR 8127", Core("storm");
    /// Compaction at the revision of a deletion drops the tombstone.
    TombstoneDropped: "18089", Core("storm");
    /// Compaction at the revision of a deletion drops the tombstone if a restart found nothing else of the key.
    TombstoneAloneDropped: "19179, PR 19188", Core("storm");
    /// Compaction takes the revision that a reader at its own revision needs.
    CompactionTakesLive: "constructed", Core("storm");
    /// A put may name a lease that is gone.
    PutWithoutLease: "Jepsen etcd 3.4.3", Core("storm");
    /// Members that have nobody to answer skip the ranges of a transaction, and the errors these make.
    TxnRangeSkipped: "18667", Core("storm");
    /// A transaction that fails in the middle leaves its first half behind.
    TxnHalfApplied: "PR 18799", Core("storm");
    /// Whether a put fits the quota is decided when it is applied, by the member's own size.
    QuotaInApply: "constructed", Core("storm");
    /// The highest revision that a range may show is left out.
    MaxBoundExclusive: "constructed", Core("storm");
    /// A range with a limit looks at no more keys than that, although bounds on when they were made leave some out.
    CreateBoundForgotten: "constructed", Core("storm");
    /// Keys sorted by when they were made come in the order of their last changes.
    CreateOrderIsMod: "constructed", Core("storm");
    /// A key that is read at an older revision has the version that came after it.
    OldVersionOneHigh: "constructed", Core("storm");
    /// A key whose first versions were compacted counts from one again after a restart.
    VersionsCountedAnew: "constructed", Core("storm");
    /// Of a range that a transaction compares, only the first key counts.
    CompareFirstOnly: "constructed", Core("storm");
    /// A transaction that writes only if its comparisons fail is taken for one that reads.
    FailureBranchUnread: "constructed", Core("storm");
    /// A put that is to keep value and lease keeps the value only.
    LeaseLostBesideValue: "constructed", Core("storm");
    /// Where the keys of an older revision are counted, those that were deleted since are left out.
    DeathUncounted: "constructed", Core("storm");
    /// A restart forgets a compaction that was accepted and not finished.
    ScheduledForgotten: "constructed", Core("storm");
    /// The first change of a key after a compaction has no previous value.
    PrevAtCompactedLost: "constructed", Core("storm");
    /// A range that has just as many keys as its limit says that there are more.
    MoreAtLimit: "constructed", Core("storm");

    // Watching.
    /// A request for progress is answered with the current revision although events are waiting.
    ProgressUnsynced: "15220", Core("storm");
    /// The cursor of a watcher that is up to date stays behind; a snapshot sends it back there.
    CursorLeftBehind: "15271", Core("storm");
    /// A watcher that catches up is told the last revision of each step twice.
    CatchUpOverlaps: "17247, PR 17228", Core("storm");
    /// A slow watcher whose revisions were compacted goes on behind them, and is not told.
    CancelSkipped: "17529, PR 17555", Core("storm");
    /// A watch of the future begins now once a snapshot was received.
    FutureLowered: "20221, PR 20281", Core("storm");
    /// A watch that resumes at a revision begins with the one after it.
    WatchSkips: "constructed", Core("storm");
    /// Watchers are told of a transaction before reads at that member show it.
    ReadBehindWatch: "constructed", Core("storm");
    /// The previous value of an event is the one it has itself.
    PrevValueIsOwn: "constructed", Core("storm");
    /// A watch is given a number that the client has chosen for another one, which then hears nothing.
    WatchIdTaken: "constructed", Core("storm");
    /// A watch of the future is told of progress before that has come.
    FutureProgress: "constructed", Core("storm");
    /// A response overtakes an earlier one whose previous values are still being read.
    BacklogOvertaken: "constructed", Core("storm");
    /// The last piece of a response that was split says that another one follows.
    LastFragmentOpen: "constructed", Core("storm");
    /// When a watch ends, those of long ranges may not hear of keys at their ends any more.
    ReachUnmeasured: "constructed", Core("storm");

    // What is read in pieces.
    /// Each piece of a long range shows the newest revision.
    RangePiecesMixed: "constructed", Core("storm");
    /// A compaction removes what a long range has still to read.
    CompactionHasty: "constructed", Core("storm");
    /// A hash goes on with what was written since it began.
    HashMixed: "constructed", Core("storm");
    /// A read that comes later joins a round of reads that is asked for again, and takes its first answer.
    ReadJoinsRound: "constructed", Core("storm");

    // Limits.
    /// A watch stream has room however many responses are on their way.
    WatchRoomUnread: "constructed", Core("storm");
    /// The log in memory is kept for members that are behind, whatever its size.
    LogBytesUnread: "constructed", Core("storm");
    /// Applying goes on, however far the disk of the revision log is behind.
    UnwrittenUnbounded: "constructed", Core("storm");
    /// A call whose caller is gone is kept until it can be answered.
    ForgottenKept: "constructed", Core("storm");

    // What clients make of an answer.
    /// The server ends a call a moment before its client's time is over.
    DeadlineEarly: "found with etcd's Go client", Cluster("storm");
    /// A write that was accepted is answered with the words for one that was not.
    AcceptedAsDeadline: "constructed", Core("storm");
    /// A member that stood still passes writes on to a leader that no longer reads from it.
    ProposedUnheard: "found with a paused process", Cluster("swarm");
    /// A write whose caller was told that it will not happen still waits for a leader, and happens.
    HeldAfterDeadline: "constructed", Core("storm");

    // Leases.
    /// A leader that was replaced keeps its clocks, and revokes what the new one renews.
    RevokeByExLeader: "12528, 15247", Core("storm");
    /// A leader that stood still renews leases without proving that it leads.
    RenewUnproved: "PR 20615", Core("storm");
    /// A new leader starts no clocks for the leases that there are.
    LeaseClockStopped: "9888, PR 13508", Core("storm");
    /// A key that was deleted is still listed with its lease.
    DeletedStaysLeased: "constructed", Core("storm");
    /// A lease that was revoked is there again after a restart.
    RevokedLeaseStored: "constructed", Core("storm");
    /// A key that gets another lease still goes with the first one.
    KeyOfTwoLeases: "constructed", Core("storm");
    /// A lease that was revoked takes the next one of the same number with it when its time would have been over.
    DueOutlivesLease: "constructed", Core("storm");
    /// Whoever renews a lease that has just run out is never answered if the leader changes.
    RenewalForgotten: "constructed", Core("storm");

    // Versions.
    /// A snapshot replaces the state, but not the version of the cluster.
    VersionOutlivesSnapshot: "constructed", Core("storm");
    /// A cluster that went back, and is not to any more, keeps the lower version.
    VersionStaysBehind: "constructed", Core("storm");

    // Recordings.
    /// A member that goes on from its image has forgotten who waits for an answer.
    ImageForgetsCalls: "constructed", Core("storm");

    // The last survivor of a cluster.
    /// `--force-new-cluster` drops what the member did not know to be committed.
    SurvivorForgets: "etcd's own --force-new-cluster", Core("storm");
    /// It leaves a removal of the others uncommitted that the log ends with.
    SurvivorTailLeft: "found by this simulator (storm 100295)", Core("storm");
    /// It carries out its own removal, to which no majority had agreed.
    SurvivorLeaves: "found by this simulator (storm 2011261)", Core("storm");
    /// The others are back after the next start.
    SurvivorHasCompany: "constructed", Core("storm");

    // A cluster that is restored.
    /// The new members count on from what the lost cluster had applied, and leave out their own first entries.
    RestoredIndexKept: "constructed", Restored;
    /// What only the log of the lost member has is left out.
    RestoredWithoutLog: "constructed", Restored;
    /// Revisions are not raised, so that clients take new ones for old.
    RestoredWithoutGap: "constructed", Restored;

    // Users.
    /// What a user was allowed once is remembered when it is allowed no more.
    RevokedStillGranted: "constructed", Core("storm");
    /// A snapshot replaces the state, but not the users.
    UsersOutliveSnapshot: "14571", Core("storm");
    /// Whoever may write a key is also told what stood there.
    PreviousValueTold: "constructed", Core("storm");
    /// Anybody may end a lease, and the keys with it.
    LeaseEndUnguarded: "constructed", Core("storm");
    /// Anybody may watch.
    WatchUnguarded: "constructed", Core("storm");
    /// Who was given a token keeps it when the password changes.
    TokenOutlivesPassword: "constructed", Core("storm");
    /// The token of a deleted user is that of the next one with the same name.
    TokenOutlivesUser: "constructed", Core("storm");
    /// A request counts, although rights have changed since somebody looked who asks.
    OldRightsCount: "constructed", Core("storm");
    /// What is granted for one range changes what was granted for another that begins with the same key.
    PermissionOfSameKey: "constructed", Core("storm");
    /// Who had a deleted role has the next one of the same name.
    RoleOutlivesDeletion: "constructed", Core("storm");
    /// Authentication is off again after a restart.
    AuthOnInMemory: "constructed", Core("storm");
    /// Whoever may read a range, and also a part of it, may not read what follows that part.
    PermissionShortened: "constructed", Core("storm");
    /// Nobody looks whether a user may do what a transaction does if its comparisons fail.
    FailureBranchUnguarded: "constructed", Core("storm");

    // Alarms.
    /// An alarm that an operator took back is there again after a restart.
    AlarmReturns: "constructed", Core("storm");
    /// Transactions go on writing although there is no space.
    TxnDespiteAlarm: "constructed", Core("storm");

    // Members.
    /// Who was promoted is a learner again after a restart.
    PromotionInMemory: "constructed", Core("storm");
    /// A member that gets another peer URL cannot keep one that it had.
    OwnUrlTaken: "constructed", Core("storm");

    // Snapshots and checkpoints.
    /// A database that is sent has revisions of after its applied index.
    ExportGoesOn: "constructed", Core("storm");
    /// The state that a snapshot brought gets its name, but not durably.
    InstalledUnsynced: "constructed", Core("storm");
    /// A compaction removes what a database that is being written has still to get.
    CompactionBesideExport: "constructed", Core("storm");
    /// A start that finds an image of the index beside its checkpoint leaves out the first revision behind it.
    ImageSkipsNext: "constructed", Core("storm");
    /// Whoever waits for the end of a compaction is forgotten when an earlier one ends.
    LaterCompactionUnanswered: "constructed", Core("storm");

    // The server around the node.
    /// A new stream of appends to a member goes on with the positions of the one before.
    StreamGoesOn: "constructed", Cluster("storm");
    /// A call may get the answer of one that was given up before.
    TokenReused: "constructed", Cluster("storm");
    /// Events that reach a connection together count as one that it has taken, until there is no room for more.
    JoinedCountAsOne: "constructed", Cluster("storm");
    /// A member that cannot reach the leader says that a lease is gone.
    UnreachableMeansGone: "constructed", Cluster("storm");
    /// Whoever waits for a lock does not hear of it if that is released before the watch begins.
    LockLooksAway: "constructed", Cluster("storm");
    /// The leader never hears that a snapshot could not be sent.
    SnapshotFailureUntold: "constructed", Cluster("storm");
    /// A member is looked for at the peer URLs that it had before they were changed.
    OldUrlsKept: "constructed", Cluster("storm");

    /// The answer of another cluster's member at an old address counts.
    ForeignAnswerTaken: "found while a cluster was replaced in place", Cluster("storm");

    // Connections on other threads.
    /// An answer goes to the oldest call of its connection, whichever call it is for.
    AnswerAstray: "constructed", Cluster("storm");
    /// The window of a connection does not grow again when the server has taken data.
    WindowKept: "constructed", Cluster("storm");
    /// A thread that reads by itself does not ask the node from when on it may.
    ReadBesideUnasked: "constructed", Cluster("storm");
    /// A thread is not woken for the letters of another one. They lie until it wakes for another reason.
    LettersUnannounced: "constructed", Cluster("calm");
    /// A request reaches the node twice when its connection is on another thread.
    RequestTwice: "constructed", Cluster("storm");
    /// A connection that moves leaves its open calls behind.
    StreamsLeftBehind: "constructed", Cluster("calm");

    // The client (`norn-client`).
    /// A write is sent again although the last attempt may have happened.
    ClientRepeatsWrites: "etcd's Go client: context deadline of an attempt", Cluster("client");
    /// A call whose connection broke counts as one that did not happen.
    ClientForgetsDoubt: "constructed", Cluster("client");
    /// A watch goes on with the last revision that it told.
    ClientWatchRepeats: "constructed", Cluster("client");
    /// A watch whose connection broke goes on with what comes next, and not after its last event.
    ClientWatchSkips: "constructed", Cluster("client");
    /// A client takes a lock when the one right before it has left the queue. Others may still be there.
    ClientLooksOnce: "constructed", Cluster("client");

    // What only the fuzz targets are examined with.
    /// Padding of a frame is taken for data.
    PaddingKept: "constructed", Fuzz;
    /// A torn tail of the WAL is reported and left in the file.
    WalTailUnrepaired: "14140", Fuzz;
    /// The revision log takes a batch that does not continue the chain.
    RevlogChainUnread: "constructed", Fuzz;
    /// Elements of a bbolt page are not checked to end within it.
    BoltElementUnchecked: "constructed", Fuzz;
    /// A snapshot file is taken whatever its checksum says.
    SnapChecksumUnread: "constructed", Fuzz;
    /// A proposal that was lost is never answered.
    ProposalNeverExpires: "constructed", Fuzz;
    /// A stream decoder forgets where the last append ended.
    AppendPositionKept: "constructed", Fuzz;
    /// The length of a field is believed, although the request ends before.
    RequestLengthBelieved: "constructed", Fuzz;
    /// A duration without a unit means seconds.
    DurationWithoutUnit: "constructed", Fuzz;
    /// The digits of an escape in JSON are not looked at.
    JsonEscapeUnread: "constructed", Fuzz;
    /// A duration in a configuration file is taken for milliseconds.
    FileDurationInMillis: "constructed", Fuzz;

    // The flight recorder.
    /// A new part of a recording numbers its received databases on from the part before.
    ReceivedCountedOn: "constructed", Cluster("storm");
    /// A later part of a recording begins with the checksum of the member's start.
    PartSumStale: "constructed", Cluster("storm");
    /// A recording does not say that the reader of a long answer has gone.
    GoneReadersUnrecorded: "constructed", Cluster("storm");
    /// A recording leaves out the snapshots and databases that a member finds at its start.
    SnapFolderUnkept: "constructed", Cluster("storm");

    // Clients that read slowly.
    /// A connection is flushed only right after a write, so TLS keeps the last records for ever.
    FlushOnlyAfterWrite: "found with a slow client", Cluster("storm");
    /// The bytes of a short write are sent again if a large piece is queued behind the rest.
    ShortWriteRepeated: "constructed", Cluster("storm");

    // Faults during disaster recovery.
    /// `--force-new-cluster` does not sync the entries that remove the other members.
    SurvivorUnsynced: "constructed", Core("storm");
    /// A restored member that crashed while it read its database never reads it again.
    ImportNotRepeated: "constructed", Cluster("storm");
    /// A member of another cluster is refused like a removed one, so an old member stops a restored one.
    ForeignMemberDismissed: "constructed", Cluster("storm");

    // Checks for corrupt data.
    /// A compaction of the newest revision raises the alarm CORRUPT for a member that has no hash of it.
    FalseCorruptAlarm: "found by the simulator", Cluster("swarm");

    // Damaged and stalled disks.
    /// A start that finds no WAL removes the revision log, and bootstraps an empty member.
    MissingWalErasesStore: "3065, 7287, 11726", Core("storm");
    /// A hole in the synced records of the WAL is taken for its end.
    WalHoleIsTail: "found with real processes", Core("storm");
    /// A leader whose disk hangs stays leader, and revokes leases whose renewals wait for it.
    StalledLeaderStays: "13527, 15247", Core("storm");
}
