//! A member's disk: a `MemDisk` that also takes the simulator's own batches, and can be made to
//! ignore syncs.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use norn_storage::revlog::SegmentList;
use norn_storage::{
    BatchId, Completion, Disk, DiskBatch, DiskError, DiskOp, DiskQueue, DiskRead, FileName, MemDisk,
};

/// Ids from here on belong to the simulator's batches.
const SIM_BATCH_ID_BASE: u64 = 1 << 60;

#[derive(Clone)]
pub struct SimDisk {
    pub(crate) inner: MemDisk,
    pub(crate) ignores_sync: bool,
    /// Completions of the simulator's batches, and the number still in flight.
    sim_batches: Arc<Mutex<(Vec<Completion>, usize)>>,
}

impl SimDisk {
    pub fn new(ignores_sync: bool) -> SimDisk {
        SimDisk { ignores_sync, ..SimDisk::wrapping(MemDisk::new()) }
    }

    pub(crate) fn wrapping(inner: MemDisk) -> SimDisk {
        SimDisk { inner, ignores_sync: false, sim_batches: Arc::default() }
    }

    /// Writes a received snapshot as the server does: to a temporary file that is synced and
    /// renamed, followed by a directory sync.
    pub(crate) fn store_snapshot(&mut self, number: u64, file: &FileName, data: Bytes) {
        self.submit_own(number, snapshot_file_ops(number, file, data));
    }

    /// Writes received segments as the server does: their files are synced, and then their list is
    /// stored like a database.
    pub(crate) fn store_segments(
        &mut self,
        number: u64,
        list_file: &FileName,
        store: &FileName,
        list: &SegmentList,
        mut bytes: Bytes,
    ) {
        let dir = list.id().dir(store);
        let mut ops = vec![DiskOp::MakeDir { dir: dir.clone() }];

        for (file, len) in list.files(store) {
            let data = bytes.split_to(len as usize);
            ops.push(DiskOp::Create { file: file.clone() });
            ops.push(DiskOp::Write { file: file.clone(), offset: 0, data });
            ops.push(DiskOp::Sync { file });
        }
        ops.push(DiskOp::SyncDir { dir: dir.clone() });
        ops.push(DiskOp::SyncDir { dir: dir.parent() });

        ops.extend(snapshot_file_ops(number, list_file, list.encode()));
        self.submit_own(number, ops);
    }

    pub(crate) fn remove_segments(&mut self, number: u64, dir: &FileName) {
        let names = self.inner.list(dir).unwrap_or_default();
        let files = names.iter().map(|name| dir.join(name)).chain([dir.clone()]);

        self.submit_own(number, files.map(|file| DiskOp::Remove { file }).collect());
    }

    /// Removes what is left of a snapshot that did not fit.
    pub(crate) fn remove_partial_snapshot(&mut self, number: u64) {
        let file = FileName::new(format!("member/snap/tmp-received-{number}"));
        self.submit_own(number, vec![DiskOp::Remove { file }]);
    }

    fn submit_own(&mut self, number: u64, ops: Vec<DiskOp>) {
        self.sim_batches.lock().expect("the mutex is not poisoned").1 += 1;
        self.submit(DiskBatch {
            id: BatchId(SIM_BATCH_ID_BASE + number),
            queue: DiskQueue::Bulk,
            ops,
        });
    }

    /// Completions of the simulator's batches since the last call.
    pub(crate) fn take_snapshot_completions(&self) -> Vec<(u64, Result<(), DiskError>)> {
        let done =
            std::mem::take(&mut self.sim_batches.lock().expect("the mutex is not poisoned").0);
        done.into_iter().map(|c| (c.id.0 - SIM_BATCH_ID_BASE, c.result)).collect()
    }

    pub(crate) fn clear_sim_batches(&mut self) {
        self.sim_batches = Arc::default();
    }

    fn should_execute(&self, op: &DiskOp) -> bool {
        !self.ignores_sync || !matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDir { .. })
    }
}

fn snapshot_file_ops(number: u64, file: &FileName, data: Bytes) -> Vec<DiskOp> {
    let temporary = FileName::new(format!("member/snap/tmp-received-{number}"));

    vec![
        DiskOp::Create { file: temporary.clone() },
        DiskOp::Write { file: temporary.clone(), offset: 0, data },
        DiskOp::Sync { file: temporary.clone() },
        DiskOp::Rename { from: temporary, to: file.clone() },
        DiskOp::SyncDir { dir: file.parent() },
    ]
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

/// The files that are complete and checksummed, so that corruption is detected. This excludes the
/// WAL's tail, files being received, and snapshots from leaders, whose etcd format has no data
/// checksums.
pub(crate) fn sealed_files(disk: &impl DiskRead) -> Vec<FileName> {
    let mut files = Vec::new();
    for dir in ["member/wal", "member/snap", "member/rev"] {
        let mut names = disk.list(&FileName::new(dir)).unwrap_or_default();
        names.retain(|name| !name.contains("tmp") && !name.ends_with(".db"));
        if dir == "member/wal" {
            names.pop();
        }
        files.extend(names.iter().map(|name| FileName::new(format!("{dir}/{name}"))));
    }
    files
}
