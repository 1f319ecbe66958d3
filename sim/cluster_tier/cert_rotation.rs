//! An operator who rotates the certificate while members run.

use std::time::Duration;

use norn_harness::rng::Rng;

use super::certificates::Certificates;
use super::state::{State, state};

/// Time in which a starting member reads its certificate and reports that it is unusable.
const STARTUP_US: u64 = 1_000_000;

/// Rotates the certificate at random intervals, one file after the other, as scripts do. In
/// between, the certificate and key do not match, and no handshake succeeds.
pub(super) async fn run(mut rng: Rng) {
    let state = state();
    while state.options.setting.has_tls && !state.has_failed() {
        state.sleep_part_of_run(&mut rng).await;
        if state.is_healed.get() {
            return;
        }

        let Some((cert, key)) = state.certificates.borrow_mut().as_mut().map(Certificates::issue)
        else {
            return;
        };
        let write = |name, text| {
            if let Some(certificates) = state.certificates.borrow().as_ref() {
                certificates.write(name, text);
            }
        };

        let between_us = rng.heavy_tailed(20_000);
        state.misfit_until_us.set(State::now_us() + between_us + STARTUP_US);
        write("node.crt", &cert);
        madsim::time::sleep(Duration::from_micros(between_us)).await;
        write("node.key", &key);
    }
}
