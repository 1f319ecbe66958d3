//! The mutants of version 0.3.0, as an enum. None can be added to it: the patches in `sim/mutants`
//! are the list of mutants.

/// The program that must detect a mutant.
#[deprecated(note = "use `norn_mutate::Detector`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detector {
    /// The simulator's core tier, with this profile.
    Core(&'static str),
    /// What `nornutl` restores from a disk of the simulator's core tier.
    Restored,
    /// The simulator's cluster tier, with this profile.
    Cluster(&'static str),
    /// A fuzz target (`fuzz/mutants`).
    Fuzz,
}

/// An entry is `Name: origin, detector;`. Rust has no aliases for variants, so a renamed mutant is
/// written `Old as New`: it keeps its variant, and `New` is its name and a constant.
macro_rules! catalogue {
    ($($(#[doc = $cause:literal])+ $mutant:ident $(as $name:ident)?: $origin:literal, $detector:expr;)*) => {
        /// The mutants of version 0.3.0. Their patches are in `sim/mutants`.
        #[deprecated(note = "name a mutant by a string, and list them with `norn_mutate::load`")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[doc = $cause])+ $mutant,)*
        }

        impl Mutant {
            pub const ALL: &[Mutant] = &[$(Mutant::$mutant),*];

            $($(
                #[allow(non_upper_case_globals, reason = "it is used like a variant")]
                pub const $name: Mutant = Mutant::$mutant;
            )?)*

            /// The current name, and then the earlier one if there is one.
            fn names(self) -> &'static [&'static str] {
                match self {
                    $(Mutant::$mutant => &[$(stringify!($name),)? stringify!($mutant)],)*
                }
            }

            pub fn name(self) -> &'static str {
                self.names()[0]
            }

            /// Also accepts an earlier name, which scripts and saved cases may have.
            pub fn from_name(name: &str) -> Option<Mutant> {
                Mutant::ALL.iter().copied().find(|mutant| mutant.names().contains(&name))
            }

            /// What is wrong, in one line.
            pub fn cause(self) -> &'static str {
                match self { $(Mutant::$mutant => concat!($($cause),+).trim_ascii(),)* }
            }

            /// Where this bug or a similar one is known from: an etcd issue or pull request unless
            /// stated otherwise, or a section of the Raft thesis.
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
    /// A candidate counts its own vote and requests others before the vote is durable.
    OwnVoteEarly: "thesis 3.8", Core("storm");
    /// A candidate requests votes before its own is durable.
    VoteAskedEarly as VoteRequestedEarly: "found by this simulator (storm 732); etcd-io/raft with asynchronous writes", Core("storm");
    /// A duplicate response from one voter counts as a second vote.
    VotesCountedTwice: "thesis 3.4", Core("storm");
    /// A node grants every vote request, even twice in one term.
    VoteTwice: "thesis 3.4", Core("storm");
    /// Votes and acknowledgements from an older term count in the current one.
    StaleReplies: "thesis 3.3", Core("storm");
    /// A message from an older term is dropped without notifying the sender of the new term.
    LowerTermSilent: "8501, PR 8525", Core("storm");
    /// A member votes for a candidate with a longer log, regardless of its last term.
    LongerLogWins: "constructed", Core("storm");
    /// A leader keeps dropping proposals after a leadership transfer has timed out.
    TransfereeKept: "constructed", Core("storm");

    // Raft: the log.
    /// A leader counts its own entries before they are durable.
    OwnAppendEarly: "thesis 10.2.1", Core("storm");
    /// A single voter applies and acknowledges entries before they are durable.
    SoleVoterHasty as SoleVoterAppliesEarly: "14370", Core("storm");
    /// Entries and votes count as persisted after the write, without an fsync.
    SyncIgnored: "14143 (Jepsen)", Core("storm");
    /// The quorum index is taken from one position too high.
    QuorumOffByOne: "databendlabs/openraft 1802", Core("storm");
    /// A leader commits entries of older terms by counting replicas.
    OldTermCounted: "logcabin 44; thesis 3.6.2", Core("storm");
    /// A follower commits entries that were not matched against the leader's log.
    CommitUnverified: "thesis 3.5", Core("storm");
    /// An append truncates everything after its previous entry, even entries that match.
    AppendTruncates: "thesis 3.5", Core("storm");
    /// A snapshot replaces a log that extends beyond it.
    SnapshotOverwrites: "thesis 5.1", Core("storm");
    /// A storage acknowledgement marks an index as stable without checking its term.
    LogStableWithoutTerm: "etcd-io/raft, append ABA race", Core("storm");
    /// Paginating committed entries moves the commit index back to the end of the page.
    CommitPaged: "etcd-io/raft PR 10063", Core("storm");
    /// A leader stops probing a follower if one probe is lost.
    LostProbeAwaited: "constructed", Core("storm");
    /// A leader keeps waiting for a snapshot that was reported as failed.
    LostSnapshotAwaited: "constructed", Core("storm");
    /// Entries that replace in-flight unstable entries are not written.
    ReplacedUnwritten: "constructed", Core("storm");

    // Raft: reads.
    /// A linearizable read is served without confirming the leadership.
    ReadUnconfirmed: "thesis 6.4", Core("storm");
    /// A new leader serves reads before it has committed an entry of its term.
    ReadBeforeCommit: "7331, 12680", Core("storm");
    /// ReadIndex rounds reuse their numbers, so a late acknowledgement confirms the next round.
    ReadNumberReused: "20418, PR 21399", Core("storm");
    /// A leader relies on its clock instead of heartbeat acknowledgements for reads.
    ReadByLease: "thesis 6.4.1", Core("storm");
    /// A read is released one entry before its read index is applied.
    ReadReleasedEarly: "constructed", Core("storm");

    // Raft: membership.
    /// A leader accepts a membership change before it has committed anything.
    ChangeBeforeCommit: "raft-dev 2015, single-server changes", Core("storm");
    /// A membership change is accepted while another is not applied.
    TwoChangesPending: "thesis 4.1", Core("storm");
    /// A restart turns learners into voters.
    LearnerRestoredAsVoter: "etcd-io/raft e515a67, bd3c759", Core("storm");
    /// Learners count towards the commit quorum.
    LearnerCounts: "thesis 4.2.1", Core("storm");
    /// Learners count towards CheckQuorum, so a leader without a quorum stays.
    LearnerKeepsLeader: "thesis 6.2", Core("storm");
    /// A snapshot replaces the log, but not the membership.
    SnapshotKeepsVoters: "constructed", Core("storm");
    /// After a member is removed, the commit index is not recomputed for the smaller quorum.
    SmallerQuorumUnseen: "constructed", Core("storm");
    /// A promoted learner neither campaigns nor accepts a leadership transfer until it restarts.
    PromotedNeverLeads: "constructed", Core("storm");

    // Storage.
    /// The applied index is stored in its own batch, before the changes that it covers.
    AppliedAhead: "13766", Core("storm");
    /// The stored applied index lags the applied state.
    AppliedBehind: "11651, PR 11652", Core("storm");
    /// A checkpoint records the applied index of the previous one.
    CheckpointForgets: "14685, PR 14733", Core("storm");
    /// The WAL records a checkpoint before the checkpoint is durable.
    CheckpointRecordedEarly: "10219, PR 11888", Core("storm");
    /// A restart after a failed fsync trusts data that is only in the page cache.
    UnsyncedTrusted: "PostgreSQL's fsync surprise, 2018; etcd", Core("storm");
    /// The directory is not synced after a new WAL segment is created.
    CutUnsynced: "14098", Core("storm");
    /// The commit index is not read back after a restart.
    CommitForgotten: "constructed", Core("storm");
    /// The WAL reader accepts a record with a wrong checksum.
    WalChecksumUnread: "11918, PR 11924", Core("storm");
    /// A restart drops the last entry of the WAL.
    WalTailUnread: "14098 (Jepsen)", Core("storm");
    /// A received database is imported over the remains of an earlier attempt.
    ImportOverLeftovers: "PR 11613", Core("storm");
    /// Cleanup keeps the newest received database instead of the one about to be imported.
    ReceivedSwept as ReceivedDatabaseRemoved: "18055, 20133, 20657", Core("storm");
    /// A snapshot is installed while writes of the old state are in flight.
    InstallBesideWrites as InstallDuringWrites: "20271, PR 20553", Core("storm");
    /// Raft is notified of a snapshot before it is installed.
    SnapshotAppliedEarly: "constructed", Core("storm");
    /// A snapshot replaces the state, but not the leases in memory.
    LeasesKept: "14571", Core("storm");
    /// A new WAL segment repeats the first hard state since startup instead of the latest.
    OldStateRepeated: "constructed", Core("storm");
    /// A full WAL segment is not synced; only the next one is.
    FullSegmentUnsynced: "constructed", Core("storm");
    /// A WAL write is retried after ENOSPC without truncating the file first.
    FullWriteContinued: "constructed", Core("storm");
    /// A checkpoint syncs the active segment, but not those sealed since the last checkpoint.
    SealedUnsynced: "constructed", Core("storm");
    /// A history scan from the last revision of a segment starts at the next segment.
    ScanSkipsBorder: "constructed", Core("storm");
    /// A block is read and cached while its end is still being written.
    UnwrittenCached: "constructed", Core("storm");
    /// Records that die while their segment is rewritten are live in the new segment.
    LateDeathsForgotten as RewriteRevivesDeadRecords: "constructed", Core("storm");
    /// A segment that merges several records the lower bound of the last one.
    JoinedSegmentLow: "constructed", Core("storm");
    /// A checkpoint omits newly dead records of a segment that an earlier checkpoint listed.
    DeathsUnsaved as DeadRecordsUnsaved: "constructed", Core("storm");
    /// An import that resumes in the middle of a bbolt page skips to the next page.
    PageSkipped: "constructed", Core("storm");
    /// The last page of an exported database is omitted if it has a single element.
    LoneElementLeft as SingleElementPageOmitted: "constructed", Core("storm");

    // The key space.
    /// A restart takes the highest revision of a live key as the current revision.
    RevisionOfSurvivors as RevisionFromLiveKeys: "17780", Core("storm");
    /// A restart restores only the newest revision of each key.
    RestoreReplaces: "PR 8127", Core("storm");
    /// Compaction at the revision of a deletion drops the tombstone.
    TombstoneDropped: "18089", Core("storm");
    /// Compaction at the revision of a deletion drops the tombstone if it is the key's only record.
    TombstoneAloneDropped: "19179, PR 19188", Core("storm");
    /// Compaction removes the version that a read at the compacted revision needs.
    CompactionTakesLive: "constructed", Core("storm");
    /// A put may refer to a lease that does not exist.
    PutWithoutLease: "Jepsen etcd 3.4.3", Core("storm");
    /// Members with no client to respond to skip a transaction's ranges, and their errors.
    TxnRangeSkipped: "18667", Core("storm");
    /// A transaction that fails midway leaves its first operations applied.
    TxnHalfApplied: "PR 18799", Core("storm");
    /// The quota is enforced at apply time, using each member's own size.
    QuotaInApply: "constructed", Core("storm");
    /// The maximum revision filter of a range is exclusive.
    MaxBoundExclusive: "constructed", Core("storm");
    /// A range applies its limit before its create-revision filter.
    CreateBoundForgotten: "constructed", Core("storm");
    /// Sorting by create revision sorts by mod revision.
    CreateOrderIsMod: "constructed", Core("storm");
    /// A key read at an older revision reports a version that is one too high.
    OldVersionOneHigh: "constructed", Core("storm");
    /// After a restart, the version of a key whose first versions were compacted restarts at one.
    VersionsCountedAnew: "constructed", Core("storm");
    /// A transaction's range comparison checks only the first key.
    CompareFirstOnly: "constructed", Core("storm");
    /// A transaction that writes only in its failure branch is treated as read-only.
    FailureBranchUnread: "constructed", Core("storm");
    /// A put with both `ignore_value` and `ignore_lease` loses the lease.
    LeaseLostBesideValue as IgnoreLeaseLosesLease: "constructed", Core("storm");
    /// A count at an older revision omits keys that were deleted since.
    DeathUncounted as DeletedKeysUncounted: "constructed", Core("storm");
    /// A restart forgets a compaction that was scheduled but not finished.
    ScheduledForgotten: "constructed", Core("storm");
    /// The first change of a key after a compaction has no previous value.
    PrevAtCompactedLost: "constructed", Core("storm");
    /// A range with exactly as many keys as its limit sets `more`.
    MoreAtLimit: "constructed", Core("storm");

    // Watching.
    /// A progress request returns the current revision although events are pending.
    ProgressUnsynced: "15220", Core("storm");
    /// A synced watcher's cursor does not advance, so a snapshot rewinds the watcher.
    CursorLeftBehind as WatchCursorStale: "15271", Core("storm");
    /// A watcher that catches up receives the last revision of each batch twice.
    CatchUpOverlaps: "17247, PR 17228", Core("storm");
    /// A slow watcher whose revisions were compacted skips them instead of being canceled.
    CancelSkipped: "17529, PR 17555", Core("storm");
    /// A watch from a future revision starts at once after a snapshot is installed.
    FutureLowered: "20221, PR 20281", Core("storm");
    /// A watch that resumes at a revision starts one revision later.
    WatchSkips: "constructed", Core("storm");
    /// Watchers receive a transaction's events before reads on that member reflect it.
    ReadBehindWatch: "constructed", Core("storm");
    /// An event's previous value is its own value.
    PrevValueIsOwn: "constructed", Core("storm");
    /// A watch is assigned an ID that the client chose for another, which then receives nothing.
    WatchIdTaken: "constructed", Core("storm");
    /// A watch from a future revision receives progress notifications before that revision.
    FutureProgress: "constructed", Core("storm");
    /// A response overtakes an earlier one whose previous values are still being read.
    BacklogOvertaken: "constructed", Core("storm");
    /// The last fragment of a split response is marked as a fragment.
    LastFragmentOpen: "constructed", Core("storm");
    /// After a watch is canceled, watches of wide ranges may miss keys near their ends.
    ReachUnmeasured as WatchRangeEndStale: "constructed", Core("storm");

    // Large reads.
    /// Each chunk of a large range is read at the newest revision.
    RangePiecesMixed as RangeChunksMixed: "constructed", Core("storm");
    /// A compaction removes revisions that a large range has yet to read.
    CompactionHasty as CompactionDuringRange: "constructed", Core("storm");
    /// A hash includes revisions written after it started.
    HashMixed: "constructed", Core("storm");
    /// A later read joins a ReadIndex round that is being retried, and uses its first response.
    ReadJoinsRound: "constructed", Core("storm");

    // Limits.
    /// A watch stream has no limit on responses in flight.
    WatchRoomUnread as WatchWindowIgnored: "constructed", Core("storm");
    /// The in-memory log is kept for lagging members regardless of its size.
    LogBytesUnread: "constructed", Core("storm");
    /// Entries are applied without backpressure from the revision log's disk.
    UnwrittenUnbounded: "constructed", Core("storm");
    /// A canceled call is kept until it completes.
    ForgottenKept as CanceledCallKept: "constructed", Core("storm");

    // Timeouts and errors.
    /// The server times out a call just before its client's deadline.
    DeadlineEarly: "found with etcd's Go client", Cluster("storm");
    /// An accepted write that times out gets the error of one that was never proposed.
    AcceptedAsDeadline: "constructed", Core("storm");
    /// A member that was paused forwards writes to a leader that no longer reads from it.
    ProposedUnheard as ProposalToStaleLeader: "found with a paused process", Cluster("swarm");
    /// A write that was reported as not proposed still waits for a leader, and is applied.
    HeldAfterDeadline: "constructed", Core("storm");

    // Leases.
    /// A deposed leader keeps its lease timers, and revokes leases that the new leader renews.
    RevokeByExLeader: "12528, 15247", Core("storm");
    /// A leader that was paused renews leases without confirming its leadership.
    RenewUnproved as RenewalUnconfirmed: "PR 20615", Core("storm");
    /// A new leader starts no timers for the existing leases.
    LeaseClockStopped: "9888, PR 13508", Core("storm");
    /// A deleted key stays attached to its lease.
    DeletedStaysLeased: "constructed", Core("storm");
    /// A revoked lease reappears after a restart.
    RevokedLeaseStored: "constructed", Core("storm");
    /// A key that moves to another lease stays attached to the first one.
    KeyOfTwoLeases: "constructed", Core("storm");
    /// The timer of a revoked lease expires a later lease with the same ID.
    DueOutlivesLease as TimerOutlivesLease: "constructed", Core("storm");
    /// A renewal of a lease that has just expired gets no response if the leader changes.
    RenewalForgotten: "constructed", Core("storm");

    // Versions.
    /// A snapshot replaces the state, but not the cluster version.
    VersionOutlivesSnapshot: "constructed", Core("storm");
    /// The cluster version stays low after a downgrade is canceled.
    VersionStaysBehind: "constructed", Core("storm");

    // Recordings.
    /// A member restored from its recorded image forgets its pending proposals.
    ImageForgetsCalls: "constructed", Core("storm");

    // --force-new-cluster.
    /// `--force-new-cluster` drops entries that the member did not know to be committed.
    SurvivorForgets as ForceNewClusterDropsEntries: "etcd's own --force-new-cluster", Core("storm");
    /// `--force-new-cluster` leaves a trailing removal of the other members uncommitted.
    SurvivorTailLeft as ForceNewClusterTailUncommitted: "found by this simulator (storm 100295)", Core("storm");
    /// `--force-new-cluster` applies an uncommitted removal of the member itself.
    SurvivorLeaves as ForceNewClusterRemovesSelf: "found by this simulator (storm 2011261)", Core("storm");
    /// The members that `--force-new-cluster` removed are back after the next start.
    SurvivorHasCompany as ForceNewClusterKeepsMembers: "constructed", Core("storm");

    // Restores.
    /// Restored members keep the old applied index, and skip their own first entries.
    RestoredIndexKept: "constructed", Restored;
    /// A restore omits what is only in the lost member's WAL.
    RestoredWithoutLog: "constructed", Restored;
    /// A restore does not bump the revision, so clients mistake new revisions for old ones.
    RestoredWithoutGap: "constructed", Restored;

    // Users.
    /// Cached permissions survive their revocation.
    RevokedStillGranted: "constructed", Core("storm");
    /// A snapshot replaces the state, but not the users.
    UsersOutliveSnapshot: "14571", Core("storm");
    /// A user with write-only permission receives the previous value.
    PreviousValueTold as PrevValueLeaked: "constructed", Core("storm");
    /// Any user may revoke a lease, and so delete its keys.
    LeaseEndUnguarded as LeaseRevokeUnauthorized: "constructed", Core("storm");
    /// Watches are not authorized.
    WatchUnguarded as WatchUnauthorized: "constructed", Core("storm");
    /// A token stays valid after its user's password changes.
    TokenOutlivesPassword: "constructed", Core("storm");
    /// A deleted user's token is valid for the next user with that name.
    TokenOutlivesUser: "constructed", Core("storm");
    /// A request is applied although its auth revision is stale.
    OldRightsCount as StaleAuthRevisionAccepted: "constructed", Core("storm");
    /// Granting a permission changes that of another range with the same start key.
    PermissionOfSameKey: "constructed", Core("storm");
    /// Users of a deleted role get the next role with that name.
    RoleOutlivesDeletion: "constructed", Core("storm");
    /// Authentication is disabled again after a restart.
    AuthOnInMemory: "constructed", Core("storm");
    /// A permission for a subrange truncates the permission for the enclosing range.
    PermissionShortened: "constructed", Core("storm");
    /// A transaction's failure branch is not authorized.
    FailureBranchUnguarded as FailureBranchUnauthorized: "constructed", Core("storm");

    // Alarms.
    /// A disarmed alarm reappears after a restart.
    AlarmReturns: "constructed", Core("storm");
    /// Transactions still write during a NOSPACE alarm.
    TxnDespiteAlarm: "constructed", Core("storm");

    // Members.
    /// A promoted member is a learner again after a restart.
    PromotionInMemory: "constructed", Core("storm");
    /// A member update fails if it keeps one of the member's own peer URLs.
    OwnUrlTaken: "constructed", Core("storm");

    // Snapshots and checkpoints.
    /// An exported database includes revisions after its applied index.
    ExportGoesOn as ExportPastAppliedIndex: "constructed", Core("storm");
    /// The rename that installs a snapshot's state is not synced.
    InstalledUnsynced: "constructed", Core("storm");
    /// A compaction removes revisions that a running export has yet to write.
    CompactionBesideExport as CompactionDuringExport: "constructed", Core("storm");
    /// A start from an index image skips the first revision after the image.
    ImageSkipsNext: "constructed", Core("storm");
    /// A caller waiting for a compaction is dropped when an earlier compaction finishes.
    LaterCompactionUnanswered: "constructed", Core("storm");

    // The server around the node.
    /// A new append stream to a member continues from the previous stream's position.
    StreamGoesOn as AppendStreamNotReset: "constructed", Cluster("storm");
    /// A call may receive the response of an earlier, canceled call.
    TokenReused: "constructed", Cluster("storm");
    /// Responses that are sent together are acknowledged as one, until the watch stream stalls.
    JoinedCountAsOne as BatchAcknowledgedAsOne: "constructed", Cluster("storm");
    /// A member that cannot reach the leader reports a lease as not found.
    UnreachableMeansGone: "constructed", Cluster("storm");
    /// A lock waiter misses a release that happens before its watch starts.
    LockLooksAway as LockMissesRelease: "constructed", Cluster("storm");
    /// A failure to send a snapshot is not reported to Raft.
    SnapshotFailureUntold as SnapshotFailureUnreported: "constructed", Cluster("storm");
    /// A member is still dialed at its old peer URLs after an update.
    OldUrlsKept: "constructed", Cluster("storm");

    /// A response from a member of another cluster at an old address is accepted.
    ForeignAnswerTaken as ForeignResponseAccepted: "found while a cluster was replaced in place", Cluster("storm");

    // Connections on other threads.
    /// A response goes to the oldest stream of its connection instead of its own.
    AnswerAstray as ResponseMisrouted: "constructed", Cluster("storm");
    /// The connection's flow-control window is not replenished after data is consumed.
    WindowKept: "constructed", Cluster("storm");
    /// An I/O thread serves a linearizable read without a read barrier.
    ReadBesideUnasked as IoThreadSkipsReadBarrier: "constructed", Cluster("storm");
    /// A thread is not woken for messages from another, so they wait for an unrelated wakeup.
    LettersUnannounced as ThreadWakeupLost: "constructed", Cluster("calm");
    /// A request reaches the node twice when its connection is on another thread.
    RequestTwice: "constructed", Cluster("storm");
    /// A connection that migrates to another thread loses its open streams.
    StreamsLeftBehind as MigrationDropsStreams: "constructed", Cluster("calm");

    // The client (`norn-client`).
    /// A write is retried although the previous attempt may have been applied.
    ClientRepeatsWrites as ClientRetriesWrites: "etcd's Go client: context deadline of an attempt", Cluster("client");
    /// A call whose connection broke is reported as not sent.
    ClientForgetsDoubt as ClientReportsNotSent: "constructed", Cluster("client");
    /// A resumed watch delivers its last revision again.
    ClientWatchRepeats: "constructed", Cluster("client");
    /// A watch resumes at the current revision instead of after its last event.
    ClientWatchSkips: "constructed", Cluster("client");
    /// A client takes a lock when its direct predecessor leaves, although others may be ahead.
    ClientLooksOnce as ClientLocksEarly: "constructed", Cluster("client");

    // For the fuzz targets only.
    /// Frame padding is treated as data.
    PaddingKept: "constructed", Fuzz;
    /// A CA may have one more intermediate below it than its path length allows.
    PathLengthOffByOne: "constructed", Fuzz;
    /// A torn WAL tail is reported, but left in the file.
    WalTailUnrepaired: "14140", Fuzz;
    /// The revision log accepts a batch that breaks the checksum chain.
    RevlogChainUnread: "constructed", Fuzz;
    /// The elements of a bbolt page are not bounds-checked.
    BoltElementUnchecked: "constructed", Fuzz;
    /// A snapshot file's checksum is not verified.
    SnapChecksumUnread: "constructed", Fuzz;
    /// A lost proposal never times out.
    ProposalNeverExpires: "constructed", Fuzz;
    /// A stream decoder forgets where the last append ended.
    AppendPositionKept: "constructed", Fuzz;
    /// A field's length is trusted although the request is shorter.
    RequestLengthBelieved as RequestLengthUnchecked: "constructed", Fuzz;
    /// A duration without a unit means seconds.
    DurationWithoutUnit: "constructed", Fuzz;
    /// The hex digits of a JSON escape are not validated.
    JsonEscapeUnread: "constructed", Fuzz;
    /// A duration in a configuration file is read as milliseconds.
    FileDurationInMillis: "constructed", Fuzz;

    // The flight recorder.
    /// A new part of a recording continues the previous part's numbering of received databases.
    ReceivedCountedOn: "constructed", Cluster("storm");
    /// A later part of a recording starts with the checksum from the member's startup.
    PartSumStale: "constructed", Cluster("storm");
    /// A recording omits that the reader of a large response has gone.
    GoneReadersUnrecorded: "constructed", Cluster("storm");
    /// A recording omits the snapshots and databases that a member finds at startup.
    SnapFolderUnkept: "constructed", Cluster("storm");

    // Clients that read slowly.
    /// A connection is flushed only right after a write, so TLS may buffer the last records
    /// forever.
    FlushOnlyAfterWrite: "found with a slow client", Cluster("storm");
    /// The bytes of a short write are sent again if a large chunk is queued after the remainder.
    ShortWriteRepeated: "constructed", Cluster("storm");

    // Faults during disaster recovery.
    /// `--force-new-cluster` does not sync the entries that remove the other members.
    SurvivorUnsynced as ForceNewClusterUnsynced: "constructed", Core("storm");
    /// A restored member that crashed while importing its database never repeats the import.
    ImportNotRepeated: "constructed", Cluster("storm");
    /// A member of another cluster is rejected as removed, so an old member stops a restored one.
    ForeignMemberDismissed as ForeignMemberReportedRemoved: "constructed", Cluster("storm");

    // Checks for corrupt data.
    /// Compacting the newest revision raises a CORRUPT alarm for a member that has no hash of it.
    FalseCorruptAlarm: "found by the simulator", Cluster("swarm");

    // Damaged and stalled disks.
    /// A start that finds no WAL removes the revision log, and bootstraps an empty member.
    MissingWalErasesStore: "3065, 7287, 11726", Core("storm");
    /// A hole in the synced records of the WAL is mistaken for its end.
    WalHoleIsTail: "found with real processes", Core("storm");
    /// A leader whose disk hangs stays leader, and revokes leases whose renewals wait for it.
    StalledLeaderStays: "13527, 15247", Core("storm");

    // Fast failover.
    /// A leader renews leases although no quorum has confirmed its leadership recently.
    ConfirmationNeverExpires: "constructed", Core("swarm");
    /// A follower whose leader seems to be down skips the pre-vote if `--pre-vote` is off.
    FailoverWithoutPreVote: "constructed", Core("swarm");
    /// A forwarded write is not bound to its term, so both it and its retry may be applied.
    ProposalUnbound: "constructed", Core("storm");
    /// A write is retried although a received snapshot may include it.
    RetriedAfterSnapshot: "constructed", Core("storm");

    // Bugs of regression cases.
    /// A segment whose live records exceed the segment size is never collected.
    LongSegmentKept: "found by this simulator", Core("storm");
    /// A sort waits for memory that its own request holds.
    SortWaitsForItself: "found by this simulator", Cluster("swarm");
    /// A lock reports the revision at which it joined the queue, when another client may hold it.
    LockRevisionEarly: "found by this simulator", Cluster("client");
    /// A scrub after a snapshot reports the identity file as missing while it is being created.
    IdentityScrubbedEarly: "found by this simulator", Core("storm");
    /// A restart releases WAL segments that a rebuilt store without a checkpoint still needs.
    WalReleasedEarly: "found by this simulator", Core("ruin");
    /// A membership change from before a received snapshot is applied to the snapshot's membership.
    ChangeAfterSnapshot: "found by this simulator", Core("swarm");
    /// A pseudo-header may contain NUL, CR and LF.
    PseudoHeaderUnchecked: "found by this simulator", Cluster("swarm");
    /// Under memory pressure, an empty DATA frame resets a stream that has unread data.
    EmptyDataRefused: "found by this simulator", Cluster("swarm");
    /// Trailers do not reset a client's ping strikes.
    TrailersKeepStrikes: "found by this simulator", Cluster("swarm");
    /// An HTTP/2 response has a `connection` header.
    ConnectionHeaderSent: "found by this simulator", Cluster("swarm");
    /// A gateway call whose client disconnects is never counted as handled.
    GatewayCancelUncounted: "found by this simulator", Cluster("swarm");
    /// A stalled connection that migrates to another thread counts as active.
    MigrationIsProgress: "found by this simulator", Cluster("storm");
    /// A stalled upload that has waited for memory is never closed.
    WaitingUploadUnchecked: "found in a trial", Cluster("swarm");
}
