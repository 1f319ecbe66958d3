//! A container that exists only as values.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::container::decision::decide;
use crate::container::files::{FileKind, FileSystem, Metadata};
use crate::container::invocation::{Image, Invocation, User};
use crate::container::mounts::MOUNT_INFO;
use crate::container::plan::{Plan, ServerStart};
use crate::container::variables::Variables;

const SYSTEM_MOUNTS: &str = "1 0 0:1 / / rw - overlay overlay rw\n\
                             2 1 0:2 / /proc rw - proc proc rw\n\
                             3 1 0:3 / /dev/shm rw - tmpfs shm rw\n";

#[derive(Clone)]
struct Entry {
    metadata: Metadata,
    content: Vec<u8>,
}

#[derive(Clone)]
pub(super) struct Container {
    pub(super) invocation: Invocation,
    entries: BTreeMap<PathBuf, Entry>,
    links: BTreeMap<PathBuf, PathBuf>,
}

impl Container {
    pub(super) fn default_image() -> Container {
        Container::new(Image::Default, "norn-container", "/var/lib/norn").user(100)
    }

    pub(super) fn drop_in() -> Container {
        let container = Container::new(Image::DropIn, "norn-drop-in", "/var/lib/etcd");
        container.dir("/bitnami/etcd/data").owner("/bitnami", 1001)
    }

    /// The drop-in image, with what most compose files for Bitnami's image have.
    pub(super) fn bitnami() -> Container {
        Container::drop_in().volume("/bitnami/etcd").env("ALLOW_NONE_AUTHENTICATION=yes")
    }

    fn new(image: Image, script: &str, working_dir: &str) -> Container {
        let invocation = Invocation {
            image,
            script: script.to_owned(),
            arguments: Vec::new(),
            variables: Variables::default(),
            working_dir: working_dir.into(),
            user: User { uid: 0, gid: 0, groups: Vec::new() },
        };

        let empty = Container { invocation, entries: BTreeMap::new(), links: BTreeMap::new() };
        empty.dir(working_dir).file(MOUNT_INFO, SYSTEM_MOUNTS)
    }

    pub(super) fn script(mut self, name: &str) -> Container {
        self.invocation.script = name.to_owned();
        self
    }

    pub(super) fn args(mut self, words: &str) -> Container {
        self.invocation.arguments.extend(words.split_whitespace().map(OsString::from));
        self
    }

    /// Sets variables, which are given as `NAME=VALUE` with spaces between them.
    pub(super) fn env(mut self, assignments: &str) -> Container {
        for assignment in assignments.split_whitespace() {
            let (name, value) = assignment.split_once('=').unwrap();
            self.invocation.variables.set(name, value);
        }
        self
    }

    pub(super) fn user(mut self, uid: u32) -> Container {
        self.invocation.user.uid = uid;
        self
    }

    pub(super) fn volume(self, target: &str) -> Container {
        self.dir(target).mount("/volumes/data/_data", target, "rw,relatime")
    }

    pub(super) fn mount(mut self, source: &str, target: &str, options: &str) -> Container {
        let target = target.replace(' ', "\\040");
        let line = format!("9 1 8:1 {source} {target} {options} - ext4 /dev/sda1 rw\n");

        self.entries.get_mut(Path::new(MOUNT_INFO)).unwrap().content.extend(line.bytes());
        self
    }

    pub(super) fn dir(mut self, path: &str) -> Container {
        let metadata = Metadata { kind: FileKind::Directory, uid: 0, gid: 0, mode: 0o755 };
        for dir in Path::new(path).ancestors() {
            self.entries.entry(dir.into()).or_insert(Entry { metadata, content: Vec::new() });
        }
        self
    }

    pub(super) fn file(self, path: &str, content: impl AsRef<[u8]>) -> Container {
        let mut container = self.dir(Path::new(path).parent().unwrap().to_str().unwrap());
        let metadata = Metadata { kind: FileKind::Regular, uid: 0, gid: 0, mode: 0o644 };

        container.entries.insert(path.into(), Entry { metadata, content: content.as_ref().into() });
        container
    }

    pub(super) fn pipe(self, path: &str) -> Container {
        let mut container = self.file(path, "");
        container.entries.get_mut(Path::new(path)).unwrap().metadata.kind = FileKind::Special;
        container
    }

    /// Only [`FileSystem::canonicalize`] follows this link.
    pub(super) fn link(mut self, path: &str, target: &str) -> Container {
        self.links.insert(path.into(), target.into());
        self
    }

    pub(super) fn etcd_store(self, dir: &str) -> Container {
        self.file(&format!("{dir}/member/snap/db"), "").file(&format!("{dir}/member/wal/0.wal"), "")
    }

    pub(super) fn norn_store(self, dir: &str) -> Container {
        self.etcd_store(dir).dir(&format!("{dir}/member/rev"))
    }

    /// Changes the owner of `path` and of everything below it.
    pub(super) fn owner(mut self, path: &str, uid: u32) -> Container {
        for (_, entry) in self.entries.iter_mut().filter(|(other, _)| other.starts_with(path)) {
            entry.metadata.uid = uid;
        }
        self
    }

    pub(super) fn mode(mut self, path: &str, gid: u32, mode: u32) -> Container {
        let metadata = &mut self.entries.get_mut(Path::new(path)).unwrap().metadata;
        metadata.gid = gid;
        metadata.mode = mode;
        self
    }

    #[track_caller]
    pub(super) fn plan(&self) -> Plan {
        decide(&self.invocation, self).unwrap()
    }

    #[track_caller]
    pub(super) fn start(&self) -> ServerStart {
        match self.plan() {
            Plan::Server(start) => *start,
            other => panic!("no server is started: {other:?}"),
        }
    }

    /// The server's `ETCD_DATA_DIR`.
    #[track_caller]
    pub(super) fn data_dir(&self) -> Option<String> {
        self.start().variables.text("ETCD_DATA_DIR")
    }

    #[track_caller]
    pub(super) fn assert_refused(&self, reason: &str) {
        let refusal = decide(&self.invocation, self).unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }

    /// Asserts that the server gets the container's arguments and variables, and nothing else.
    #[track_caller]
    pub(super) fn assert_unchanged(&self) {
        let start = self.start();
        assert_eq!(start.variables, self.invocation.variables);
        assert!(self.invocation.arguments.ends_with(&start.arguments), "{start:?}");
        assert!(start.root_password.is_none() && start.user.is_none(), "{start:?}");
    }

    fn entry(&self, path: &Path) -> io::Result<&Entry> {
        let uid = self.invocation.user.uid;
        let is_closed = |entry: &Entry| entry.metadata.uid != uid && entry.metadata.mode & 1 == 0;

        let mut parents = path.ancestors().skip(1).filter_map(|dir| self.entries.get(dir));
        if uid != 0 && parents.any(is_closed) {
            return Err(ErrorKind::PermissionDenied.into());
        }

        self.entries.get(path).ok_or_else(|| ErrorKind::NotFound.into())
    }
}

impl FileSystem for Container {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        Ok(self.entry(path)?.metadata)
    }

    fn list(&self, dir: &Path) -> Vec<OsString> {
        let children = self.entries.keys().filter(|path| path.parent() == Some(dir));
        let visible = children.filter(|path| self.entry(path).is_ok());
        visible.map(|path| path.file_name().unwrap().to_owned()).collect()
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let entry = self.entry(path)?;
        assert_eq!(entry.metadata.kind, FileKind::Regular, "{path:?} can be read only once");
        Ok(entry.content.clone())
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        match self.links.get(path) {
            Some(target) => Ok(target.clone()),
            None => self.entry(path).map(|_| path.to_owned()),
        }
    }
}
