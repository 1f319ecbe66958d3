//! The faults of the cluster tier: those of the core tier, plus those that need whole machines.

use norn_harness::fault::{self, Fault, FaultKind};
use norn_harness::rng::Rng;

use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::Reductions;

/// Bandwidths of a throttled link in bytes per second, from a bad mobile connection to a busy link
/// between data centres.
const RATES: [u64; 3] = [20_000, 200_000, 2_000_000];
/// Wall clocks are set back by seconds, occasionally by minutes.
const SET_BACK_US: u64 = 5_000_000;

#[derive(Clone, Copy, Debug)]
pub(crate) enum ClusterFault {
    Shared(Fault),
    /// All connections between two machines are reset.
    Sever {
        a: usize,
        b: usize,
    },
    /// The links of a client to some members are cut, in one direction or both.
    Deaf {
        client: usize,
        draw: u64,
        for_us: u64,
    },
    /// A clock jumps forward.
    Jump {
        node: usize,
        by_us: u64,
    },
    /// A clock runs at another rate from now on.
    Drift {
        node: usize,
        ppm: i64,
    },
    /// One chunk that a member sends to another is replaced with garbage.
    Nonsense {
        from: usize,
        to: usize,
        draw: u64,
    },
    /// A rolling restart of all members, with graceful shutdowns.
    Rolling {
        rest_us: u64,
    },
    LongPause {
        node: usize,
        for_us: u64,
    },
    /// The links of a random partition get extra latency instead of being cut.
    SlowLinks {
        draw: u64,
        by_us: u64,
        for_us: u64,
    },
    /// The links of a random partition are throttled to `rate` bytes per second.
    NarrowLinks {
        draw: u64,
        rate: u64,
        for_us: u64,
    },
    /// A wall clock is set back.
    SetBack {
        node: usize,
        by_us: u64,
    },
    /// Each turn of a member takes this long.
    SlowTurns {
        node: usize,
        turn_us: u64,
        for_us: u64,
    },
}

impl ClusterFault {
    pub(super) fn kind(&self) -> FaultKind {
        match self {
            ClusterFault::Shared(fault) => fault.kind(),
            ClusterFault::Sever { .. } => FaultKind::Sever,
            ClusterFault::Deaf { .. } => FaultKind::Deaf,
            ClusterFault::Jump { .. } => FaultKind::Jump,
            ClusterFault::Drift { .. } => FaultKind::Drift,
            ClusterFault::Nonsense { .. } => FaultKind::Nonsense,
            ClusterFault::Rolling { .. } => FaultKind::Rolling,
            ClusterFault::LongPause { .. } => FaultKind::LongPause,
            ClusterFault::SlowLinks { .. } => FaultKind::SlowLinks,
            ClusterFault::NarrowLinks { .. } => FaultKind::NarrowLinks,
            ClusterFault::SetBack { .. } => FaultKind::SetBack,
            ClusterFault::SlowTurns { .. } => FaultKind::SlowTurns,
        }
    }

    /// The member that it affects, if there is one.
    pub(super) fn node(&self) -> Option<usize> {
        match *self {
            ClusterFault::Shared(fault) => fault.node(),
            ClusterFault::Sever { a, .. } => Some(a),
            ClusterFault::Deaf { .. }
            | ClusterFault::Rolling { .. }
            | ClusterFault::SlowLinks { .. }
            | ClusterFault::NarrowLinks { .. } => None,
            ClusterFault::Nonsense { from, .. } => Some(from),
            ClusterFault::Jump { node, .. }
            | ClusterFault::Drift { node, .. }
            | ClusterFault::SetBack { node, .. }
            | ClusterFault::SlowTurns { node, .. }
            | ClusterFault::LongPause { node, .. } => Some(node),
        }
    }
}

/// Draws the run's fault schedule, in time order. Also returns how many faults were drawn before
/// shrinking.
pub(super) fn draw(
    options: &Options,
    shared: &mut Rng,
    own: &mut Rng,
) -> (Vec<(u64, ClusterFault)>, usize) {
    let unreduced = options.unreduced();
    let mut faults = draw_all(&unreduced, shared, own);

    for (_, fault) in &mut faults {
        // Client machines are numbered after the members'.
        if let ClusterFault::Sever { b, .. } = fault
            && *b >= unreduced.nodes
        {
            *b = *b - unreduced.nodes + options.nodes;
        }
    }

    let count = faults.len();
    (Reductions::filter_faults(options, faults, ClusterFault::node), count)
}

fn draw_all(options: &Options, shared: &mut Rng, own: &mut Rng) -> Vec<(u64, ClusterFault)> {
    // This tier has only one kind of bad disk, and only one build to run.
    let drawn = fault::draw(&options.fault_plan(), shared).into_iter();
    let drawn = drawn.filter(|(_, fault)| fault.kind().occurs_in_tier(true));
    let mut faults: Vec<_> = drawn.map(|(at, fault)| (at, ClusterFault::Shared(fault))).collect();

    let nodes = options.nodes as u64;
    let clients = options.clients as u64;

    // A user who has asked only for lost messages gets no client that is cut off.
    let has_drawn_loss = options.loss_permille > 0 && !options.choices.has_faults();
    let is_calm = options.partition_every_us == 0 && !has_drawn_loss;

    // Adds a fault from `make` about every `mean_us`, until the fault phase ends. 0 adds none.
    let mut every =
        |mean_us: u64, rng: &mut Rng, make: &mut dyn FnMut(&mut Rng) -> ClusterFault| {
            if mean_us == 0 {
                return;
            }

            let mut at = 0;
            loop {
                at += rng.between(mean_us / 4, mean_us * 7 / 4);
                if at >= options.safety_us {
                    break;
                }
                faults.push((at, make(rng)));
            }
        };

    // Streams do not lose single messages, so the core tier's loss rate becomes a rate of
    // connection resets.
    let sever_every_us = 200_000_000_u64.checked_div(options.loss_permille).unwrap_or(0);
    every(sever_every_us.min(8_000_000), own, &mut |rng| ClusterFault::Sever {
        a: rng.below(nodes) as usize,
        b: rng.below(nodes + clients) as usize,
    });

    let deaf_every_us = if is_calm { 0 } else { 3_000_000 };
    every(deaf_every_us, own, &mut |rng| ClusterFault::Deaf {
        client: rng.below(clients) as usize,
        draw: rng.next(),
        for_us: rng.heavy_tailed(700_000),
    });

    let drift_every_us = if options.drift_ppm == 0 { 0 } else { 4_000_000 };
    // A jump of the leader's clock may expire a lease early, which no client can detect.
    let jump_every_us = if options.profile == Profile::Client { 0 } else { drift_every_us };
    every(jump_every_us, own, &mut |rng| ClusterFault::Jump {
        node: rng.below(nodes) as usize,
        by_us: rng.heavy_tailed(500_000),
    });
    every(drift_every_us, own, &mut |rng| ClusterFault::Drift {
        node: rng.below(nodes) as usize,
        ppm: rng.below(2 * options.drift_ppm + 1).cast_signed() - options.drift_ppm.cast_signed(),
    });

    draw_extra_faults(options, &mut every);
    faults.sort_by_key(|(at, _)| *at);
    faults
}

type Scheduler<'a> = &'a mut dyn FnMut(u64, &mut Rng, &mut dyn FnMut(&mut Rng) -> ClusterFault);

/// Uses a separate RNG, so that these faults do not change the other draws of a seed.
fn draw_extra_faults(options: &Options, every: Scheduler<'_>) {
    let rates = &options.hardships;
    let nodes = options.nodes as u64;
    let mut rng = Rng::new(options.seed ^ 0x4e6f_6e73_656e);

    every(rates.nonsense_every_us, &mut rng, &mut |rng| {
        let from = rng.below(nodes);
        let to = (from + rng.between(1, nodes.max(2) - 1)) % nodes;
        ClusterFault::Nonsense { from: from as usize, to: to as usize, draw: rng.next() }
    });
    every(rates.rolling_every_us, &mut rng, &mut |rng| ClusterFault::Rolling {
        rest_us: rng.between(10_000, 800_000),
    });
    every(rates.long_pause_every_us, &mut rng, &mut |rng| ClusterFault::LongPause {
        node: rng.below(nodes) as usize,
        for_us: rng.between(2_000_000, 12_000_000),
    });
    every(rates.slow_links_every_us, &mut rng, &mut |rng| ClusterFault::SlowLinks {
        draw: rng.next(),
        by_us: rng.between(20_000, 600_000),
        for_us: rng.heavy_tailed(1_500_000),
    });
    every(rates.narrow_links_every_us, &mut rng, &mut |rng| ClusterFault::NarrowLinks {
        draw: rng.next(),
        rate: *rng.pick(&RATES),
        for_us: rng.heavy_tailed(1_500_000),
    });
    every(rates.set_back_every_us, &mut rng, &mut |rng| ClusterFault::SetBack {
        node: rng.below(nodes) as usize,
        by_us: rng.heavy_tailed(SET_BACK_US),
    });
    every(rates.slow_turns_every_us, &mut rng, &mut |rng| ClusterFault::SlowTurns {
        node: rng.below(nodes) as usize,
        turn_us: rng.between(500, 30_000),
        for_us: rng.heavy_tailed(1_500_000),
    });
}
