//! Exports of the database for a client or for a peer's repair.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use norn_node::{Credentials, EXPORT_IN_PARTS, Error, Method};
use norn_storage::FileName;

use super::Core;
use crate::peers::export_reader::ExportReader;
use crate::platform::runtime::{task, time};

/// Interval at which a download checks whether its space is needed. A fast one ends before that.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Core {
    pub(crate) async fn export(
        self: &Rc<Self>,
        by: Credentials,
    ) -> Result<ExportReader<Core>, Error> {
        let (core, origin) = (Rc::clone(self), self.current_origin());
        // The node starts an export even if its call is cancelled. A task outlives the caller, so
        // the export always gets an owner.
        let export = task::spawn_local(async move {
            let call = core.call_as(by, Method::Export, EXPORT_IN_PARTS);
            let exported = core.on_behalf_of(origin, pin!(call)).await;
            let name = exported.inspect_err(|error| core.export_failed(error))?;
            Ok(core.transport.exports.open(&core, FileName::new(String::from_utf8_lossy(&name))))
        });
        export.await.unwrap_or(Err(Error::Stopped))
    }

    /// Completes when writes lack the space that the file of an export takes.
    pub(crate) async fn wait_until_space_is_needed(&self, export: &ExportReader<Core>) {
        loop {
            time::sleep(SPACE_CHECK_INTERVAL).await;
            if export.has_file() && self.with_node(|node| node.needs_space_of_exports()) {
                return;
            }
        }
    }
}
