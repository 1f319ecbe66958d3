//! Name resolution with late, stale, missing and reassigned records.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_harness::rng::Rng;

use norn_server::platform::runtime::simulated::{self as world, Host};

use super::deployment::Deployment;

const LOOKUP_US: u64 = 300;
/// Just below the dial timeout, so that a late response still counts.
const LATE_US_MAX: u64 = 1_900_000;

pub(super) struct Dns {
    rng: Rng,
    wrong_permille: u64,
    late_permille: u64,
    ttl_us_max: u64,
    /// The record that each machine has for a name, and when it expires.
    cache: BTreeMap<(Host, String), (Option<Host>, Duration)>,
}

impl Dns {
    pub(super) fn new(mut rng: Rng) -> Dns {
        Dns {
            wrong_permille: *rng.pick(&[0, 50, 300]),
            late_permille: *rng.pick(&[0, 20, 300]),
            ttl_us_max: *rng.pick(&[1, 300_000, 3_000_000]),
            rng,
            cache: BTreeMap::new(),
        }
    }

    /// Returns how long a lookup takes, and the machine that it finds.
    pub(super) fn resolve(
        &mut self,
        deployment: &Deployment,
        from: Host,
        name: &str,
    ) -> (Duration, Option<Host>) {
        let rng = &mut self.rng;
        let pods = deployment.pods.borrow();
        let installations = deployment.installations.borrow();
        let history =
            installations[pods[from].installation].records.get(name).map_or(&[][..], Vec::as_slice);
        let current = history.last().copied();

        let quick_us = rng.heavy_tailed(LOOKUP_US);
        if deployment.is_healed.get() {
            return (Duration::from_micros(quick_us), current);
        }

        let (record, expiry) = self.cache.entry((from, name.to_owned())).or_default();
        if *expiry <= world::now() {
            *expiry = world::now() + Duration::from_micros(rng.below(self.ttl_us_max));
            *record = match rng.chance_permille(self.wrong_permille).then(|| rng.below(4)) {
                None => current,
                Some(0) => None,
                // Another installation's pod of the same name.
                Some(1) => rng
                    .pick(&installations)
                    .records
                    .get(name)
                    .and_then(|hosts| hosts.last().copied()),
                Some(2) if !history.is_empty() => Some(*rng.pick(history)),
                Some(_) => Some(rng.below(pods.len() as u64) as Host),
            };
        }

        let is_late = rng.chance_permille(self.late_permille);
        let delay_us = if is_late { rng.below(LATE_US_MAX) } else { quick_us };
        (Duration::from_micros(delay_us), *record)
    }
}
