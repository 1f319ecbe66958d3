//! Time, tasks and connections for `norn-client` on the server's runtime. Clients embedded in a
//! server use it, also in the simulator.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use norn_client::DialTarget;
use norn_client::runtime::{AsyncStream, BoxFuture, Runtime};

use crate::platform::runtime::net::Stream;
use crate::platform::runtime::task::spawn_local;
use crate::platform::runtime::time::{Instant, sleep};

/// The runtime of a client whose tasks run on the thread that makes its calls.
#[derive(Debug)]
pub struct LocalClientRuntime {
    began: Instant,
    rng_state: Mutex<u64>,
}

impl LocalClientRuntime {
    /// Creates a runtime whose random numbers start from `seed`. Each client needs its own seed.
    pub fn new(seed: u64) -> LocalClientRuntime {
        LocalClientRuntime { began: Instant::now(), rng_state: Mutex::new(seed) }
    }
}

impl Runtime for LocalClientRuntime {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn sleep(&self, length: Duration) -> BoxFuture<()> {
        Box::pin(sleep(length))
    }

    fn spawn(&self, task: BoxFuture<()>) {
        drop(spawn_local(task));
    }

    fn random(&self) -> u64 {
        // SplitMix64's increment without its mixing. Clients only have to differ; the numbers may
        // be predictable.
        let mut state = self.rng_state.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        *state
    }

    fn connect(&self, target: DialTarget) -> BoxFuture<io::Result<Box<dyn AsyncStream>>> {
        Box::pin(async move {
            let stream = match target {
                DialTarget::Tcp(address) => {
                    let stream = Stream::connect(&address).await?;
                    stream.set_nodelay(true)?;
                    stream
                }
                DialTarget::Unix(path) => {
                    let path = path.to_str().ok_or(io::ErrorKind::InvalidInput)?;
                    Stream::connect_unix(path).await?
                }
            };
            Ok(Box::new(stream) as Box<dyn AsyncStream>)
        })
    }
}
