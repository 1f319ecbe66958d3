//! An operator who exchanges the certificate while members run.

use std::time::Duration;

use super::certificates::Certificates;
use super::state::{State, state};
use crate::rng::Rng;

/// Time in which a member reads its certificate and says that it is no use.
const STARTS_WITHIN_US: u64 = 1_000_000;

/// An operator exchanges the certificate now and then while members run, as scripts do it: one file
/// after the other. In between, the certificate and the key do not fit, and no handshake succeeds.
pub async fn run(mut rng: Rng) {
    let state = state();
    while state.options.setting.has_tls && !state.has_failed() {
        madsim::time::sleep(Duration::from_micros(rng.between(1_000_000, 8_000_000))).await;
        if state.is_healed.get() {
            return;
        }
        let Some((cert, key)) = state.certificates.borrow_mut().as_mut().map(Certificates::issue)
        else {
            return;
        };
        let write = |name, text| {
            let certificates = state.certificates.borrow();
            certificates.iter().for_each(|certificates| certificates.write(name, text));
        };
        let between_us = rng.heavy(20_000);
        state.misfit_until_us.set(State::now_us() + between_us + STARTS_WITHIN_US);
        write("node.crt", &cert);
        madsim::time::sleep(Duration::from_micros(between_us)).await;
        write("node.key", &key);
    }
}
