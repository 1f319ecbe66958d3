//! Components against peers that the seed controls.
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
                let difference = $crate::event_log::difference::first_difference(actual, expected);
                return Err(format!("{place}: {difference}"));
            }
        }
    };
}

mod client;
mod grpc_messages;
mod http2;
mod json;

use crate::event_log::history::Failure;
use crate::event_log::trace::Trace;
use crate::rng::Rng;

/// The error describes how the component differs from its model.
pub(crate) type Check<T = ()> = Result<T, String>;

/// One episode. It appends a line for each of its steps.
type Episode = fn(Rng, &mut Vec<String>) -> Check;

/// The invariant of each component, and its episodes per seed.
const COMPONENTS: [(&str, Episode, u64); 4] = [
    ("An HTTP/2 connection follows the protocol.", http2::run, 48),
    ("gRPC messages and headers are decoded as they were sent.", grpc_messages::run, 12),
    ("The gateway reads JSON by protobuf's mapping.", json::run, 24),
    ("norn-client reacts to a member as documented.", client::run, 40),
];
/// Steps before a failure that its report shows.
const REPORTED_STEPS: usize = 20;

/// Runs the episodes of a seed. They do not depend on its cluster.
pub(crate) fn check(seed: u64, trace: &mut Trace) -> Result<(), Failure> {
    let mut rng = Rng::new(seed);
    for (invariant, episode, count) in COMPONENTS {
        for number in 0..count {
            run_episode((invariant, number), trace, |steps| episode(rng.fork(number), steps))?;
        }
    }
    Ok(())
}

pub(crate) fn run_episode(
    (invariant, number): (&'static str, u64),
    trace: &mut Trace,
    episode: impl FnOnce(&mut Vec<String>) -> Check,
) -> Result<(), Failure> {
    let mut steps = Vec::new();
    episode(&mut steps).map_err(|problem| {
        let last = steps[steps.len().saturating_sub(REPORTED_STEPS)..].join("\n");
        Failure::new(invariant, format!("{problem}\nin episode {number}, after:\n{last}"))
    })?;
    steps.iter().for_each(|step| trace.fold_bytes(step.as_bytes()));
    Ok(())
}

/// A size of at most `limit` that is often at one of its ends.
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
    // A prime period, so that a byte in the wrong place is noticed.
    let period: Vec<u8> = (0..len.min(61)).map(|_| rng.next() as u8).collect();
    let mut bytes = period.repeat(len.div_ceil(61));
    bytes.truncate(len);
    bytes
}
