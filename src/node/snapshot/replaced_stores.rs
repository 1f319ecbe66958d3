//! Stores that a leader's snapshot has replaced without a proof that it continues them. Nearly all
//! are needless, so they stay in quarantine only while the member can spare their space.

use norn_storage::{
    Completion, Disk, DiskBatch, DiskError, DiskOp, DiskRead, FileName, quarantine,
};

use crate::config::Config;
use crate::marker::write_marker;

pub(crate) const REMOVAL_NOTE: &str =
    "removing a replaced store from quarantine, because the disk has little space";

const NAME: &str = "replaced-rev";
/// The stores stay while this many times their size is free.
const FREE_SPACE_FACTOR: u64 = 4;

/// Moves the store into quarantine, and returns its new name. `None` if the disk has no space for
/// that.
pub(crate) fn keep(disk: &mut dyn Disk, config: &Config) -> Result<Option<FileName>, DiskError> {
    // Without the marker, a recovery would take the store for an earlier state of the other side.
    let kept = write_marker(disk, config.replaced_marker(), "").and_then(|()| {
        quarantine::move_into_as(disk, &config.quarantine_dir(), &config.rev_dir, NAME)
    });

    match kept {
        Err(DiskError::NoSpace { .. }) => Ok(None),
        moved => moved.map(Some),
    }
}

pub(crate) struct ReplacedStore {
    pub(crate) dir: FileName,
    pub(crate) removal: Vec<DiskOp>,
    bytes: u64,
}

/// The stores in quarantine, the oldest first.
pub(crate) fn list(disk: &dyn DiskRead, config: &Config) -> Result<Vec<ReplacedStore>, DiskError> {
    let quarantine = config.quarantine_dir();
    let mut stores = Vec::new();

    for name in disk.list(&quarantine)?.iter().filter(|name| name.ends_with(NAME)) {
        let dir = quarantine.join(name);
        let mut removal = Vec::new();

        let bytes = quarantine::emit_removal(disk, &dir, &mut removal)?;
        stores.push(ReplacedStore { dir, removal, bytes });
    }
    Ok(stores)
}

pub(crate) fn total_bytes(stores: &[ReplacedStore]) -> u64 {
    stores.iter().map(|store| store.bytes).sum()
}

/// The store that must go next, if the disk has only `free` bytes left.
pub(crate) fn first_to_remove(stores: Vec<ReplacedStore>, free: u64) -> Option<ReplacedStore> {
    let bytes = total_bytes(&stores);

    stores.into_iter().next().filter(|_| free < FREE_SPACE_FACTOR * bytes)
}

/// A disk that removes replaced stores when a write finds no space.
pub(crate) struct ReclaimingDisk<'a> {
    pub(crate) disk: &'a mut dyn Disk,
    pub(crate) config: &'a Config,
    pub(crate) removed: Vec<FileName>,
}

impl DiskRead for ReclaimingDisk<'_> {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        self.disk.list(dir)
    }

    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
        self.disk.len(file)
    }

    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<bytes::Bytes, DiskError> {
        self.disk.read_at(file, offset, len)
    }
}

impl Disk for ReclaimingDisk<'_> {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        loop {
            let result = self.disk.execute(op);
            if !matches!(result, Err(DiskError::NoSpace { .. })) {
                return result;
            }

            let Some(oldest) = list(self.disk, self.config)?.into_iter().next() else {
                return result;
            };
            oldest.removal.iter().try_for_each(|op| self.disk.execute(op))?;
            self.removed.push(oldest.dir);
        }
    }

    fn submit(&mut self, batch: DiskBatch) {
        self.disk.submit(batch);
    }

    fn poll(&mut self) -> Option<Completion> {
        self.disk.poll()
    }
}

#[cfg(test)]
mod tests {
    use norn_storage::MemDisk;

    use super::*;

    fn write(disk: &mut dyn Disk, dir: &FileName, len: u64) -> Result<(), DiskError> {
        let file = dir.join("segment");

        disk.execute(&DiskOp::MakeDir { dir: dir.clone() })?;
        disk.execute(&DiskOp::Create { file: file.clone() })?;
        disk.execute(&DiskOp::Zero { file, offset: 0, len })
    }

    /// A disk with two replaced stores and a contradicted one, of 1,000 bytes each.
    fn disk_with_kept_stores(config: &Config) -> MemDisk {
        let mut disk = MemDisk::new();

        for _ in 0..2 {
            write(&mut disk, &config.rev_dir, 1_000).unwrap();
            keep(&mut disk, config).unwrap();
        }

        write(&mut disk, &config.rev_dir, 1_000).unwrap();
        crate::snapshot::replace::keep_contradicted_store(&mut disk, config).unwrap();
        disk
    }

    #[test]
    fn write_takes_the_space_of_replaced_stores_and_of_no_other() {
        let config = Config::offline();
        let mut disk = disk_with_kept_stores(&config);
        disk.limit_bytes(Some(3_500));

        let mut disk = ReclaimingDisk { disk: &mut disk, config: &config, removed: Vec::new() };
        let kept = |disk: &ReclaimingDisk| disk.list(&config.quarantine_dir()).unwrap();

        write(&mut disk, &config.rev_dir, 1_200).unwrap();
        assert_eq!(kept(&disk), ["000002-replaced-rev", "contradicted-1-rev"]);

        assert!(matches!(write(&mut disk, &config.rev_dir, 3_000), Err(DiskError::NoSpace { .. })));
        assert_eq!(kept(&disk), ["contradicted-1-rev"]);
        assert_eq!(disk.removed.len(), 2);
    }

    #[test]
    fn oldest_store_goes_when_space_is_short() {
        let config = Config::offline();
        let disk = disk_with_kept_stores(&config);
        let removed = |free| first_to_remove(list(&disk, &config).unwrap(), free);

        assert!(removed(8_000).is_none());
        assert_eq!(removed(7_999).unwrap().dir.base(), "000001-replaced-rev");
    }
}
