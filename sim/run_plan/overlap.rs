//! Overlaps: an activity that spans many turns, and an event that interrupts it. By chance, most
//! pairs occur in less than one seed of a hundred. So some seeds hold the activity of one pair open
//! until its event has happened.

macro_rules! listed {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            pub(crate) const ALL: &[$name] = &[$($name::$variant),*];
        }
    };
}

listed! {
    /// What a member is in the middle of.
    Activity {
        SendingSnapshot,
        InstallingSnapshot,
        /// A leader has a follower whose next entries are only in the WAL.
        ReadingWal,
        Hash,
        Compaction,
        Export,
        WatchBacklog,
        LargeRead,
        /// A write that a follower has passed to its leader.
        ForwardedCall,
        Login,
        MembershipChange,
    }
}

listed! {
    /// What happens meanwhile. The first four happen anywhere, the others to that member.
    Interruption {
        Election,
        AuthChange,
        Compaction,
        MembershipChange,
        Restart,
        /// For a member that is installing a snapshot: the arrival of another.
        Installation,
        FullDisk,
        HungDisk,
        LostConnection,
    }
}

pub(crate) type Overlap = (Activity, Interruption);

impl Activity {
    /// Whether only a leader has this activity.
    pub(crate) fn is_of_leader(self) -> bool {
        matches!(self, Activity::SendingSnapshot | Activity::ReadingWal)
    }
}

/// All possible pairs. A leader installs no snapshot.
pub(crate) fn all() -> impl Iterator<Item = Overlap> {
    let pairs = Activity::ALL.iter().flat_map(|a| Interruption::ALL.iter().map(|i| (*a, *i)));

    pairs.filter(|(activity, interruption)| {
        !(activity.is_of_leader() && *interruption == Interruption::Installation)
    })
}
