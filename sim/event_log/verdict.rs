//! The exit status that each invariant has.

use norn_harness::failure::Failure;
use norn_harness::report::{RunStatus, write_failure};

/// Exit status for an invariant violation.
pub(crate) fn exit_status_for(failure: &Failure) -> RunStatus {
    match failure.invariant {
        "A healed cluster serves through every member and converges."
        | "A lease that is not renewed expires."
        | "A healthy majority elects a leader and accepts writes."
        | "A healthy majority serves every request."
        | "A lagging member catches up."
        | "A leader resumes serving after a failed leadership transfer."
        | "A request in flight ends with the failover."
        | "An idle leader has nothing overdue."
        | "A member with an empty or older directory stops or catches up."
        | "Every run terminates."
        | "A watch eventually delivers every event." => RunStatus::Liveness,
        "A node never panics." | "A member never panics." => RunStatus::Panic,
        _ => RunStatus::Safety,
    }
}

/// Adds a description of the failure to `text`, and returns the exit status.
pub(crate) fn describe_failure(
    seed: u64,
    failure: Option<&Failure>,
    text: &mut String,
) -> RunStatus {
    let Some(failure) = failure else { return RunStatus::Pass };

    write_failure(seed, failure, text);
    exit_status_for(failure)
}
