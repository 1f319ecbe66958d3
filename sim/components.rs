//! Component runs: small simulations, each of one part of Norn.
//!
//! A whole cluster reaches a rare state only by a long series of accidents. A component run
//! generates that state, aims its faults at what the component does next, and compares the result
//! with a naive model. Every seed has them beside its cluster, unless `--less off=components`.
//!
//! | tier | components |
//! |---|---|
//! | core | [`raft`], [`revision_log`], and the subsystems of the [`node`] |
//! | cluster | `protocols`, `services`, and the `snapshots` and `protections` of whole servers |

#[cfg(madsim)]
#[macro_use]
pub(crate) mod protocols;

pub(crate) mod node;
#[cfg(madsim)]
pub(crate) mod protections;
pub(crate) mod raft;
pub(crate) mod revision_log;
#[cfg(madsim)]
pub(crate) mod services;
#[cfg(madsim)]
pub(crate) mod snapshots;

/// Runs the components of the cluster tier. Call it outside of a simulation.
#[cfg(madsim)]
pub(crate) fn run_in_cluster_tier(
    options: &crate::run_plan::options::Options,
    runs: &mut norn_harness::small_runs::SmallRuns,
) {
    protocols::run_all(options, runs);
    services::run(options, runs);
    snapshots::run(options, runs);
    protections::run(options, runs);
}
