//! What can be done to a single member. Rules and outages draw from the same list.

use crate::fault::Direction;

#[derive(Clone, Copy, Debug)]
pub enum Disruption {
    Kill,
    PowerLoss,
    Pause,
    /// Disk writes neither complete nor fail.
    HangDisk,
    /// No file can grow.
    FillDisk,
    /// Packets between the member and all others are dropped.
    Isolate(Direction),
    /// A firewall rejects the member's peer connections, so that it seems to be down.
    Reject,
    /// The same, but only between the member and the leader.
    RejectLeader,
    /// Core tier: the member's appends are lost if they have entries, as with a wrong MTU.
    LoseAppends,
    /// The member receives messages late. In the core tier, heartbeats overtake them.
    Lag,
    /// Core tier: only the background writes hang, not those of the WAL.
    HangBackgroundWrites,
}

impl Disruption {
    /// The disruptions that a majority must work around for as long as they last. A member that is
    /// merely slow may keep leading, and slow its followers down.
    pub const MASKED: [Disruption; 11] = [
        Disruption::Kill,
        Disruption::PowerLoss,
        Disruption::Pause,
        Disruption::HangDisk,
        Disruption::FillDisk,
        Disruption::Isolate(Direction::Both),
        Disruption::Isolate(Direction::In),
        Disruption::Isolate(Direction::Out),
        Disruption::Reject,
        Disruption::RejectLeader,
        Disruption::LoseAppends,
    ];

    pub const SLOWING: [Disruption; 2] = [Disruption::Lag, Disruption::HangBackgroundWrites];

    /// Whether the member gets no message from the leader.
    pub fn is_unreachable(self) -> bool {
        !matches!(
            self,
            Disruption::HangDisk
                | Disruption::FillDisk
                | Disruption::Isolate(Direction::Out)
                | Disruption::LoseAppends
                | Disruption::Lag
                | Disruption::HangBackgroundWrites
        )
    }
}
