//! Rates of the faults that only the cluster tier has. They are drawn from their own RNG.

use norn_harness::rng::Rng;

use crate::run_plan::draw_fault_rate;
use crate::run_plan::profile::Profile;

/// Mean times between two faults of each kind, in microseconds. 0: never.
#[derive(Clone, Debug, Default)]
pub struct FaultRates {
    /// Invalid bytes are sent to members.
    pub(crate) nonsense_every_us: u64,
    /// Rolling restart: all members are stopped gracefully and started again, one after the other.
    pub(crate) rolling_every_us: u64,
    /// A process pauses for longer than all timeouts.
    pub(crate) long_pause_every_us: u64,
    /// Some links become slow for a while.
    pub(crate) slow_links_every_us: u64,
    /// Some links are throttled for a while.
    pub(crate) narrow_links_every_us: u64,
    /// A wall clock is set back.
    pub(crate) set_back_every_us: u64,
    /// For a while, each turn of a member takes time. Normally it takes none.
    pub(crate) slow_turns_every_us: u64,
    /// Whether members have different values for flags that may differ, and other ones after every
    /// start.
    pub(crate) has_mixed_flags: bool,
}

impl FaultRates {
    pub fn draw(profile: Profile, rng: &mut Rng) -> FaultRates {
        let seconds = 1_000_000;

        // The fields are drawn in the order in which they are written here.
        FaultRates {
            nonsense_every_us: draw_fault_rate(profile, rng, seconds / 4, 6 * seconds, 300),
            rolling_every_us: draw_fault_rate(profile, rng, 3 * seconds, 12 * seconds, 250),
            long_pause_every_us: draw_fault_rate(profile, rng, 3 * seconds, 15 * seconds, 200),
            slow_links_every_us: draw_fault_rate(profile, rng, seconds, 8 * seconds, 300),
            has_mixed_flags: rng.chance_permille(300) && !profile.is_fault_free(),
            narrow_links_every_us: draw_fault_rate(profile, rng, 2 * seconds, 9 * seconds, 250),
            set_back_every_us: draw_fault_rate(profile, rng, 2 * seconds, 9 * seconds, 200),
            slow_turns_every_us: draw_fault_rate(profile, rng, 2 * seconds, 9 * seconds, 250),
        }
    }
}
