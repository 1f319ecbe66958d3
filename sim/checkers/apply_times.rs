//! Relates the entries of the log to simulated time.

/// Times at which entries of the log were applied.
#[derive(Default)]
pub(crate) struct ApplyTimes {
    /// Time at which a member first applied each entry, in microseconds. The entry of index 1 is
    /// the first.
    applied_us: Vec<u64>,
}

impl ApplyTimes {
    /// Notes the time of new entries. Call it after every turn. `applied`: the highest index that
    /// any member has applied.
    pub(crate) fn observe(&mut self, now_us: u64, applied: u64) {
        if self.applied_us.len() < applied as usize {
            self.applied_us.resize(applied as usize, now_us);
        }
    }

    /// The highest index that any member had applied at a time.
    pub(crate) fn applied_index_at(&self, at_us: u64) -> u64 {
        self.applied_us.partition_point(|applied| *applied <= at_us) as u64
    }

    /// When a member first applied entry `index`, in microseconds. Indexes begin at 1.
    pub(crate) fn time_of(&self, index: u64) -> Option<u64> {
        self.applied_us.get(index as usize - 1).copied()
    }
}
