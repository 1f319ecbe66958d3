//! The owner of a database that the node has exported for a client or for a peer's repair.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{Credentials, Error, Method, NodeInput};
use norn_storage::FileName;

use super::Core;
use crate::platform::runtime::{task, time};

/// Interval at which a download checks whether its space is needed. A fast one ends before that.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An exported database. The node removes the file when this value is dropped.
pub(crate) struct ExportedFile {
    core: Rc<Core>,
    name: FileName,
}

impl ExportedFile {
    pub(crate) fn name(&self) -> &FileName {
        &self.name
    }

    /// Completes when writes lack the space that this file takes.
    pub(crate) async fn wait_until_space_is_needed(&self) {
        loop {
            time::sleep(SPACE_CHECK_INTERVAL).await;
            if self.core.with_node(|node| node.needs_space_of_exports()) {
                return;
            }
        }
    }
}

impl Drop for ExportedFile {
    fn drop(&mut self) {
        self.core.enqueue(NodeInput::ExportDone { file: self.name.clone() });
    }
}

impl Core {
    /// Exports the state to a file.
    pub(crate) async fn export(self: &Rc<Self>, by: Credentials) -> Result<ExportedFile, Error> {
        let (core, origin) = (Rc::clone(self), self.current_origin());
        // The node completes an export even if its call is cancelled. A task outlives the caller,
        // so the file always gets an owner.
        let export = task::spawn_local(async move {
            let call = core.call_as(by, Method::Export, Bytes::new());
            let exported = core.on_behalf_of(origin, pin!(call)).await;
            let name = exported.inspect_err(|error| core.export_failed(error))?;
            let name = FileName::new(String::from_utf8_lossy(&name));
            Ok(ExportedFile { core: Rc::clone(&core), name })
        });
        export.await.unwrap_or(Err(Error::Stopped))
    }
}
