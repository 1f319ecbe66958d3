//! How an entry point was called.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use rustix::process::{getegid, geteuid, getgroups};

use super::variables::Variables;

/// The targets of `deploy/Containerfile`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Image {
    /// The image for new deployments.
    Default,
    /// The image that replaces etcd's or Bitnami's.
    DropIn,
}

impl Image {
    pub(super) fn parse(name: &OsStr) -> Option<Image> {
        match name.to_str()? {
            "default" => Some(Image::Default),
            "drop-in" => Some(Image::DropIn),
            _ => None,
        }
    }
}

/// The credentials of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// The supplementary groups, such as a pod's `fsGroup`.
    pub(super) groups: Vec<u32>,
}

impl User {
    pub(super) fn current() -> User {
        let groups = getgroups().unwrap_or_default();

        User {
            uid: geteuid().as_raw(),
            gid: getegid().as_raw(),
            groups: groups.iter().map(|group| group.as_raw()).collect(),
        }
    }
}

/// All inputs of the decision, except for the files.
#[derive(Clone, Debug)]
pub(super) struct Invocation {
    pub(super) image: Image,
    /// The file name by which the script was called. The images have several links to it.
    pub(super) script: String,
    pub(super) arguments: Vec<OsString>,
    pub(super) variables: Variables,
    pub(super) working_dir: PathBuf,
    pub(super) user: User,
}
