//! Plan of a run, which the seed decides before it starts: members, clients, faults, and the parts
//! that are left out.

pub mod action;
pub mod case;
pub mod description;
pub(crate) mod disruption;
#[cfg(not(target_family = "wasm"))]
pub(crate) mod experiment;
pub mod fault;
pub mod fault_rates;
pub(crate) mod focus;
pub mod options;
pub(crate) mod outage;
pub(crate) mod overlap;
pub mod profile;
pub mod reduction_syntax;
pub mod reductions;
pub(crate) mod rules;
pub mod setting;
