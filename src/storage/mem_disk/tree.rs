//! The contents of a disk: a directory tree and file data. Each is kept as programs see it (`live`)
//! and as it would be after losing everything unsynced (`durable`), with the pending changes in
//! between.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::pages::Pages;
use super::rng::Rng;
use crate::disk::{DiskError, DiskOp, FileName};

/// The unit of atomic writes.
const SECTOR: u64 = 512;
/// Maximum number of unsynced directory changes. Beyond it the oldest become durable, like a file
/// system's background writeback. A program may create and remove files forever without a sync, if
/// it does not care which survive a crash.
const NAME_CHANGES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    Dir(u64),
    File(u64),
}

/// The entries of each directory, by the directory's ID.
type Names = BTreeMap<u64, BTreeMap<String, Node>>;

/// A directory change that no directory sync has covered yet.
#[derive(Clone, Debug)]
enum NameChange {
    Link {
        dir: u64,
        name: String,
        node: Node,
    },
    Unlink {
        dir: u64,
        name: String,
    },
    /// Atomic: both halves happen or neither.
    Move {
        from: (u64, String),
        to: (u64, String),
        node: Node,
    },
}

impl NameChange {
    fn touches(&self, id: u64) -> bool {
        match self {
            NameChange::Link { dir, .. } | NameChange::Unlink { dir, .. } => *dir == id,
            NameChange::Move { from, to, .. } => from.0 == id || to.0 == id,
        }
    }

    fn apply(&self, names: &mut Names) {
        match self {
            NameChange::Link { dir, name, node } => {
                names.entry(*dir).or_default().insert(name.clone(), *node);
            }
            NameChange::Unlink { dir, name } => {
                names.entry(*dir).or_default().remove(name);
            }
            NameChange::Move { from, to, node } => {
                names.entry(from.0).or_default().remove(&from.1);
                names.entry(to.0).or_default().insert(to.1.clone(), *node);
            }
        }
    }
}

#[derive(Clone, Debug)]
enum DataChange {
    Write { offset: u64, data: Bytes },
    Zero { offset: u64, len: u64 },
    SetLen(u64),
}

impl DataChange {
    /// The offset and length of the bytes that the change writes.
    fn span(&self) -> (u64, u64) {
        match self {
            DataChange::Write { offset, data } => (*offset, data.len() as u64),
            DataChange::Zero { offset, len } => (*offset, *len),
            DataChange::SetLen(_) => (0, 0),
        }
    }

    /// The first `len` bytes of a write. For a length change, a no-op.
    fn truncated(&self, len: u64) -> DataChange {
        match self {
            DataChange::Write { offset, data } => {
                DataChange::Write { offset: *offset, data: data.slice(..len as usize) }
            }
            DataChange::Zero { offset, .. } => DataChange::Zero { offset: *offset, len },
            DataChange::SetLen(_) => DataChange::Zero { offset: 0, len: 0 },
        }
    }

    fn apply(&self, bytes: &mut Pages) {
        let (offset, len) = self.span();
        match self {
            DataChange::SetLen(len) => bytes.resize(*len),
            _ => self.apply_part(bytes, offset, offset + len),
        }
    }

    /// Applies the part of the change that falls into `from..to`.
    fn apply_part(&self, bytes: &mut Pages, from: u64, to: u64) {
        let (offset, len) = self.span();
        let from = from.max(offset);
        let to = to.min(offset + len);
        if from >= to {
            return;
        }

        if bytes.len() < to {
            bytes.resize(to);
        }
        match self {
            DataChange::Write { data, .. } => {
                bytes.write(from, &data[(from - offset) as usize..(to - offset) as usize]);
            }
            DataChange::Zero { .. } => bytes.fill_zero(from, to),
            DataChange::SetLen(_) => {}
        }
    }

    /// Applies the sectors that `keep` chooses, except those that are lost already. Sectors that
    /// are not applied are lost from now on.
    fn apply_sectors(
        &self,
        bytes: &mut Pages,
        lost: &mut LostSectors,
        keep: &mut dyn FnMut() -> bool,
    ) {
        if let DataChange::SetLen(len) = self {
            if keep() {
                self.apply(bytes);
                lost.truncate(*len);
            }
            return;
        }

        let (offset, len) = self.span();
        let mut from = offset;
        while from < offset + len {
            let to = (from / SECTOR + 1) * SECTOR;
            if keep() && !lost.contains(from) {
                self.apply_part(bytes, from, to);
            } else {
                lost.insert(from);
            }
            from = to;
        }
    }
}

/// The sectors of a file in which an unsynced write was lost. Later writes to them are lost too,
/// because the page cache writes a sector back as a whole.
#[derive(Default)]
struct LostSectors(Vec<bool>);

impl LostSectors {
    fn contains(&self, offset: u64) -> bool {
        self.0.get((offset / SECTOR) as usize).is_some_and(|lost| *lost)
    }

    fn insert(&mut self, offset: u64) {
        let sector = (offset / SECTOR) as usize;
        self.0.resize(self.0.len().max(sector + 1), false);
        self.0[sector] = true;
    }

    /// Clears the marks past a new end of the file: writes there start afresh.
    fn truncate(&mut self, len: u64) {
        self.0.truncate(len.div_ceil(SECTOR) as usize);
    }
}

#[derive(Clone, Debug, Default)]
struct FileBytes {
    live: Pages,
    durable: Pages,
    pending: Vec<DataChange>,
    /// Value of the tree's `clock` at the newest pending change. It tells which write of the whole
    /// disk was the last.
    touched: u64,
}

/// Pending changes that a crash image keeps.
#[derive(Clone, Copy, Debug)]
pub(super) enum Keep {
    /// Nothing, or everything.
    None,
    All,
    /// Everything, but of the last write only the first `n` bytes.
    LastTorn(u64),
    /// Only the last write, or its first `n` bytes.
    OnlyLast(u64),
}

/// Unsynced changes of names that a crash image keeps.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeepNames {
    None,
    All,
    /// The newest change, without earlier ones that it may rely on.
    OnlyLast,
}

#[derive(Clone, Debug)]
pub(super) struct FileTree {
    live: Names,
    durable: Names,
    pending: Vec<NameChange>,
    files: BTreeMap<u64, FileBytes>,
    next_id: u64,
    clock: u64,
    /// Sum of the live lengths of files that have a name.
    pub(super) used: u64,
}

const ROOT: u64 = 0;

impl FileTree {
    pub(super) fn new() -> FileTree {
        let names = BTreeMap::from([(ROOT, BTreeMap::new())]);
        FileTree {
            live: names.clone(),
            durable: names,
            pending: Vec::new(),
            files: BTreeMap::new(),
            next_id: ROOT + 1,
            clock: 0,
            used: 0,
        }
    }

    fn node(&self, path: &str) -> Option<Node> {
        let mut node = Node::Dir(ROOT);
        for part in path.split('/').filter(|part| !part.is_empty()) {
            let Node::Dir(dir) = node else { return None };
            node = *self.live.get(&dir)?.get(part)?;
        }
        Some(node)
    }

    fn file(&self, file: &FileName) -> Result<u64, DiskError> {
        match self.node(file.as_str()) {
            Some(Node::File(id)) => Ok(id),
            _ => Err(DiskError::NotFound { file: file.clone() }),
        }
    }

    /// The directory of a path, and its last part.
    fn parent(&self, file: &FileName) -> Result<(u64, String), DiskError> {
        let path = file.as_str();
        let dir = path.rsplit_once('/').map_or("", |(dir, _)| dir);
        match self.node(dir) {
            Some(Node::Dir(id)) => Ok((id, file.base().to_string())),
            _ => Err(DiskError::NotFound { file: FileName::new(dir) }),
        }
    }

    /// Makes a directory change visible, but not yet durable. If too many changes are pending, the
    /// older half becomes durable.
    fn apply_name_change(&mut self, change: NameChange) {
        // The replaced file no longer counts as used. The file that gets the name is counted
        // already, or is empty.
        let (dir, name) = match &change {
            NameChange::Link { dir, name, .. } | NameChange::Unlink { dir, name } => (dir, name),
            NameChange::Move { to, .. } => (&to.0, &to.1),
        };
        if let Some(Node::File(id)) = self.live.get(dir).and_then(|names| names.get(name)) {
            self.used -= self.files[id].live.len();
        }

        change.apply(&mut self.live);
        self.pending.push(change);

        if self.pending.len() > NAME_CHANGES_MAX {
            for change in self.pending.drain(..NAME_CHANGES_MAX / 2) {
                change.apply(&mut self.durable);
            }
            self.free_unlinked_files();
        }
    }

    /// Recomputes `used` from the files that are reachable from the root.
    fn count_used(&mut self) {
        let mut used = 0;
        let mut dirs = vec![ROOT];
        while let Some(dir) = dirs.pop() {
            for node in self.live.get(&dir).into_iter().flat_map(|names| names.values()) {
                match node {
                    Node::Dir(id) => dirs.push(*id),
                    Node::File(id) => used += self.files[id].live.len(),
                }
            }
        }
        self.used = used;
    }

    /// Makes a change of file `id` visible to reads. The change is pending until a sync.
    fn apply_data_change(&mut self, id: u64, change: DataChange) {
        self.clock += 1;
        let file = self.files.get_mut(&id).expect("a named file has bytes");

        let before = file.live.len();
        change.apply(&mut file.live);
        self.used = self.used + file.live.len() - before;

        file.pending.push(change);
        file.touched = self.clock;
    }

    pub(super) fn list(&self, dir: &FileName) -> Vec<String> {
        match self.node(dir.as_str()) {
            Some(Node::Dir(id)) => self.live[&id].keys().cloned().collect(),
            _ => Vec::new(),
        }
    }

    pub(super) fn bytes(&self, file: &FileName) -> Option<&Pages> {
        self.file(file).ok().map(|id| &self.files[&id].live)
    }

    /// Flips a bit in the live and the durable bytes. Returns false if neither has that offset.
    pub(super) fn flip_bit(&mut self, file: &FileName, offset: u64, bit: u8) -> bool {
        let Ok(id) = self.file(file) else {
            return false;
        };
        let bytes = self.files.get_mut(&id).expect("a named file has bytes");
        let is_live_flipped = bytes.live.flip_bit(offset, bit);
        let is_durable_flipped = bytes.durable.flip_bit(offset, bit);

        is_live_flipped || is_durable_flipped
    }

    /// Runs one operation. `room` is the free disk space in bytes.
    pub(super) fn run(&mut self, op: &DiskOp, room: u64) -> Result<(), DiskError> {
        match op {
            DiskOp::MakeDir { dir } => self.make_dir(dir),
            DiskOp::Create { file } => self.create(file),
            DiskOp::Write { file, offset, data } => {
                let id = self.file(file)?;
                let fits = self.bytes_that_fit(id, *offset, data.len() as u64, room);

                // A full disk takes what fits: a short write.
                let is_short = fits < data.len() as u64;
                let data = data.slice(..fits as usize);
                self.apply_data_change(id, DataChange::Write { offset: *offset, data });
                if is_short { Err(DiskError::NoSpace { file: file.clone() }) } else { Ok(()) }
            }
            DiskOp::Zero { file, offset, len } => {
                let id = self.file(file)?;
                let fits = self.bytes_that_fit(id, *offset, *len, room);
                self.apply_data_change(id, DataChange::Zero { offset: *offset, len: fits });
                if fits < *len { Err(DiskError::NoSpace { file: file.clone() }) } else { Ok(()) }
            }
            DiskOp::SetLen { file, len } => {
                let id = self.file(file)?;
                if *len > self.files[&id].live.len().saturating_add(room) {
                    return Err(DiskError::NoSpace { file: file.clone() });
                }
                self.apply_data_change(id, DataChange::SetLen(*len));
                Ok(())
            }
            DiskOp::Reserve { file, len } => {
                let id = self.file(file)?;
                let file_len = self.files[&id].live.len();
                if *len <= file_len {
                    return Ok(());
                }
                if *len > file_len.saturating_add(room) {
                    return Err(DiskError::NoSpace { file: file.clone() });
                }
                self.apply_data_change(id, DataChange::SetLen(*len));
                Ok(())
            }
            DiskOp::Sync { file } => {
                let id = self.file(file)?;
                self.sync(id);
                Ok(())
            }
            DiskOp::Rename { from, to } => self.rename(from, to),
            DiskOp::Remove { file } => self.remove(file),
            DiskOp::SyncDir { dir } => {
                let Some(Node::Dir(id)) = self.node(dir.as_str()) else {
                    return Err(DiskError::NotFound { file: dir.clone() });
                };
                self.sync_dir(id);
                Ok(())
            }
            DiskOp::Close { .. } => Ok(()),
        }
    }

    /// How many of `len` bytes can be written at `offset`, if file `id` may grow by `room` bytes.
    fn bytes_that_fit(&self, id: u64, offset: u64, len: u64, room: u64) -> u64 {
        let reachable_len = self.files[&id].live.len().saturating_add(room);
        len.min(reachable_len.saturating_sub(offset))
    }

    /// Creates `dir` and its missing parents.
    fn make_dir(&mut self, dir: &FileName) -> Result<(), DiskError> {
        let mut parent = ROOT;
        for part in dir.as_str().split('/').filter(|part| !part.is_empty()) {
            parent = match self.live[&parent].get(part) {
                Some(Node::Dir(id)) => *id,
                Some(Node::File(_)) => {
                    return Err(io_error(dir, "make directory", "a file has this name"));
                }
                None => {
                    let id = self.next_id;
                    self.next_id += 1;
                    self.live.insert(id, BTreeMap::new());
                    self.durable.insert(id, BTreeMap::new());
                    let link = NameChange::Link {
                        dir: parent,
                        name: part.to_string(),
                        node: Node::Dir(id),
                    };
                    self.apply_name_change(link);
                    id
                }
            };
        }
        Ok(())
    }

    /// Creates an empty file, or truncates the existing one.
    fn create(&mut self, file: &FileName) -> Result<(), DiskError> {
        let (dir, name) = self.parent(file)?;
        match self.live[&dir].get(&name) {
            Some(Node::File(id)) => {
                let id = *id;
                self.apply_data_change(id, DataChange::SetLen(0));
            }
            Some(Node::Dir(_)) => return Err(io_error(file, "create", "is a directory")),
            None => {
                let id = self.next_id;
                self.next_id += 1;
                let replaced = self.files.insert(id, FileBytes::default());
                assert!(replaced.is_none(), "{file} gets the number {id} of another file");
                self.apply_name_change(NameChange::Link { dir, name, node: Node::File(id) });
            }
        }
        Ok(())
    }

    /// Renames a file or directory. A file may replace a file, and a directory an empty directory.
    fn rename(&mut self, from: &FileName, to: &FileName) -> Result<(), DiskError> {
        let source = self.parent(from)?;
        let target = self.parent(to)?;
        let Some(node) = self.live[&source.0].get(&source.1).copied() else {
            // A resubmitted rename finds its source gone and its target in place.
            let is_repeated = self.live[&target.0].contains_key(&target.1);
            return if is_repeated {
                Ok(())
            } else {
                Err(DiskError::NotFound { file: from.clone() })
            };
        };

        match (node, self.live[&target.0].get(&target.1)) {
            (_, None) | (Node::File(_), Some(Node::File(_))) => {}
            (Node::Dir(_), Some(Node::Dir(id))) if self.live[id].is_empty() => {}
            _ => return Err(io_error(to, "rename onto", "the target is in the way")),
        }

        self.apply_name_change(NameChange::Move { from: source, to: target, node });
        Ok(())
    }

    fn remove(&mut self, file: &FileName) -> Result<(), DiskError> {
        match self.node(file.as_str()) {
            None => Ok(()),
            Some(Node::Dir(id)) if !self.live[&id].is_empty() => {
                Err(io_error(file, "remove", "is a directory with files"))
            }
            Some(_) => {
                let (dir, name) = self.parent(file)?;
                self.apply_name_change(NameChange::Unlink { dir, name });
                Ok(())
            }
        }
    }

    fn sync(&mut self, id: u64) {
        let file = self.files.get_mut(&id).expect("a named file has bytes");
        for change in std::mem::take(&mut file.pending) {
            change.apply(&mut file.durable);
        }
    }

    /// Makes the pending changes of directory `id` durable, and frees files that are left unnamed.
    fn sync_dir(&mut self, id: u64) {
        let durable = &mut self.durable;
        let mut may_unlink = false;
        self.pending.retain(|change| {
            let is_covered = change.touches(id);
            if is_covered {
                may_unlink |= !matches!(change, NameChange::Link { .. });
                change.apply(durable);
            }
            !is_covered
        });

        if may_unlink {
            self.free_unlinked_files();
        }
    }

    /// Frees the data of files that no name refers to, now or after any crash. A file keeps its
    /// unsynced changes until the next crash, which draws random numbers for each of them.
    fn free_unlinked_files(&mut self) {
        let mut named = BTreeSet::new();
        let mut add_named = |node: &Node| {
            if let Node::File(id) = node {
                named.insert(*id);
            }
        };
        for names in [&self.live, &self.durable] {
            for node in names.values().flat_map(BTreeMap::values) {
                add_named(node);
            }
        }
        for change in &self.pending {
            if let NameChange::Link { node, .. } | NameChange::Move { node, .. } = change {
                add_named(node);
            }
        }

        self.files.retain(|id, file| {
            if !named.contains(id) {
                file.live = Pages::default();
                file.durable = Pages::default();
            }
            named.contains(id) || !file.pending.is_empty()
        });
    }

    /// Simulates a failed sync: the unsynced changes never become durable, although reads still
    /// show them.
    pub(super) fn lose_pending(&mut self, file: &FileName) {
        if let Ok(id) = self.file(file) {
            self.files.get_mut(&id).expect("a named file has bytes").pending.clear();
        }
    }

    /// Length of the newest unsynced write of the disk, in bytes.
    pub(super) fn last_write_len(&self) -> Option<u64> {
        let id = self.last_touched()?;
        self.files[&id].pending.last().map(|change| change.span().1)
    }

    /// The ID of the file with the newest unsynced change.
    fn last_touched(&self) -> Option<u64> {
        let unsynced = self.files.iter().filter(|(_, file)| !file.pending.is_empty());
        unsynced.max_by_key(|(_, file)| file.touched).map(|(id, _)| *id)
    }

    /// The tree after a power loss that keeps exactly these changes.
    pub(super) fn crash_exactly(&self, data: Keep, names: KeepNames) -> FileTree {
        let mut after = self.clone();
        let last_file = self.last_touched();
        for (id, file) in &mut after.files {
            let pending = std::mem::take(&mut file.pending);
            let count = pending.len();
            let (last_at, _) = pending.last().map_or((0, 0), DataChange::span);
            for (at, change) in pending.into_iter().enumerate() {
                let is_last_file = last_file == Some(*id);
                let (offset, _) = change.span();
                match data {
                    Keep::None => {}
                    Keep::LastTorn(kept_bytes) | Keep::OnlyLast(kept_bytes)
                        if is_last_file && at + 1 == count =>
                    {
                        change.apply_part(&mut file.durable, offset, offset + kept_bytes);
                    }
                    // A sector is written back together with all earlier writes to it.
                    Keep::OnlyLast(kept_bytes) if is_last_file && kept_bytes > 0 => {
                        let from = last_at / SECTOR * SECTOR;
                        let to = (last_at + kept_bytes).next_multiple_of(SECTOR);
                        change.apply_part(&mut file.durable, from, to);
                    }
                    Keep::OnlyLast(_) => {}
                    Keep::All | Keep::LastTorn(_) => change.apply(&mut file.durable),
                }
            }
        }

        let pending = std::mem::take(&mut after.pending);
        let from = match names {
            KeepNames::None => pending.len(),
            KeepNames::All => 0,
            KeepNames::OnlyLast => pending.len().saturating_sub(1),
        };
        for change in &pending[from..] {
            change.apply(&mut after.durable);
        }

        after.restart_from_durable();
        after
    }

    /// Simulates a power loss, in which `rng` chooses the changes that survive.
    pub(super) fn crash(&mut self, rng: &mut Rng) {
        // One mode applies to the whole disk, so that the extremes are not rare: in mode 0 nothing
        // was written back, and in mode 1 everything was. Other modes decide for each change.
        let mode = rng.below(6);

        for file in self.files.values_mut() {
            let pending = std::mem::take(&mut file.pending);
            let count = pending.len();
            let mut lost = LostSectors::default();
            for (at, change) in pending.into_iter().enumerate() {
                let (offset, len) = change.span();
                let bytes = &mut file.durable;
                let lost = &mut lost;
                match (mode, rng.below(4)) {
                    (0, _) | (2.., 0) => change.apply_sectors(bytes, lost, &mut || false),
                    (1, _) | (2.., 1) => change.apply_sectors(bytes, lost, &mut || true),
                    // A device tears a write between sectors, never within one. A write that was
                    // cut short in the page cache may end within a sector, but only the last write
                    // can be.
                    (2.., 2) if at + 1 == count => {
                        let cut_short = change.truncated(rng.below(len + 1));
                        cut_short.apply_sectors(bytes, lost, &mut || true);
                    }
                    _ if matches!(change, DataChange::SetLen(_)) => {
                        change.apply_sectors(bytes, lost, &mut || true);
                    }
                    _ => {
                        change.apply_sectors(bytes, lost, &mut || rng.chance(1, 2));
                        // The length may have reached the disk without the data.
                        if rng.chance(1, 2) && bytes.len() < offset + len {
                            bytes.resize(offset + len);
                        }
                    }
                }
            }
        }

        for change in std::mem::take(&mut self.pending) {
            if mode == 1 || (mode != 0 && rng.chance(1, 2)) {
                change.apply(&mut self.durable);
            }
        }

        self.restart_from_durable();
    }

    /// Resets the live state to the durable one, and drops the files that no path reaches.
    fn restart_from_durable(&mut self) {
        self.live = self.durable.clone();
        self.pending.clear();

        let mut reached = Vec::new();
        let mut dirs = vec![ROOT];
        while let Some(dir) = dirs.pop() {
            for node in self.live.get(&dir).into_iter().flat_map(|names| names.values()) {
                match node {
                    Node::Dir(id) => dirs.push(*id),
                    Node::File(id) => reached.push(*id),
                }
            }
        }

        self.files.retain(|id, _| reached.contains(id));
        for file in self.files.values_mut() {
            assert_eq!(file.pending.len(), 0, "unsynced changes outlive a power loss");
            file.live = file.durable.clone();
        }
        self.count_used();
    }
}

fn io_error(file: &FileName, action: &'static str, reason: &str) -> DiskError {
    DiskError::Io { file: file.clone(), action, reason: reason.to_string() }
}
