//! The parts of a simulated machine that the tiers and the component runs share.

pub(crate) mod damage;
pub(crate) mod member_files;

/// A crash that is due after a number of disk batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CrashPoint {
    pub(crate) batches: u64,
    pub power: bool,
    pub sends: bool,
    pub(crate) down_us: u64,
}
