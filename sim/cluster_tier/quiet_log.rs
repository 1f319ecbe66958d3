//! A healthy, idle cluster logs no warnings. Background checks, such as the comparison of hashes or
//! the polling of versions, report a failure only there.

use std::rc::Rc;

use norn_harness::failure::Failure;
use norn_harness::rng::Rng;

use super::events::run_until;
use super::scenarios::has_default_limits;
use super::state::State;

/// Longer than the interval of every background check that a seed enables.
const WINDOW_US: u64 = 1_200_000;
/// What the faults have left, such as a broken connection, ends within this many windows.
const WINDOWS_MAX: usize = 20;

/// Parts of lines that are no sign of a problem. As in etcd, a member that has received a snapshot
/// lacks the hashes of earlier compactions. The prober's tokens expire, and its reads may be slow.
const EXPECTED: [&str; 6] = [
    "\"level\":\"info\"",
    "compacted",
    "not able to check all peers",
    "invalid auth token",
    "request stats",
    "took too long",
];

pub(super) async fn check_log(state: &Rc<State>, rng: &mut Rng) {
    let voters = state.running_voters();
    if !has_default_limits(&state.options) || state.options.quota_bytes > 0 {
        return;
    }

    let mut warnings = Vec::new();
    for _ in 0..WINDOWS_MAX {
        for member in state.members.borrow_mut().iter_mut() {
            member.log.clear();
        }
        run_until(state, rng, State::now_us() + WINDOW_US).await;

        let members = state.members.borrow();
        let lines = voters.iter().flat_map(|host| &members[*host].log);
        let is_expected = |line: &str| EXPECTED.iter().any(|part| line.contains(part));
        warnings = lines.filter(|line| !is_expected(line)).cloned().collect();
        if warnings.is_empty() || state.has_failed() {
            return;
        }
    }

    state.fail(Failure::new("A healthy, idle cluster logs no warnings.", warnings.join("\n")));
}
