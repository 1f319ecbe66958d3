//! Every way in which a response may differ from the one that the model computes from the log.
//!
//! [`causes`](super::causes) decides when an error is allowed, and
//! [`comparison`](super::comparison) when a field may vary. `norn-sim coverage` counts the uses of
//! each allowance, and fails if no seed needs one that it does not list as rare.

macro_rules! allowances {
    ($($name:ident: $reason:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Allowance {
            $(#[doc = $reason] $name,)*
        }

        impl Allowance {
            pub(crate) const ALL: &[Allowance] = &[$(Allowance::$name),*];

            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Allowance::$name => stringify!($name),)*
                }
            }

            #[cfg(not(target_family = "wasm"))]
            pub(crate) fn reason(self) -> &'static str {
                match self {
                    $(Allowance::$name => $reason,)*
                }
            }
        }
    };
}

allowances! {
    // A member is unavailable: a call times out, is refused or loses its connection.
    NetworkFault: "the network has recently lost or delayed messages",
    MemberFault: "the member is down, stalled or short of disk space",
    LeaderFault: "the leader is down, stalled or short of disk space",
    QuorumFault: "so many members have faults that no quorum is left",
    CatchingUp: "the member still lacks entries that it has missed during a fault",
    StaleConnection: "the process has ended, or had a full disk, since the connection was opened",
    ProxyRestart: "the proxy has recently been restarted",
    LeadershipTransfer: "a call has recently moved the leadership",
    MembershipChange: "the membership has recently changed, or the member has been removed",
    ClientDeadline: "the client's own deadline has passed",

    // Limits that each member checks by itself.
    Quota: "the member's store is close to its quota",
    FullDisk: "the member's disk has recently been full",
    BadDisk: "the member's disk has been damaged",
    InstalledSnapshot: "the member has replaced its state during a download or a large read",
    FullQueue: "more calls have recently been sent than a member's queue holds",
    KeyLimit: "the request would create more keys than their prefix may have",

    // Calls that depend on a member's role.
    NotLeader: "only a leader serves the call, and the member has not led throughout",
    UnknownLearner: "the client has not chosen its member, and the cluster has a learner",
    ConcurrentChange: "another membership change is in progress",
    UnsafeChange: "a voter has not started, or has not been connected for five seconds",
    LearnerBehind: "the learner has been added recently, or has had a fault",
    LearnerLimit: "the cluster has a learner, and members may have different limits",

    // Concurrent calls.
    CompactedStream: "as in etcd, a compaction ends a streamed range at a revision that it removes",
    AbandonedRead: "a compaction has overtaken a slow read, and the member needs the space",
    AuthChangedDuringRead: "a server compares the auth revision again after a read",
    LibraryLogin: "authentication is enabled, and the library gives up after a few logins",
    UnforwardedCertificate: "a follower can forward a token to the leader, but not a certificate",
    TokenWithLogin: "the core tier passes a client's token on with its login",
    ExpiredToken: "the token's TTL may have passed since its login or its last use",
    ForgottenToken: "the member has started or installed a snapshot since the token was issued",
    SkewedToken: "the wall clocks, by which a JWT expires, have drifted or jumped",

    // Fields that depend on more than the log.
    HeaderRevision: "the header may have any revision that the member had during the call",
    MinimumTtl: "a member raises a lease's TTL to its own minimum",
    RemainingTtl: "the remaining TTL depends on the time, and on elections",
    CompactionHash: "the hash that a compaction has computed stays available",
    LaterMembers: "a follower lists the members after the leader has promoted the learner",
}

/// A set of allowances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allowances(u64);

impl Allowances {
    pub(crate) fn insert(&mut self, allowance: Allowance) {
        self.0 |= 1 << allowance as u32;
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Allowance> {
        Allowance::ALL.iter().copied().filter(move |allowance| self.0 >> *allowance as u32 & 1 == 1)
    }
}

impl From<Allowance> for Allowances {
    fn from(allowance: Allowance) -> Allowances {
        Allowances(1 << allowance as u32)
    }
}
