//! The fault schedule of a run, drawn before it starts.

use bincode::{Decode, Encode};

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

/// Directions in which a member is cut off.
#[derive(Clone, Copy, Debug)]
pub enum Direction {
    Both,
    /// Messages from the member are lost.
    Out,
    /// Messages to the member are lost.
    In,
}

/// Share of faults that are permanent in a run whose cluster need not recover.
/// They end long after the run.
const ENDLESS_PERMILLE: u64 = 60;
const ENDLESS_US: u64 = 3_600_000_000;

impl Fault {
    fn make_permanent(&mut self) {
        match self {
            Fault::Crash { down_us: us, .. }
            | Fault::Blackout { down_us: us, .. }
            | Fault::Rot { down_us: us, .. }
            | Fault::Unreadable { down_us: us, .. }
            | Fault::Upgrade { down_us: us, .. }
            | Fault::Partition { for_us: us, .. }
            | Fault::Pause { for_us: us, .. }
            | Fault::Full { for_us: us, .. } => *us = ENDLESS_US,
            Fault::FailSync { .. } | Fault::Transfer { .. } | Fault::Stray { .. } => {}
        }
    }
}

impl Direction {
    /// Links between a member and all others that are cut, as (from, to).
    pub fn links(self, node: usize, machines: usize) -> Vec<(usize, usize)> {
        let others = (0..machines).filter(|other| *other != node);
        let links = others.flat_map(|other| match self {
            Direction::Both => vec![(node, other), (other, node)],
            Direction::Out => vec![(node, other)],
            Direction::In => vec![(other, node)],
        });
        links.collect()
    }
}

macro_rules! fault_kinds {
    ($($kind:ident = $number:tt: $name:literal,)*) => {
        /// Kinds of faults in both tiers, to name and count them. The numbers are part of a
        /// trace's hash, so a saved case replays only while they stay the same.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum FaultKind {
            $($kind = $number,)*
        }

        impl FaultKind {
            pub const ALL: [FaultKind; 28] = [$(FaultKind::$kind),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(FaultKind::$kind => $name,)*
                }
            }
        }
    };
}

fault_kinds! {
    Kill = 0: "kill",
    PowerLoss = 1: "power loss",
    KillInBatch = 2: "kill in a batch",
    PowerLossInBatch = 3: "power loss in a batch",
    CrashAndCutStart = 4: "crash, also while opening",
    Blackout = 5: "blackout",
    Partition = 6: "partition",
    Pause = 7: "pause",
    FailSync = 8: "failed sync",
    Transfer = 9: "transfer",
    Rot = 12: "damaged file",
    Full = 13: "full disk",
    Unreadable = 14: "failed read",
    Stray = 15: "misdirected write",
    Upgrade = 16: "upgrade",
    Garble = 17: "damaged message",
    Sever = 18: "reset connections",
    Deaf = 19: "client cut off",
    Jump = 20: "clock jump",
    Drift = 21: "clock rate",
    Nonsense = 22: "garbage between peers",
    Rolling = 23: "rolling restart",
    LongPause = 24: "long pause",
    SlowLinks = 25: "slow links",
    Quota = 26: "quota used up",
    NarrowLinks = 27: "low bandwidth",
    SetBack = 28: "wall clock set back",
    SlowTurns = 29: "slow turns",
}

impl FaultKind {
    /// The position of this kind in [`FaultKind::ALL`].
    pub(crate) fn position(self) -> usize {
        FaultKind::ALL.iter().position(|kind| *kind == self).expect("every kind is listed")
    }

    /// Whether a short sweep of a tier must have faults of this kind.
    pub fn occurs_in_tier(self, is_cluster: bool) -> bool {
        match self {
            FaultKind::Unreadable | FaultKind::Stray | FaultKind::Upgrade | FaultKind::Garble => {
                !is_cluster
            }
            _ => is_cluster || (self as usize) < FaultKind::Sever as usize,
        }
    }
}

impl Fault {
    pub fn kind(&self) -> FaultKind {
        match *self {
            Fault::Crash { boot_syncs, .. } if boot_syncs > 0 => FaultKind::CrashAndCutStart,
            Fault::Crash { power: true, in_batches, .. } if in_batches > 0 => {
                FaultKind::PowerLossInBatch
            }
            Fault::Crash { in_batches, .. } if in_batches > 0 => FaultKind::KillInBatch,
            Fault::Crash { power: true, .. } => FaultKind::PowerLoss,
            Fault::Crash { .. } => FaultKind::Kill,
            Fault::Blackout { .. } => FaultKind::Blackout,
            Fault::Partition { .. } => FaultKind::Partition,
            Fault::Pause { .. } => FaultKind::Pause,
            Fault::FailSync { .. } => FaultKind::FailSync,
            Fault::Transfer { .. } => FaultKind::Transfer,
            Fault::Rot { .. } => FaultKind::Rot,
            Fault::Full { .. } => FaultKind::Full,
            Fault::Unreadable { .. } => FaultKind::Unreadable,
            Fault::Stray { .. } => FaultKind::Stray,
            Fault::Upgrade { .. } => FaultKind::Upgrade,
        }
    }

    /// The member that the fault affects. `None`: several members, or one that is not known yet.
    pub fn node(&self) -> Option<usize> {
        match *self {
            Fault::Crash { node, .. }
            | Fault::Pause { node, .. }
            | Fault::FailSync { node, .. }
            | Fault::Rot { node, .. }
            | Fault::Full { node, .. }
            | Fault::Unreadable { node, .. }
            | Fault::Stray { node, .. }
            | Fault::Upgrade { node, .. }
            | Fault::Transfer { node } => Some(node),
            Fault::Blackout { .. } | Fault::Partition { .. } => None,
        }
    }
}

/// What a schedule of faults is drawn from. A mean time of 0 means that the fault never occurs.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultPlan {
    pub nodes: usize,
    /// The length of the fault phase.
    pub safety_us: u64,
    pub crash_every_us: u64,
    pub blackout_every_us: u64,
    pub partition_every_us: u64,
    pub pause_every_us: u64,
    pub sync_failure_every_us: u64,
    pub transfer_every_us: u64,
    pub full_every_us: u64,
    pub rot_every_us: u64,
    pub unreadable_every_us: u64,
    pub stray_every_us: u64,
    /// Shares of the crashes that cut the power, that occur within a write, and that recur during
    /// the next start.
    pub power_off_permille: u64,
    pub crash_point_permille: u64,
    pub boot_crash_permille: u64,
    /// Whether some members begin with an older version.
    pub has_upgrades: bool,
    /// Whether some faults never end.
    pub has_permanent_faults: bool,
}

/// Draws the faults of a run, each with its time.
pub fn draw(plan: &FaultPlan, rng: &mut Rng) -> Vec<(u64, Fault)> {
    let mut list = Vec::new();
    let nodes = plan.nodes as u64;

    let mut every = |mean_us: u64, rng: &mut Rng, make: &mut dyn FnMut(&mut Rng) -> Fault| {
        if mean_us == 0 {
            return;
        }

        let mut at_us = 0;
        loop {
            at_us += rng.between(mean_us / 4, mean_us * 7 / 4);
            if at_us >= plan.safety_us {
                break;
            }
            list.push((at_us, make(rng)));
        }
    };

    every(plan.crash_every_us, rng, &mut |rng| draw_crash(plan, rng));

    every(plan.blackout_every_us, rng, &mut |rng| Fault::Blackout {
        power: rng.chance_permille(plan.power_off_permille),
        down_us: rng.heavy_tailed(200_000),
    });

    every(plan.partition_every_us, rng, &mut |rng| Fault::Partition {
        draw: rng.next(),
        for_us: rng.heavy_tailed(700_000),
    });

    every(plan.pause_every_us, rng, &mut |rng| Fault::Pause {
        node: rng.below(nodes) as usize,
        for_us: rng.heavy_tailed(400_000),
    });

    every(plan.sync_failure_every_us, rng, &mut |rng| Fault::FailSync {
        node: rng.below(nodes) as usize,
        nth: rng.between(1, 20),
    });

    every(plan.transfer_every_us, rng, &mut |rng| Fault::Transfer {
        node: rng.below(nodes) as usize,
    });

    every(plan.full_every_us, rng, &mut |rng| Fault::Full {
        node: rng.below(nodes) as usize,
        room_bytes: rng.heavy_tailed(2_000),
        for_us: rng.heavy_tailed(500_000),
    });

    every(plan.rot_every_us, rng, &mut |rng| Fault::Rot {
        node: rng.below(nodes) as usize,
        draw: rng.next(),
        down_us: rng.heavy_tailed(300_000),
    });

    every(plan.unreadable_every_us, rng, &mut |rng| Fault::Unreadable {
        node: rng.below(nodes) as usize,
        nth: rng.between(1, 12),
        at_start: rng.chance_permille(600),
        down_us: rng.heavy_tailed(300_000),
    });

    every(plan.stray_every_us, rng, &mut |rng| Fault::Stray {
        node: rng.below(nodes) as usize,
        nth: rng.between(1, 20),
        draw: rng.next(),
    });

    draw_upgrades(plan, rng, &mut list);

    if plan.has_permanent_faults {
        for (_, fault) in &mut list {
            if rng.chance_permille(ENDLESS_PERMILLE) {
                fault.make_permanent();
            }
        }
    }

    list
}

fn draw_crash(plan: &FaultPlan, rng: &mut Rng) -> Fault {
    Fault::Crash {
        node: rng.below(plan.nodes as u64) as usize,
        power: rng.chance_permille(plan.power_off_permille),
        in_batches: if rng.chance_permille(plan.crash_point_permille) {
            rng.between(1, 6)
        } else {
            0
        },
        sends: rng.chance_permille(500),
        down_us: rng.heavy_tailed(300_000),
        boot_syncs: if rng.chance_permille(plan.boot_crash_permille) {
            rng.between(1, 8)
        } else {
            0
        },
    }
}

fn draw_upgrades(plan: &FaultPlan, rng: &mut Rng, list: &mut Vec<(u64, Fault)>) {
    for node in 0..plan.nodes {
        let at_us = rng.below(plan.safety_us);
        let is_old = rng.chance_permille(500);
        let down_us = rng.heavy_tailed(200_000);

        if plan.has_upgrades && is_old {
            list.push((at_us, Fault::Upgrade { node, down_us }));
        }
    }
}
