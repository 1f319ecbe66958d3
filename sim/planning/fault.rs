//! The fault schedule of a run, drawn before it starts.

use bincode::{Decode, Encode};

use crate::planning::options::Options;
use crate::planning::profile::Profile;
use crate::rng::Rng;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// A process or its machine crashes. With `in_batches` 0, immediately. Otherwise in the middle
    /// of the turn that submits that many more disk batches.
    Crash {
        node: usize,
        power: bool,
        in_batches: u64,
        sends: bool,
        down_us: u64,
        boot_syncs: u64,
    },
    /// All members crash at once.
    Blackout {
        power: bool,
        down_us: u64,
    },
    Partition {
        draw: u64,
        for_us: u64,
    },
    /// A process pauses. In the core tier, it may be only its disk.
    Pause {
        node: usize,
        for_us: u64,
    },
    FailSync {
        node: usize,
        nth: u64,
    },
    Transfer {
        node: usize,
    },
    /// The fault hits the next leader, some time after its election.
    AtElection {
        act: Act,
        after_us: u64,
        for_us: u64,
    },
    /// The fault hits this member.
    Upon {
        node: usize,
        act: Act,
        for_us: u64,
    },
    /// The leader pauses for longer than an election takes.
    PauseLeader {
        for_us: u64,
    },
    /// A file is corrupted, in the way that `draw` selects. Usually the machine loses power first.
    Rot {
        node: usize,
        draw: u64,
        down_us: u64,
    },
    /// The n-th read from now fails, and all later reads of that file, until the member is
    /// restarted. `at_start`: the member crashes first, and the n-th read of its next start fails.
    Unreadable {
        node: usize,
        nth: u64,
        at_start: bool,
        down_us: u64,
    },
    /// The n-th write to the revision log from now is misdirected.
    Stray {
        node: usize,
        nth: u64,
        draw: u64,
    },
    /// A member of an older version stops, and restarts with the current version.
    Upgrade {
        node: usize,
        down_us: u64,
    },
    /// A disk has space for this many more bytes.
    Full {
        node: usize,
        room_bytes: u64,
        for_us: u64,
    },
}

/// A fault that targets one member, usually a new leader.
#[derive(Clone, Copy, Debug)]
pub enum Act {
    Crash,
    Pause,
    Isolate(Way),
}

/// Directions in which a member is cut off.
#[derive(Clone, Copy, Debug)]
pub enum Way {
    Both,
    /// Messages from the member are lost.
    Out,
    /// Messages to the member are lost.
    In,
}

/// Share of faults that are permanent in the profile `ruin`, where the cluster need not recover.
/// They end long after the run.
const ENDLESS_PERMILLE: u64 = 60;
const ENDLESS_US: u64 = 3_600_000_000;

impl Fault {
    fn for_ever(&mut self) {
        match self {
            Fault::Crash { down_us: us, .. }
            | Fault::Blackout { down_us: us, .. }
            | Fault::Rot { down_us: us, .. }
            | Fault::Unreadable { down_us: us, .. }
            | Fault::Upgrade { down_us: us, .. }
            | Fault::Partition { for_us: us, .. }
            | Fault::Pause { for_us: us, .. }
            | Fault::AtElection { for_us: us, .. }
            | Fault::Upon { for_us: us, .. }
            | Fault::PauseLeader { for_us: us }
            | Fault::Full { for_us: us, .. } => *us = ENDLESS_US,
            Fault::FailSync { .. } | Fault::Transfer { .. } | Fault::Stray { .. } => {}
        }
    }
}

impl Way {
    /// Links between a member and all others that are cut, as (from, to).
    pub fn links(self, node: usize, machines: usize) -> Vec<(usize, usize)> {
        let others = (0..machines).filter(|other| *other != node);
        let links = others.flat_map(|other| match self {
            Way::Both => vec![(node, other), (other, node)],
            Way::Out => vec![(node, other)],
            Way::In => vec![(other, node)],
        });
        links.collect()
    }
}

/// Kinds of faults in both tiers, to name and count them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Kind {
    Kill,
    PowerLoss,
    KillInBatch,
    PowerLossInBatch,
    CrashAndCutStart,
    Blackout,
    Partition,
    Pause,
    FailSync,
    Transfer,
    AtElection,
    PauseLeader,
    Rot,
    Full,
    Unreadable,
    Stray,
    Upgrade,
    Garble,
    Sever,
    Deaf,
    Jump,
    Drift,
    Nonsense,
    Rolling,
    LongPause,
    SlowLinks,
    Quota,
    NarrowLinks,
    SetBack,
    SlowTurns,
}

impl Kind {
    pub const ALL: [Kind; 30] = [
        Kind::Kill,
        Kind::PowerLoss,
        Kind::KillInBatch,
        Kind::PowerLossInBatch,
        Kind::CrashAndCutStart,
        Kind::Blackout,
        Kind::Partition,
        Kind::Pause,
        Kind::FailSync,
        Kind::Transfer,
        Kind::AtElection,
        Kind::PauseLeader,
        Kind::Rot,
        Kind::Full,
        Kind::Unreadable,
        Kind::Stray,
        Kind::Upgrade,
        Kind::Garble,
        Kind::Sever,
        Kind::Deaf,
        Kind::Jump,
        Kind::Drift,
        Kind::Nonsense,
        Kind::Rolling,
        Kind::LongPause,
        Kind::SlowLinks,
        Kind::Quota,
        Kind::NarrowLinks,
        Kind::SetBack,
        Kind::SlowTurns,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::PowerLoss => "power loss",
            Kind::KillInBatch => "kill in a batch",
            Kind::PowerLossInBatch => "power loss in a batch",
            Kind::CrashAndCutStart => "crash, also while opening",
            Kind::Blackout => "blackout",
            Kind::Partition => "partition",
            Kind::Pause => "pause",
            Kind::FailSync => "failed sync",
            Kind::Transfer => "transfer",
            Kind::AtElection => "upon an election",
            Kind::PauseLeader => "pause of a leader",
            Kind::Rot => "damaged file",
            Kind::Full => "full disk",
            Kind::Sever => "reset connections",
            Kind::Deaf => "client cut off",
            Kind::Jump => "clock jump",
            Kind::Drift => "clock rate",
            Kind::Unreadable => "failed read",
            Kind::Stray => "misdirected write",
            Kind::Upgrade => "upgrade",
            Kind::Garble => "damaged message",
            Kind::Nonsense => "nonsense between members",
            Kind::Rolling => "rolling restart",
            Kind::LongPause => "long pause",
            Kind::SlowLinks => "slow links",
            Kind::Quota => "quota used up",
            Kind::NarrowLinks => "narrow links",
            Kind::SetBack => "wall clock set back",
            Kind::SlowTurns => "slow turns",
        }
    }

    /// Whether a tier has faults of this kind.
    pub fn is_of(self, is_cluster: bool) -> bool {
        match self {
            Kind::Unreadable | Kind::Stray | Kind::Upgrade | Kind::Garble => !is_cluster,
            _ => is_cluster || (self as usize) < Kind::Sever as usize,
        }
    }
}

impl Fault {
    pub fn kind(&self) -> Kind {
        match *self {
            Fault::Crash { boot_syncs, .. } if boot_syncs > 0 => Kind::CrashAndCutStart,
            Fault::Crash { power: true, in_batches, .. } if in_batches > 0 => {
                Kind::PowerLossInBatch
            }
            Fault::Crash { in_batches, .. } if in_batches > 0 => Kind::KillInBatch,
            Fault::Crash { power: true, .. } => Kind::PowerLoss,
            Fault::Crash { .. } => Kind::Kill,
            Fault::Blackout { .. } => Kind::Blackout,
            Fault::Partition { .. } => Kind::Partition,
            Fault::Pause { .. } => Kind::Pause,
            Fault::FailSync { .. } => Kind::FailSync,
            Fault::Transfer { .. } => Kind::Transfer,
            Fault::AtElection { .. } | Fault::Upon { .. } => Kind::AtElection,
            Fault::PauseLeader { .. } => Kind::PauseLeader,
            Fault::Rot { .. } => Kind::Rot,
            Fault::Full { .. } => Kind::Full,
            Fault::Unreadable { .. } => Kind::Unreadable,
            Fault::Stray { .. } => Kind::Stray,
            Fault::Upgrade { .. } => Kind::Upgrade,
        }
    }

    /// The member that the fault affects. `None`: several members, or one that is not known yet.
    pub fn node(&self) -> Option<usize> {
        match *self {
            Fault::Crash { node, .. }
            | Fault::Pause { node, .. }
            | Fault::FailSync { node, .. }
            | Fault::Upon { node, .. }
            | Fault::Rot { node, .. }
            | Fault::Full { node, .. }
            | Fault::Unreadable { node, .. }
            | Fault::Stray { node, .. }
            | Fault::Upgrade { node, .. }
            | Fault::Transfer { node } => Some(node),
            Fault::Blackout { .. }
            | Fault::Partition { .. }
            | Fault::AtElection { .. }
            | Fault::PauseLeader { .. } => None,
        }
    }
}

pub fn draw(options: &Options, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut list = Vec::new();
    let nodes = options.nodes as u64;
    let mut every = |mean: u64, rng: &mut Rng, make: &mut dyn FnMut(&mut Rng) -> Fault| {
        if mean == 0 {
            return;
        }
        let mut at = 0;
        loop {
            at += rng.between(mean / 4, mean * 7 / 4);
            if at >= options.safety_us {
                break;
            }
            list.push((at, make(rng)));
        }
    };
    every(options.crash_every_us, rng, &mut |rng| Fault::Crash {
        node: rng.below(nodes) as usize,
        power: rng.permille(options.power_off_permille),
        in_batches: if rng.permille(options.crash_point_permille) { rng.between(1, 6) } else { 0 },
        sends: rng.permille(500),
        down_us: rng.heavy(300_000),
        boot_syncs: if rng.permille(options.boot_crash_permille) { rng.between(1, 8) } else { 0 },
    });
    every(options.blackout_every_us, rng, &mut |rng| Fault::Blackout {
        power: rng.permille(options.power_off_permille),
        down_us: rng.heavy(200_000),
    });
    every(options.partition_every_us, rng, &mut |rng| Fault::Partition {
        draw: rng.next(),
        for_us: rng.heavy(700_000),
    });
    every(options.pause_every_us, rng, &mut |rng| Fault::Pause {
        node: rng.below(nodes) as usize,
        for_us: rng.heavy(400_000),
    });
    every(options.sync_failure_every_us, rng, &mut |rng| Fault::FailSync {
        node: rng.below(nodes) as usize,
        nth: rng.between(1, 20),
    });
    every(options.transfer_every_us, rng, &mut |rng| Fault::Transfer {
        node: rng.below(nodes) as usize,
    });
    let election_us = options.election_us();
    every(options.election_fault_every_us, rng, &mut |rng| Fault::AtElection {
        act: *rng.pick(&[
            Act::Crash,
            Act::Pause,
            Act::Isolate(Way::Both),
            Act::Isolate(Way::Out),
            Act::Isolate(Way::In),
        ]),
        after_us: rng.below(3 * (options.latency_us + options.disk_us)),
        for_us: rng.between(election_us / 2, election_us * 4),
    });
    every(options.leader_pause_every_us, rng, &mut |rng| Fault::PauseLeader {
        for_us: rng.between(election_us, election_us * 5),
    });
    every(options.full_every_us, rng, &mut |rng| Fault::Full {
        node: rng.below(nodes) as usize,
        room_bytes: rng.heavy(2_000),
        for_us: rng.heavy(500_000),
    });
    every(options.rot_every_us, rng, &mut |rng| Fault::Rot {
        node: rng.below(nodes) as usize,
        draw: rng.next(),
        down_us: rng.heavy(300_000),
    });
    every(options.unreadable_every_us, rng, &mut |rng| Fault::Unreadable {
        node: rng.below(nodes) as usize,
        nth: rng.between(1, 12),
        at_start: rng.permille(600),
        down_us: rng.heavy(300_000),
    });
    every(options.stray_every_us, rng, &mut |rng| Fault::Stray {
        node: rng.below(nodes) as usize,
        nth: rng.between(1, 20),
        draw: rng.next(),
    });
    for node in 0..options.nodes {
        let (at, is_old) = (rng.below(options.safety_us), rng.permille(500));
        let down_us = rng.heavy(200_000);
        if options.is_mixed && options.profile != Profile::Calm && is_old {
            list.push((at, Fault::Upgrade { node, down_us }));
        }
    }
    if options.profile == Profile::Ruin {
        list.iter_mut().filter(|_| rng.permille(ENDLESS_PERMILLE)).for_each(|(_, f)| f.for_ever());
    }
    list
}
