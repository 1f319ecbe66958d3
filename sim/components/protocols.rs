//! The ends of protocols, against peers that the seed controls.
//!
//! In a cluster, both ends of a connection are correct programs, so most error paths never run.
//! Here one end is generated: it sends everything that its protocol allows, and sometimes what it
//! forbids. A model tells how the real end must react.

/// Fails the check unless the condition holds.
macro_rules! require {
    ($condition:expr) => {
        match $condition {
            true => {}
            false => {
                return Err(format!("{}:{}: false: {}", file!(), line!(), stringify!($condition)));
            }
        }
    };
}

/// Fails the check unless both values are equal.
macro_rules! require_eq {
    ($actual:expr, $expected:expr) => {
        match (&$actual, &$expected) {
            (actual, expected) if actual == expected => {}
            (actual, expected) => {
                let place = format!("{}:{}: {}", file!(), line!(), stringify!($actual));
                let difference = norn_harness::difference::first_difference(actual, expected);
                return Err(format!("{place}: {difference}"));
            }
        }
    };
}

mod client;
mod grpc_messages;
mod http2;
mod json;

use norn_harness::failure::Failure;
use norn_harness::rng::Rng;
use norn_harness::trace::Trace;

/// The error describes how the component differs from its model.
pub(crate) type Check<T = ()> = Result<T, String>;

/// Runs one episode, which is a generated exchange with one component. It appends a line for each
/// of its steps.
type Episode = fn(Rng, &mut Vec<String>) -> Check;

/// A component under test.
struct Component {
    /// The invariant that a failed episode is reported under.
    invariant: &'static str,
    episode: Episode,
    episodes_per_seed: u64,
}

const COMPONENTS: [Component; 4] = [
    Component {
        invariant: "An HTTP/2 connection follows the protocol.",
        episode: http2::run,
        episodes_per_seed: 48,
    },
    Component {
        invariant: "gRPC messages and headers are decoded as they were sent.",
        episode: grpc_messages::run,
        episodes_per_seed: 12,
    },
    Component {
        invariant: "The gateway reads JSON by protobuf's mapping.",
        episode: json::run,
        episodes_per_seed: 24,
    },
    Component {
        invariant: "norn-client reacts to a member as documented.",
        episode: client::run,
        episodes_per_seed: 40,
    },
];

/// How many of the steps before a failure its report shows.
const REPORTED_STEPS: usize = 20;

/// Runs the episodes of a seed. They do not depend on its cluster.
pub(crate) fn check(seed: u64, trace: &mut Trace) -> Result<(), Failure> {
    let mut rng = Rng::new(seed);
    for Component { invariant, episode, episodes_per_seed } in COMPONENTS {
        for number in 0..episodes_per_seed {
            run_episode(invariant, number, trace, |steps| episode(rng.fork(number), steps))?;
        }
    }
    Ok(())
}

/// Runs an episode, and folds its steps into the trace, so that the determinism check covers them.
pub(crate) fn run_episode(
    invariant: &'static str,
    number: u64,
    trace: &mut Trace,
    episode: impl FnOnce(&mut Vec<String>) -> Check,
) -> Result<(), Failure> {
    let mut steps = Vec::new();
    if let Err(problem) = episode(&mut steps) {
        let first_reported = steps.len().saturating_sub(REPORTED_STEPS);
        let last_steps = steps[first_reported..].join("\n");
        let details = format!("{problem}\nin episode {number}, after:\n{last_steps}");
        return Err(Failure::new(invariant, details));
    }

    for step in &steps {
        trace.fold_bytes(step.as_bytes());
    }
    Ok(())
}

/// Draws a size in `0..=limit`. It is often at a boundary, where off-by-one errors show.
fn draw_size(rng: &mut Rng, limit: usize) -> usize {
    let size = match rng.below(6) {
        0 => limit,
        1 => limit.saturating_sub(1),
        2 => rng.below(2) as usize,
        3 => rng.below(limit as u64 + 1) as usize,
        _ => rng.below(100) as usize,
    };
    size.min(limit)
}

fn draw_bytes(rng: &mut Rng, len: usize) -> Vec<u8> {
    // The bytes repeat with a prime period, so that a byte at the wrong offset is noticed.
    let period: Vec<u8> = (0..len.min(61)).map(|_| rng.next() as u8).collect();
    let mut bytes = period.repeat(len.div_ceil(61));
    bytes.truncate(len);
    bytes
}
