//! The real clocks, randomness, temporary files, log and progress line.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use norn_archive::Timestamp;
use norn_archive::ports::{Host, Level, LocalBoxFuture, RandomAccessFile};
use norn_ctl::progress::Progress;
use rand::Rng as _;

pub(crate) struct RealHost {
    start: Instant,
    temporary_dir: PathBuf,
    /// The operation whose progress is shown.
    progress: RefCell<Option<(&'static str, Progress)>>,
    /// A problem of the store that fails no request yet, with its remedy.
    store_warning: RefCell<Option<String>>,
}

impl RealHost {
    pub(crate) fn new(temporary_dir: PathBuf) -> RealHost {
        RealHost {
            start: Instant::now(),
            temporary_dir,
            progress: RefCell::new(None),
            store_warning: RefCell::new(None),
        }
    }

    pub(crate) fn store_warning(&self) -> Option<String> {
        self.store_warning.borrow().clone()
    }

    pub(crate) fn set_store_warning(&self, warning: String) {
        self.store_warning.replace(Some(warning));
    }

    /// Erases the progress line, before other output.
    pub(crate) fn end_progress(&self) {
        self.progress.take();
    }
}

pub(crate) fn now() -> Timestamp {
    Timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}

impl Host for RealHost {
    fn now(&self) -> Timestamp {
        now()
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn random(&self, bytes: &mut [u8]) {
        rand::rng().fill_bytes(bytes);
    }

    fn temporary_file(&self) -> io::Result<Box<dyn RandomAccessFile>> {
        let description = format!("a temporary file in {}", self.temporary_dir.display());
        match tempfile::tempfile_in(&self.temporary_dir) {
            Ok(file) => Ok(Box::new(LocalFile { file, description })),
            Err(error) => Err(io::Error::new(error.kind(), format!("{description}: {error}"))),
        }
    }

    fn log(&self, level: Level, message: &str, fields: &[(&str, &str)]) {
        self.end_progress();
        let level = if level == Level::Info { "info" } else { "warn" };
        norn_command::log::line(level, "", message, fields);
    }

    fn progress(&self, operation: &'static str, done: u64, total: u64) {
        let mut shown = self.progress.borrow_mut();
        shown.take_if(|(other, _)| *other != operation);
        let (_, progress) = shown.get_or_insert_with(|| (operation, Progress::new(operation)));
        progress.update(done, total);
    }
}

/// A file whose errors say which one it is.
pub(crate) struct LocalFile {
    pub file: File,
    pub description: String,
}

impl LocalFile {
    fn describe(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("{}: {error}", self.description))
    }
}

impl RandomAccessFile for LocalFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset).map_err(|error| self.describe(&error))
    }

    fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| self.describe(&error))?;
        Ok(bytes.into())
    }
}
