//! A client that keeps writing through any incident, and remembers what was acknowledged.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use norn_client::Options;

use super::poll::until;

/// The pause between two writes, which leaves the CPU to the members.
const PAUSE: Duration = Duration::from_millis(50);
/// A write is given up after this time, so that the writer soon notices a new cluster.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) const PREFIX: &str = "load/";

#[derive(Default)]
pub(crate) struct Ledger {
    /// The number of the next key.
    pub next: u64,
    /// The numbers of the keys that every member must have.
    pub acknowledged: BTreeSet<u64>,
}

#[derive(Default)]
pub(crate) struct Writer {
    ledger: Arc<Mutex<Ledger>>,
    running: Option<(Arc<AtomicBool>, JoinHandle<()>)>,
}

impl Writer {
    /// Goes on with another client.
    pub(crate) fn start(&mut self, options: Options) {
        self.stop();

        let is_stopped = Arc::new(AtomicBool::new(false));
        let writes = write_until(options, Arc::clone(&self.ledger), Arc::clone(&is_stopped));
        let thread = thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(writes);
        });

        self.running = Some((is_stopped, thread));
    }

    pub(crate) fn stop(&mut self) {
        if let Some((is_stopped, thread)) = self.running.take() {
            is_stopped.store(true, Ordering::SeqCst);
            thread.join().expect("the writer does not panic");
        }
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    /// Waits until a few writes that have not been sent yet are acknowledged.
    #[track_caller]
    pub(crate) fn wait_for_writes(&self) {
        let first = self.ledger().next;
        let has_enough = || self.ledger().acknowledged.range(first..).count() >= 3;

        until("acknowledged writes", || has_enough().then_some(()));
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn write_until(options: Options, ledger: Arc<Mutex<Ledger>>, is_stopped: Arc<AtomicBool>) {
    let client = options.timeout(Some(WRITE_TIMEOUT)).client().unwrap();

    while !is_stopped.load(Ordering::SeqCst) {
        let number = ledger.lock().unwrap().next;
        ledger.lock().unwrap().next += 1;

        let stopped = async {
            while !is_stopped.load(Ordering::SeqCst) {
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::select! {
            result = client.put(format!("{PREFIX}{number}"), "value") => {
                ledger.lock().unwrap().acknowledged.extend(result.ok().map(|_| number));
            }
            () = stopped => {}
        }

        tokio::time::sleep(PAUSE).await;
    }
}
