//! Members of a service on a network without faults, in situations that no seed makes on purpose.

mod costs;
mod differences;
mod drafts;
mod group;
mod restarts;
mod upgrades;
