//! The object stores that a `TARGET` can name.

mod directory;
mod error;
mod listing;
mod mounts;
mod s3;
mod slow_listing;
mod transport;

use std::path::PathBuf;
use std::rc::Rc;

use norn_archive::ports::ObjectStore;

use self::error::OpenError;
use crate::host::RealHost;

/// Whether a command writes to the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// Opens a directory, or `s3://BUCKET/PREFIX`. The store reports its warnings to `host`.
pub(crate) fn open(
    target: &str,
    access: Access,
    host: &Rc<RealHost>,
) -> Result<Rc<dyn ObjectStore>, OpenError> {
    let directory = |path: &str| -> Result<Rc<dyn ObjectStore>, OpenError> {
        let opened = directory::Directory::open(PathBuf::from(path), access == Access::Write);
        Ok(Rc::new(opened?))
    };
    match target.split_once(':').map(|(scheme, rest)| (scheme.to_lowercase(), rest)) {
        Some((scheme, rest)) if scheme == "s3" => {
            let location = rest.strip_prefix("//").unwrap_or_default();
            Ok(Rc::new(s3::Bucket::open(location, Rc::clone(host))?))
        }
        Some((scheme, rest)) if scheme == "file" && rest.starts_with("///") => {
            directory(&rest[2..])
        }
        Some((_, rest)) if rest.starts_with("//") => Err(OpenError::UnknownScheme),
        _ => directory(target),
    }
}
