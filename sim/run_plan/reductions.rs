//! Reductions of a run: parts that the seed draws but the run omits. The draws stay the same, so
//! that the remaining parts behave as before.

/// In [`Reductions::off`]: all knobs keep their production values.
pub(crate) const KNOBS: &str = "knobs";
/// The same for the component runs, and for everything but them.
pub(crate) const COMPONENTS: &str = "components";
pub(crate) const CLUSTER: &str = "cluster";
/// The same for the two worlds of members that manage themselves.
pub(crate) const CONTROLLER: &str = "controller";
pub(crate) const ACCIDENTS: &str = "accidents";
/// The same for the world in which servers transfer a snapshot.
pub(crate) const SNAPSHOTS: &str = "snapshots";
/// The same for the outages, and for the cluster tier's scenarios and disaster recovery. These take
/// most of the CPU time after the fault phase.
pub(crate) const OUTAGES: &str = "outages";
pub(crate) const SCENARIOS: &str = "scenarios";
pub(crate) const DISASTERS: &str = "disasters";
/// The same for the episodes on the idle cluster.
pub(crate) const EPISODES: &str = "episodes";
pub(crate) const PARTS: [&str; 10] = [
    CLUSTER, COMPONENTS, KNOBS, CONTROLLER, ACCIDENTS, SNAPSHOTS, OUTAGES, SCENARIOS, DISASTERS,
    EPISODES,
];

/// What a run omits; by default nothing. Lists name the parts that are kept, by their index in draw
/// order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reductions {
    pub nodes: Option<usize>,
    pub keys: Option<u64>,
    /// Operations of all clients after which they stop.
    pub ops: Option<usize>,
    /// The operations that are sent. For each other one, its client just waits.
    pub asks: Option<Vec<usize>>,
    /// The generated calls of the fault phase that are sent.
    pub calls: Option<Vec<usize>>,
    /// Time at which faults and clients end, in microseconds.
    pub safety_us: Option<u64>,
    pub faults: Option<Vec<usize>>,
    pub clients: Option<Vec<usize>>,
    pub watchers: Option<Vec<usize>>,
    /// The only small simulation that runs, without a cluster, and its kept steps.
    pub small_run: Option<usize>,
    pub steps: Option<Vec<usize>>,
    /// Rates that are set to zero, as names in `reduction_syntax::RATES`.
    pub off: Vec<&'static str>,
}

pub(super) fn keeps(list: Option<&Vec<usize>>, at: usize) -> bool {
    list.is_none_or(|list| list.contains(&at))
}

impl Reductions {
    /// Whether the small simulations of a part may run. One that is asked for by its number does.
    pub(crate) fn keeps_small_runs(&self, part: &'static str) -> bool {
        self.small_run.is_some() || !self.off.contains(&part)
    }

    pub(crate) fn keeps_client(&self, client: usize) -> bool {
        keeps(self.clients.as_ref(), client)
    }

    pub(crate) fn keeps_watcher(&self, watcher: usize) -> bool {
        keeps(self.watchers.as_ref(), watcher)
    }

    /// Whether clients have drawn enough operations.
    pub(crate) fn has_reached_op_limit(&self, drawn: usize) -> bool {
        self.ops.is_some_and(|most| drawn >= most)
    }

    pub(crate) fn keeps_call(&self, call: usize) -> bool {
        keeps(self.calls.as_ref(), call)
    }

    pub(crate) fn keeps_op(&self, ask: usize) -> bool {
        keeps(self.asks.as_ref(), ask)
    }
}
