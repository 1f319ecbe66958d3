//! Outages: a minority of a recovered cluster is disrupted, for as long as the checks take.

use norn_harness::disruption::Disruption;
use norn_harness::rng::Rng;

use crate::run_plan::focus::Focus;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::OUTAGES;

#[derive(Clone, Debug)]
pub(crate) struct Outage {
    /// One for each victim. Those beyond a minority of the voters are ignored.
    pub disruptions: Vec<Disruption>,
    /// Whether the first victim is the leader.
    pub hits_leader: bool,
    /// Whether the outage outlasts the TTL of the leases.
    pub is_long: bool,
    /// Whether an operator tries to transfer the leadership to a victim.
    pub moves_leader_to_victim: bool,
    /// Whether an operator transfers the leadership to a healthy member at the end.
    pub moves_leader: bool,
    /// Whether the victims miss a compaction of all history, after which nothing is written.
    pub ends_compacted: bool,
    /// Whether the first snapshot is lost when the victims return.
    pub loses_snapshot: bool,
    /// If the first victim's disk hangs or is full: what a member of the majority goes through
    /// then.
    pub degradation: Option<Degradation>,
    /// Seed of the remaining choices.
    pub seed: u64,
}

/// What makes a sound member depend on its peers, one of which has a bad disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Degradation {
    /// It returns after a downtime, and needs entries or a snapshot.
    Lags,
    /// It returns without its store.
    Repairs,
    /// It cannot reach the victim.
    IsCutOff,
}

/// Draws the outages of a run. They follow each other.
pub(crate) fn draw(options: &Options) -> Vec<Outage> {
    let mut rng = Rng::new(options.seed ^ 0x004f_7574_6167);
    let count = match options.profile {
        _ if !options.has_drills || options.less.off.contains(&OUTAGES) => 0,
        Profile::Ruin | Profile::Busy => 0,
        Profile::Calm | Profile::Client => 1,
        Profile::Swarm | Profile::Storm => match options.focus() {
            Focus::Everything => *rng.pick(&[0, 0, 1, 2]),
            Focus::Watches | Focus::Requests | Focus::Overlap => 0,
            _ => *rng.pick(&[0, 0, 1]),
        },
    };
    let of_disks = [Disruption::HangDisk, Disruption::FillDisk];
    let kinds = if options.focus() == Focus::Storage { &of_disks[..] } else { &Disruption::MASKED };
    // The label seeds this generator, so saved cases depend on it.
    let mut degradations = options.rng_for("handicaps");
    let outage = |_| {
        let victims = if options.profile == Profile::Calm { 0 } else { rng.between(1, 2) };
        Outage {
            disruptions: (0..victims).map(|_| *rng.pick(kinds)).collect(),
            hits_leader: rng.chance_permille(600),
            is_long: rng.chance_permille(350) || options.profile == Profile::Client,
            moves_leader_to_victim: rng.chance_permille(250),
            loses_snapshot: rng.chance_permille(500),
            ends_compacted: rng.chance_permille(500),
            seed: rng.next(),
            moves_leader: rng.chance_permille(400),
            degradation: *degradations.pick(&[
                None,
                Some(Degradation::Lags),
                Some(Degradation::Repairs),
                Some(Degradation::IsCutOff),
            ]),
        }
    };
    (0..count).map(outage).collect()
}
