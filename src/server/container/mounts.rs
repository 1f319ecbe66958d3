//! What the user has mounted into the container.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use super::error::Refusal;
use super::files::FileSystem;

pub(super) const MOUNT_INFO: &str = "/proc/self/mountinfo";

/// The `VOLUME` of the default image.
pub(super) const IMAGE_VOLUME: &str = "/var/lib/norn";

/// The length of the random name of an anonymous volume, in hexadecimal digits.
const ANONYMOUS_NAME_DIGITS: usize = 64;

/// A directory that outlives the container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Volume {
    pub(super) path: PathBuf,
    pub(super) is_writable: bool,
}

#[derive(Debug, Default)]
pub(super) struct Mounts {
    pub(super) volumes: Vec<Volume>,
    /// Every mount point, also those of single files.
    targets: Vec<PathBuf>,
}

impl Mounts {
    pub(super) fn read(files: &dyn FileSystem) -> Result<Mounts, Refusal> {
        let table = files.read(Path::new(MOUNT_INFO)).map_err(Refusal::UnknownMounts)?;

        let mut mounts = Mounts::default();
        for line in table.split(|byte| *byte == b'\n') {
            let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
            let [_, _, _, source, target, options, ..] = fields[..] else { continue };
            let source = unescape(source);
            let target = unescape(target);

            if is_volume(&source, &target) && files.is_dir(&target) {
                let is_writable = options.starts_with(b"rw");
                mounts.volumes.push(Volume { path: target.clone(), is_writable });
            }
            mounts.targets.push(target);
        }

        Ok(mounts)
    }

    pub(super) fn is_on_volume(&self, path: &Path) -> bool {
        self.volumes.iter().any(|volume| path.starts_with(&volume.path))
    }

    /// Whether anything is mounted at `dir` or below it.
    pub(super) fn has_mount_under(&self, dir: &str) -> bool {
        self.targets.iter().any(|target| target.starts_with(dir))
    }
}

fn is_volume(source: &Path, target: &Path) -> bool {
    let is_of_image = ["/", "/usr", "/usr/local"].iter().any(|dir| target == Path::new(dir));
    let is_of_kernel = ["/proc", "/sys", "/dev"].iter().any(|dir| target.starts_with(dir));

    // The engine forgets the volume that it creates for the image together with the container.
    let is_temporary = target == Path::new(IMAGE_VOLUME) && is_anonymous(source);

    !is_of_image && !is_of_kernel && !is_temporary
}

fn is_anonymous(source: &Path) -> bool {
    let volume = if source.ends_with("_data") { source.parent() } else { Some(source) };
    let Some(name) = volume.and_then(Path::file_name) else { return false };

    let name = name.as_encoded_bytes();
    name.len() == ANONYMOUS_NAME_DIGITS && name.iter().all(u8::is_ascii_hexdigit)
}

/// The kernel writes white space and backslashes in a path as `\` and three octal digits.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::new();
    loop {
        field = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                path.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                path.push(*byte);
                rest
            }
            [] => return OsString::from_vec(path).into(),
        };
    }
}
