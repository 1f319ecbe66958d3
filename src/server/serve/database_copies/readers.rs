//! Gives a current database to each process that reads the placeholder of a running member.
//! [`norn_files::placeholder`] makes such a process wait.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use norn_files::placeholder::{Access, DatabaseCopy, LeasedPlaceholder};

use super::{
    CopyError, REMEDY, Stage, in_background, log_no_copies, placeholder_path, start_export,
};
use crate::event_loop::Core;
use crate::platform::runtime::signal::FileLeaseSignal;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::{self, time};

/// Linux lets a waiting reader go on after 45 seconds. A later database would be of no use to it.
const COPY_TIMEOUT: Duration = Duration::from_secs(40);
/// The time that a writer gets to replace the placeholder, or to find that it is no database.
const WRITER_DELAY: Duration = Duration::from_secs(1);
/// The time until the next attempt to lease the placeholder, after a failure such as a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Interval at which the placeholder is marked as modified.
const TOUCH_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Readers {
    core: Rc<Core>,
    path: PathBuf,
    signal: FileLeaseSignal,
    stage: watch::Receiver<Stage>,
}

impl Readers {
    /// Returns `None` if the signal of a lease cannot be caught.
    pub(super) fn new(core: &Rc<Core>, stage: watch::Receiver<Stage>) -> Option<Readers> {
        let caught = FileLeaseSignal::catch().inspect_err(|error| log_no_copies(core, error));
        let signal = caught.ok()??;

        Some(Readers { core: Rc::clone(core), path: placeholder_path(core), signal, stage })
    }

    pub(super) async fn install(&self) -> io::Result<Option<LeasedPlaceholder>> {
        let path = self.path.clone();
        in_background(move || LeasedPlaceholder::install(&path)).await
    }

    /// Serves readers until the member stops or an operator replaces the placeholder, and starts
    /// again after a failure. Returns the placeholder, if it is leased.
    pub(super) async fn run(
        mut self,
        mut installed: io::Result<Option<LeasedPlaceholder>>,
    ) -> Option<LeasedPlaceholder> {
        let mut is_failure_logged = false;

        loop {
            is_failure_logged &= installed.is_err();
            let served = async { self.serve(installed?).await };
            let error = match served.await {
                Ok(placeholder) => return placeholder,
                Err(error) => error,
            };

            if !is_failure_logged {
                log_no_copies(&self.core, &error);
                is_failure_logged = true;
            }

            if time::timeout(RETRY_DELAY, wait_until_stopping(&mut self.stage)).await.is_ok() {
                return None;
            }
            installed = self.install().await;
        }
    }

    async fn serve(
        &mut self,
        mut current: Option<LeasedPlaceholder>,
    ) -> io::Result<Option<LeasedPlaceholder>> {
        while let Some(placeholder) = current {
            // Readers that wait now, or come later, get the appended snapshot.
            if *self.stage.borrow() == Stage::Stopping {
                return Ok(Some(placeholder));
            }

            current = match placeholder.awaited_access()? {
                None => runtime::select! {
                    () = self.signal.next() => Some(placeholder),
                    () = wait_until_stopping(&mut self.stage) => return Ok(Some(placeholder)),
                    () = time::sleep(TOUCH_INTERVAL) => {
                        let touch = move || placeholder.touch().map(|()| placeholder);
                        Some(in_background(touch).await?)
                    }
                },
                Some(Access::Read) => {
                    let (copy, successor) = in_background(move || placeholder.detach()).await?;
                    self.copy_and_log(copy).await;
                    successor
                }
                // etcd opens the file for writing, and must find the placeholder.
                Some(Access::Write) => {
                    drop(placeholder);
                    time::sleep(WRITER_DELAY).await;
                    self.install().await?
                }
            };
        }
        Ok(None)
    }

    async fn copy_and_log(&self, copy: DatabaseCopy) {
        let copied = time::timeout(COPY_TIMEOUT, self.copy(copy)).await;

        match copied.unwrap_or(Err(CopyError::Timeout(COPY_TIMEOUT))) {
            Ok(len) => {
                let fields = [("bytes", len.cast_signed().into())];
                self.core.log.info("gave a database to a reader of member/snap/db", &fields);
            }
            Err(error) => {
                let error = error.to_string();
                let fields = [("error", (&error).into()), ("remedy", REMEDY.into())];
                self.core.log.error("a reader of member/snap/db has got no data", &fields);
            }
        }
    }

    /// Writes the database, and returns its length.
    async fn copy(&self, mut copy: DatabaseCopy) -> Result<u64, CopyError> {
        let export = start_export(&self.core).await?;

        while let Some(data) = export.read().await? {
            copy = in_background(move || copy.append(&data).map(|()| copy)).await?;
        }

        in_background(move || copy.complete()).await?;
        Ok(export.len())
    }
}

/// Also completes if the member ends without a requested stop.
async fn wait_until_stopping(stage: &mut watch::Receiver<Stage>) {
    let _ = stage.wait_for(|stage| *stage == Stage::Stopping).await;
}
