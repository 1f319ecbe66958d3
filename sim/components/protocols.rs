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

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_harness::small_runs::{SmallRuns, Steps};

use crate::cluster_tier::standalone;
use crate::run_plan::options::Options;

/// The error describes how the component differs from its model.
pub(crate) type Check<T = ()> = Result<T, String>;

/// Runs one episode, which is a generated exchange with one component.
type Episode = fn(Rng, &Steps) -> Check;

/// A component under test.
struct Component {
    name: &'static str,
    /// The invariant that a failed episode is reported under.
    invariant: &'static str,
    episode: Episode,
    episodes_per_seed: u64,
}

const COMPONENTS: [Component; 4] = [
    Component {
        name: "HTTP/2",
        invariant: "An HTTP/2 connection follows the protocol.",
        episode: http2::run,
        episodes_per_seed: 48,
    },
    Component {
        name: "gRPC messages",
        invariant: "gRPC messages and headers are decoded as they were sent.",
        episode: grpc_messages::run,
        episodes_per_seed: 12,
    },
    Component {
        name: "JSON",
        invariant: "The gateway reads JSON by protobuf's mapping.",
        episode: json::run,
        episodes_per_seed: 24,
    },
    Component {
        name: "norn-client",
        invariant: "norn-client reacts to a member as documented.",
        episode: client::run,
        episodes_per_seed: 40,
    },
];

/// Runs the episodes of a seed. They do not depend on its cluster.
pub(crate) fn run_all(options: &Options, runs: &mut SmallRuns) {
    if !options.has_components() {
        let counts = COMPONENTS.map(|component| component.episodes_per_seed as usize);
        return runs.skip(counts.iter().sum());
    }

    // In a world, the seed also decides the order of hash maps.
    let ended = standalone::run_world(options, || async { run_episodes(options.seed, runs) });
    ended.expect("each episode catches its own panics");
}

fn run_episodes(seed: u64, runs: &mut SmallRuns) {
    let mut rng = Rng::new(seed);

    for Component { name, invariant, episode, episodes_per_seed } in COMPONENTS {
        for number in 0..episodes_per_seed {
            let rng = rng.fork(number);

            runs.run(name, invariant, |steps| {
                episode(rng.clone(), steps).map_err(|problem| Failure::new(invariant, problem))
            });
        }
    }
}

/// Runs an episode of whole servers in a world of its own. Call it outside of a simulation.
pub(crate) fn run_episode<F: Future<Output = Check>>(
    options: &Options,
    invariant: &'static str,
    episode: impl FnOnce() -> F + Send,
) -> CheckResult {
    let result = standalone::run_world(options, episode).flatten();

    result.map_err(|problem| Failure::new(invariant, problem))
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
