//! Component runs: small simulations, each of one part of Norn.
//!
//! A whole cluster reaches a rare state only by a long series of accidents. A component run
//! generates that state, aims its faults at what the component does next, and compares the result
//! with a naive model. Every seed has them beside its cluster, unless `--less off=components`.
//!
//! | tier | components |
//! |---|---|
//! | core | [`raft`], [`revision_log`], and the subsystems of the [`node`] |
//! | cluster | `protocols`, `services`, and `snapshots` between whole servers |

#[cfg(madsim)]
#[macro_use]
pub(crate) mod protocols;

pub(crate) mod node;
pub(crate) mod raft;
pub(crate) mod revision_log;
#[cfg(madsim)]
pub(crate) mod services;
#[cfg(madsim)]
pub(crate) mod snapshots;

#[cfg(madsim)]
pub(crate) const OF_CLUSTER_TIER: crate::cluster_tier::run::ComponentRuns =
    crate::cluster_tier::run::ComponentRuns {
        in_runtime: |options, trace| protocols::check(options.seed, trace),
        with_own_runtimes: |options, trace| {
            if options.has_components() {
                services::check(options, trace)?;
            }
            if snapshots::is_part_of(options) {
                snapshots::check(options, trace)?;
            }
            Ok(())
        },
    };
