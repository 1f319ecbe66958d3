//! The signal that asks a simulated process to shut down.

use std::cell::Cell;
use std::rc::Rc;

use tokio::sync::Notify;

/// One process's signal. It stays pending until the process catches it.
#[derive(Clone, Debug, Default)]
pub(super) struct Wish(Rc<(Cell<bool>, Notify)>);

impl Wish {
    pub(super) fn make(&self) {
        self.0.0.set(true);
        self.0.1.notify_one();
    }
}

/// The shutdown signals, as in the real runtime. They stay pending until they are caught.
pub struct Ends(Wish);

impl Ends {
    pub fn catch() -> std::io::Result<Ends> {
        let host = super::here();
        Ok(Ends(super::with(|world| {
            host.map_or_else(Wish::default, |host| world.machines[host].ends.clone())
        })))
    }

    pub async fn next(&mut self) -> (i32, &'static str) {
        while !self.0.0.0.replace(false) {
            self.0.0.1.notified().await;
        }
        (15, "terminated")
    }
}
