//! Plan of a run, which the seed decides before it starts: members, clients, faults, and the parts
//! that are left out.

pub mod action;
pub mod case;
pub(crate) mod choice_syntax;
pub(crate) mod choices;
pub(crate) mod description;
pub(crate) mod fault_rates;
pub(crate) mod focus;
pub(crate) mod options;
pub(crate) mod outage;
pub(crate) mod overlap;
pub(crate) mod profile;
pub(crate) mod reduction_syntax;
pub mod reductions;
pub(crate) mod rules;
pub(crate) mod setting;

use norn_harness::rng::Rng;

use self::profile::Profile;

/// Draws the rate of one kind of fault from `low..=high`, or 0 if the run does not have that kind.
/// A swarm run has it with a chance of `permille`. Every profile makes both draws, so that the
/// profile does not shift later ones.
fn draw_fault_rate(profile: Profile, rng: &mut Rng, low: u64, high: u64, permille: u64) -> u64 {
    let rate = rng.between(low, high);
    let is_drawn = rng.chance_permille(permille);

    let is_on = !profile.is_fault_free() && (is_drawn || profile.has_all_faults());
    if is_on { rate } else { 0 }
}
