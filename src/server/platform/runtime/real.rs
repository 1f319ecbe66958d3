//! The real runtime: tokio, threads and files.

use std::future::{Future, poll_fn};
use std::sync::{Arc, OnceLock};
use std::thread::available_parallelism;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use norn_node::{Config, HostEvent, Node, NodeInput};
use norn_raft::Message;
use tokio::runtime::{Builder, Runtime};
pub use tokio::select;

use tokio::task::JoinSet;

use crate::platform::disk::cpu_yield;
use crate::platform::supervisor::Supervisor;

pub mod load;
pub mod net;
#[cfg(feature = "pprof")]
pub mod profile;

pub mod time {
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    pub use hyper_util::rt::TokioTimer as HyperTimer;
    pub use tokio::time::{Instant, Sleep, sleep, timeout};

    /// The wall clock, as Unix time.
    pub fn unix() -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    /// A hook where the simulator delays messages between threads.
    #[inline(always)]
    pub(crate) async fn between_threads() {}
}

pub mod task {
    use std::future::Future;

    pub use tokio::task::{JoinHandle, yield_now};

    use crate::platform::supervisor::SupervisedTask;

    /// Starts a task. If it panics, [`block_on`](super::block_on) fails.
    ///
    /// The task is boxed, because the runtime's own code would otherwise be compiled again for each
    /// type of task, which would be a tenth of this crate.
    pub(crate) fn spawn_local<T: 'static>(
        task: impl Future<Output = T> + 'static,
    ) -> JoinHandle<T> {
        tokio::task::spawn_local(SupervisedTask::new(Box::pin(task)))
    }
}

pub(crate) use crate::platform::os::{HAS_PROCFS, memory_limit};

pub mod disk {
    pub(crate) use crate::platform::disk::disable_prefetch;
    pub(crate) use crate::platform::disk::received_snapshot::SnapshotReceiver;
    pub(crate) use crate::platform::disk::received_snapshot::{
        close_replaced, create_segment_dir, extend_checksum, remove_segments, sync_segment_dir,
    };
    pub(crate) use crate::platform::disk::scrub::{
        PresenceCheck, copies_on_write, free_bytes, free_wal_bytes, in_background, preserve, verify,
    };
    pub use crate::platform::disk::{FileDisk as Disk, FileReader as Reader};
    pub(crate) use norn_files::lock::misplaced_wal;

    /// The flight recorder needs no copy of real files.
    pub(crate) const MIRROR: Option<norn_flight::MirrorFn> = None;
}

pub mod signal {
    use tokio::signal::unix::{Signal, SignalKind, signal};

    /// The two signals that ask the process to shut down.
    pub(crate) struct ShutdownSignals {
        terminate: Signal,
        interrupt: Signal,
    }

    impl ShutdownSignals {
        /// Catches the signals. From now on they no longer end the process by themselves.
        pub(crate) fn catch() -> std::io::Result<ShutdownSignals> {
            let terminate = signal(SignalKind::terminate())?;
            Ok(ShutdownSignals { terminate, interrupt: signal(SignalKind::interrupt())? })
        }

        /// Waits for the next signal. Returns its number and its name.
        pub(crate) async fn next(&mut self) -> (i32, &'static str) {
            tokio::select! {
                _ = self.terminate.recv() => (SignalKind::terminate().as_raw_value(), "terminated"),
                _ = self.interrupt.recv() => (SignalKind::interrupt().as_raw_value(), "interrupt"),
            }
        }
    }
}

/// Runs a program on this thread until it ends.
///
/// # Errors
/// The runtime cannot be created, or the program or one of its tasks or threads has panicked.
pub(crate) fn block_on<F: Future>(program: F) -> std::io::Result<F::Output> {
    let runtime = load::runtime(&load::ThreadLoad::current())?;
    let supervisor = Arc::new(Supervisor::default());

    let until_panic = async {
        select! {
            biased;
            () = supervisor.panicked() => None,
            output = program => Some(output),
        }
    };

    // A `LocalSet` polls its main future whenever any task is woken. `FuturesUnordered` polls the
    // program only for its own wakeups.
    let mut main = FuturesUnordered::from_iter([until_panic]);
    let output = supervisor.run(|| tokio::task::LocalSet::new().block_on(&runtime, main.next()));
    let output = output.map_err(std::io::Error::other)?;
    Ok(output.flatten().expect("`run` fails after a panic"))
}

/// A number for random choices. It differs for every process and start.
pub fn seed() -> u64 {
    rand::random()
}

/// Cryptographically secure random bytes.
pub(crate) fn secure_random() -> [u8; 16] {
    rand::random()
}

/// Calls `poll` at this interval until it returns false. It has its own thread, so it may block.
pub(crate) fn poll_in_background(
    name: &str,
    interval: std::time::Duration,
    mut poll: impl FnMut() -> bool + Send + 'static,
) -> std::io::Result<()> {
    let run = move || {
        while poll() {
            std::thread::sleep(interval);
        }
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Runs a long computation on a blocking thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    // Two at a time, because this thread and the one that writes the log need cores, too.
    static AT_ONCE: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
    let _permit = AT_ONCE.acquire().await.expect("the semaphore is never closed");
    tokio::task::spawn_blocking(work).await.expect("it does not panic")
}

/// Number of threads for expensive work that clients cause. Four need a second or two for five
/// thousand handshakes. Most other cores stay free for members on the same machine.
const HELPERS_MAX: usize = 4;

/// Runs a task on a small shared pool of helper threads. They yield the CPU often, because the node
/// thread and the WAL thread may need their cores. Dropping the future cancels the task.
pub(crate) async fn run_on_helper<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    static HELPERS: OnceLock<Option<Runtime>> = OnceLock::new();
    let helpers = HELPERS.get_or_init(|| {
        // This thread and the one that writes the log need cores, too.
        let threads = available_parallelism().map_or(1, |cores| cores.get() / 2);
        Builder::new_multi_thread()
            .worker_threads(threads.clamp(1, HELPERS_MAX))
            .thread_name("norn-clients")
            .enable_time()
            .on_thread_start(cpu_yield::enable)
            .build()
            .ok()
    });
    // `None`: no thread could be started.
    let Some(helpers) = helpers else { return work.await };

    let mut running = JoinSet::new();
    let mut work = Box::pin(work);
    let yielding = poll_fn(move |context| {
        cpu_yield::if_due();
        work.as_mut().poll(context)
    });

    running.spawn_on(yielding, helpers.handle());
    let done = running.join_next().await.expect("there is one");
    done.expect("it does not panic, and is not canceled")
}

const MEMLOCK_REMEDY: &str = "--memory-mlock needs an unlimited size of locked memory \
                              (ulimit -l unlimited, or LimitMEMLOCK=infinity for systemd)";

#[derive(Debug, thiserror::Error)]
pub(crate) enum MemoryLockError {
    #[error("{MEMLOCK_REMEDY}")]
    Limited,
    #[error("{MEMLOCK_REMEDY}: {0}")]
    Refused(#[source] rustix::io::Errno),
    #[error("this system cannot lock all memory of a process: remove --memory-mlock")]
    Unsupported,
}

/// Locks all memory of the process, so that it is never swapped out. Memory that is taken later is
/// locked, too.
///
/// # Errors
/// The system does not allow it. The text tells the operator how to change that.
pub(crate) fn lock_all_memory() -> Result<(), MemoryLockError> {
    use rustix::process::{Resource, getrlimit};

    if getrlimit(Resource::Memlock).current.is_some() {
        return Err(MemoryLockError::Limited);
    }

    crate::platform::os::lock_all_memory().map_err(|errno| match errno {
        rustix::io::Errno::NOSYS => MemoryLockError::Unsupported,
        errno => MemoryLockError::Refused(errno),
    })
}

/// The default output of the log.
pub fn stderr() -> std::io::Stderr {
    std::io::stderr()
}

/// A hook where the simulator shrinks the node's size limits. It does nothing on real machines.
pub(crate) fn adjust_config(config: Config) -> Config {
    config
}

/// Hooks through which the simulator observes the node: its inputs, its outputs, and its state
/// after each turn.
#[inline(always)]
pub(crate) fn observe_turn_inputs(_: &[NodeInput]) {}

#[inline(always)]
pub(crate) fn observe_host_event(_: &HostEvent<'_>) {}

/// The hash that this member compares with its peers'. A simulation can falsify it.
#[inline(always)]
pub(crate) fn reported_hash(hash: u32) -> u32 {
    hash
}

#[inline(always)]
pub(crate) fn observe_messages(_: &[Message]) {}

#[inline(always)]
pub(crate) fn observe_turn(_: &Node) {}
