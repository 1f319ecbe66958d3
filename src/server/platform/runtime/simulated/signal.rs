//! The signals of a simulated process.

use std::cell::Cell;
use std::rc::Rc;

use tokio::sync::Notify;

/// One process's signal. It stays pending until the process catches it.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingSignal(Rc<(Cell<bool>, Notify)>);

impl PendingSignal {
    pub(super) fn raise(&self) {
        self.0.0.set(true);
        self.0.1.notify_one();
    }
}

/// The shutdown signals, as in the real runtime. They stay pending until they are caught.
pub struct ShutdownSignals(PendingSignal);

impl ShutdownSignals {
    pub(crate) fn catch() -> std::io::Result<ShutdownSignals> {
        let host = super::current_host();
        Ok(ShutdownSignals(super::with_world(|world| {
            host.map_or_else(PendingSignal::default, |host| {
                world.machines[host].shutdown_signal.clone()
            })
        })))
    }

    pub async fn next(&mut self) -> (i32, &'static str) {
        while !self.0.0.0.replace(false) {
            self.0.0.1.notified().await;
        }
        (15, "terminated")
    }
}
