//! `norn-client` against generated members, which may respond to any request with any failure.
//!
//! The model checks what users rely on, and does not repeat the client's schedule: a retry comes
//! within a bound and at the right member, and only a few attempts come without a pause. It demands
//! an exact time only where the user sets one, such as a deadline. The network has no latency, so a
//! step that has nothing to wait for must happen at once.

mod calls;
mod connections;
mod executor;
mod failures;
mod leases;
mod locks;
mod members;
mod operations;
mod pace;
mod streams;
mod watches;

use std::time::Duration;

use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;

use self::members::Members;
use super::Check;

/// How long background tasks may outlive the client's last handle.
const CLEANUP_TIME: Duration = Duration::from_secs(30);

type Scenario = fn(&mut Members<'_>) -> Check;

/// Each scenario creates a client, and drops it. One that is listed more often is drawn more often.
const SCENARIOS: [Scenario; 16] = [
    calls::run,
    calls::run,
    calls::run,
    calls::run,
    watches::run,
    watches::run,
    leases::run,
    leases::run,
    locks::run,
    locks::run,
    connections::dial,
    connections::keep_alive,
    streams::paginate,
    streams::download_snapshot,
    streams::relay,
    locks::observe,
];

pub(super) fn run(mut rng: Rng, steps: &Steps) -> Check {
    let scenario = *rng.pick(&SCENARIOS);
    let mut members = Members::new(rng, steps);
    scenario(&mut members)?;

    // The client has been dropped, so it must send nothing more and release its resources.
    members.expect_silence(CLEANUP_TIME)?;
    members.check_released()
}
