//! A member's disk: a `MemDisk` that also takes the simulator's own batches, and can be made to
//! ignore syncs.

use std::sync::{Arc, Mutex};

use norn_storage::{
    BatchId, Completion, Disk, DiskBatch, DiskError, DiskOp, DiskQueue, DiskReader, MemDisk,
};

/// Ids from here on belong to the simulator's batches.
const SIM_BATCH_ID_BASE: u64 = 1 << 60;

#[derive(Clone)]
pub struct SimDisk {
    pub inner: MemDisk,
    pub ignores_sync: bool,
    /// Completions of the simulator's batches, and the number still in flight.
    sim_batches: Arc<Mutex<(Vec<Completion>, usize)>>,
}

impl SimDisk {
    pub fn new(ignores_sync: bool) -> SimDisk {
        SimDisk { ignores_sync, ..SimDisk::wrapping(MemDisk::new()) }
    }

    pub fn wrapping(inner: MemDisk) -> SimDisk {
        SimDisk { inner, ignores_sync: false, sim_batches: Arc::default() }
    }

    pub fn reader(&self) -> DiskReader {
        self.inner.reader()
    }

    /// Submits a batch of the simulator, which the member does not see.
    pub fn submit_own(&mut self, number: u64, ops: Vec<DiskOp>) {
        self.sim_batches.lock().expect("the mutex is not poisoned").1 += 1;
        self.submit(DiskBatch {
            id: BatchId(SIM_BATCH_ID_BASE + number),
            queue: DiskQueue::Bulk,
            ops,
        });
    }

    /// Completions of the simulator's batches since the last call.
    pub fn take_own_completions(&self) -> Vec<(u64, Result<(), DiskError>)> {
        let done =
            std::mem::take(&mut self.sim_batches.lock().expect("the mutex is not poisoned").0);
        done.into_iter().map(|c| (c.id.0 - SIM_BATCH_ID_BASE, c.result)).collect()
    }

    pub fn clear_sim_batches(&mut self) {
        self.sim_batches = Arc::default();
    }

    fn should_execute(&self, op: &DiskOp) -> bool {
        !self.ignores_sync || !matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDir { .. })
    }
}

norn_storage::reads_through! { SimDisk, inner }

impl Disk for SimDisk {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        // The node executes operations directly only when none of its batches is in flight.
        // Complete the simulator's batches first.
        while self.sim_batches.lock().expect("the mutex is not poisoned").1 > 0
            && self.inner.complete_next(DiskQueue::Bulk).is_some()
        {
            if let Some(done) = self.poll() {
                panic!("execute beside a batch of the node: {:?}", done.id);
            }
        }
        if self.should_execute(op) { self.inner.execute(op) } else { Ok(()) }
    }

    fn submit(&mut self, mut batch: DiskBatch) {
        batch.ops.retain(|op| self.should_execute(op));
        self.inner.submit(batch);
    }

    fn poll(&mut self) -> Option<Completion> {
        loop {
            let done = self.inner.poll()?;
            if done.id.0 < SIM_BATCH_ID_BASE {
                return Some(done);
            }
            let mut foreign = self.sim_batches.lock().expect("the mutex is not poisoned");
            foreign.0.push(done);
            foreign.1 -= 1;
        }
    }
}
