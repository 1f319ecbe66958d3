//! Time, tasks and connections for `norn-client` on the server's runtime. Clients embedded in a
//! server use it, also in the simulator.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use norn_client::Place;
use norn_client::world::{Boxed, Wire, World};

use crate::machine::runtime::net::Stream;
use crate::machine::runtime::task::spawn_local;
use crate::machine::runtime::time::{Instant, sleep};

/// The runtime of a client whose tasks run on the thread that makes its calls.
#[derive(Debug)]
pub struct ClientWorld {
    began: Instant,
    chance: Mutex<u64>,
}

impl ClientWorld {
    /// `seed` starts the random numbers. Each client needs another one.
    pub fn new(seed: u64) -> ClientWorld {
        ClientWorld { began: Instant::now(), chance: Mutex::new(seed) }
    }
}

impl World for ClientWorld {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn sleep(&self, length: Duration) -> Boxed<()> {
        Box::pin(sleep(length))
    }

    fn spawn(&self, task: Boxed<()>) {
        drop(spawn_local(task));
    }

    fn random(&self) -> u64 {
        // SplitMix64's increment without its mixing. Clients only have to differ; the numbers may
        // be predictable.
        let mut chance = self.chance.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        *chance = chance.wrapping_add(0x9e37_79b9_7f4a_7c15);
        *chance
    }

    fn connect(&self, place: Place) -> Boxed<io::Result<Box<dyn Wire>>> {
        Box::pin(async move {
            let stream = match place {
                Place::Tcp(address) => {
                    let stream = Stream::connect(&address).await?;
                    stream.set_nodelay(true)?;
                    stream
                }
                Place::Unix(path) => {
                    let path = path.to_str().ok_or(io::ErrorKind::InvalidInput)?;
                    Stream::connect_unix(path).await?
                }
            };
            Ok(Box::new(stream) as Box<dyn Wire>)
        })
    }
}
