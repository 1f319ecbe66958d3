//! Tests of applications on simulated members. The members run the real server, and a seed decides
//! everything else.
//!
//! ```text
//!   seed ──> task order, delays, faults ──> application ── gRPC ──> members ──> invariants
//! ```
//!
//! `norn-testing` has the same interface for servers with real clocks and connections.

mod channel;
mod cluster;
mod connection;

use std::any::Any;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use norn_server::platform::runtime::simulated as world;
pub use norn_server::platform::runtime::task::spawn_local as spawn;
pub use norn_server::platform::runtime::time::{Instant, sleep, timeout};

pub use self::channel::{Channel, Unreachable};
pub use self::cluster::Cluster;

/// Environment variable that selects a single seed to run instead of the whole range.
pub const SEED: &str = "NORN_SEED";
/// A server overflows the default stack of a thread, and an application's build may have no
/// optimization at all. Pages that are never used cost nothing.
const STACK_BYTES: usize = 64 << 20;

/// Runs an application against a simulated cluster. Runs with the same seed are identical.
///
/// # Panics
/// The application or a member panics.
pub fn run<T>(seed: u64, members: usize, application: impl AsyncFnOnce(Cluster) -> T) -> T {
    let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
    let result = catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(async { application(Cluster::start(seed, members)).await })
    }));
    // Leftover tasks must not run again, not even their destructors.
    std::mem::forget(runtime);
    drop(world::end());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs an application once per seed, each run on its own thread.
///
/// # Panics
/// A run fails. The message names its seed.
pub fn run_seeds(
    seeds: Range<u64>,
    members: usize,
    application: impl AsyncFn(Cluster) + Send + Sync,
) {
    let only = std::env::var(SEED).ok().map(|text| {
        text.parse::<u64>().unwrap_or_else(|_| panic!("{SEED}={text} is not a number"))
    });
    for seed in only.map_or(seeds, |seed| seed..seed + 1) {
        let run_seed = || run(seed, members, async |cluster| application(cluster).await);
        let tried = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
            thread.spawn_scoped(scope, run_seed).expect("a thread").join()
        });
        if let Err(panic) = tried {
            panic!("seed {seed} fails: {}\nOnly this one: {SEED}={seed}", panic_message(&*panic));
        }
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no panic message")
}
