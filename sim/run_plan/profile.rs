//! Profiles: how many faults a run has, from none at all to more than a cluster survives.

/// Choice of faults for a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// Swarm testing: each kind of fault is randomly enabled or disabled.
    #[default]
    Swarm,
    /// No faults at all.
    Calm,
    /// Every kind of fault that belongs to the seed's focus.
    Storm,
    /// Every kind of fault, beyond what a cluster survives: all disks may rot, members may stay
    /// down, and partitions may be permanent. The cluster need not recover, but all its responses
    /// must be correct.
    Ruin,
    /// Like storm, but `norn-client` makes the calls, and also takes locks. The members' clocks
    /// drift but do not jump.
    Client,
    /// No faults, and clients that never pause. Shows how fast the simulator is.
    Busy,
}

impl Profile {
    pub(crate) fn is_fault_free(self) -> bool {
        matches!(self, Profile::Calm | Profile::Busy)
    }

    /// Whether every kind of fault is enabled.
    pub(crate) fn has_all_faults(self) -> bool {
        matches!(self, Profile::Storm | Profile::Ruin | Profile::Client)
    }
}
