//! Predicts from the permission bits whether the server could run as another user.

use std::path::Path;

use super::files::{FileKind, FileSystem, Metadata};
use super::invocation::User;

const READ: u32 = 0o4;
const WRITE: u32 = 0o2;
const SEARCH: u32 = 0o1;

/// How many levels of a store are checked. Its files are at most three levels below `member`, and
/// the limit ends a cycle of symbolic links.
const DEPTH_MAX: usize = 4;

pub(super) struct Access<'a> {
    pub(super) files: &'a dyn FileSystem,
    pub(super) user: &'a User,
}

impl Access<'_> {
    /// Whether the user owns `path`, or the directory in which it would be created.
    pub(super) fn owns(&self, path: &Path) -> bool {
        let nearest = path.ancestors().find_map(|ancestor| self.files.metadata(ancestor).ok());
        nearest.is_some_and(|metadata| metadata.uid == self.user.uid)
    }

    /// A missing file counts as readable, because it is missing for every user.
    pub(super) fn can_read(&self, path: &Path) -> bool {
        let Ok(metadata) = self.files.metadata(path) else { return true };
        self.can_reach(path) && self.is_allowed(metadata, READ)
    }

    /// Whether the user can change `path` and everything below it, or else can create it.
    pub(super) fn can_write(&self, path: &Path) -> bool {
        if self.files.metadata(path).is_ok() {
            return self.can_reach(path) && self.can_write_tree(path, DEPTH_MAX);
        }

        let parent = path.ancestors().find_map(|ancestor| self.files.metadata(ancestor).ok());
        self.can_reach(path) && parent.is_some_and(|parent| self.is_allowed(parent, WRITE))
    }

    fn can_write_tree(&self, path: &Path, depth: usize) -> bool {
        let Ok(metadata) = self.files.metadata(path) else { return true };
        if metadata.kind != FileKind::Directory {
            return self.is_allowed(metadata, READ | WRITE);
        }
        if !self.is_allowed(metadata, READ | WRITE | SEARCH) {
            return false;
        }

        // A volume of its own has `lost+found`, which is root's and which the server never opens.
        let mut names = self.files.list(path).into_iter().filter(|name| name != "lost+found");
        depth == 0 || names.all(|name| self.can_write_tree(&path.join(name), depth - 1))
    }

    fn can_reach(&self, path: &Path) -> bool {
        let mut parents = path.ancestors().skip(1).flat_map(|dir| self.files.metadata(dir));
        parents.all(|parent| self.is_allowed(parent, SEARCH))
    }

    fn is_allowed(&self, metadata: Metadata, wanted: u32) -> bool {
        let is_in_group = metadata.gid == self.user.gid || self.user.groups.contains(&metadata.gid);
        let granted = if metadata.uid == self.user.uid {
            metadata.mode >> 6
        } else if is_in_group {
            metadata.mode >> 3
        } else {
            metadata.mode
        };

        granted & wanted == wanted
    }
}
