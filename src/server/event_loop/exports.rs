//! Exports of the database for a client or for a peer's repair.

use std::rc::Rc;
use std::time::Duration;

use norn_node::{EXPORT_IN_PARTS, Error, Method};
use norn_storage::FileName;

use super::{CallContext, Core};
use crate::connections::threads::shared_node::SharedNode;
use crate::peers::export_reader::ExportReader;
use crate::platform::runtime::{task, time};

/// Interval at which a download checks whether its disk space is needed. A fast download ends
/// before the first check.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Starts an export in parts, and returns its reader.
pub(crate) async fn start(
    core: &Rc<Core>,
    context: CallContext,
) -> Result<ExportReader<Core>, Error> {
    let core = Rc::clone(core);

    // The node starts an export even if its call is cancelled. A task outlives the caller, so the
    // export always gets an owner.
    let export = task::spawn_local(async move {
        let exported = core.call_in(context, Method::Export, EXPORT_IN_PARTS, |_| {}).await;
        let name = exported.inspect_err(|error| core.repairs.on_export_failed(error))?;
        let file = FileName::new(String::from_utf8_lossy(&name));
        Ok(core.transport.exports.open(&core, file))
    });
    export.await.unwrap_or(Err(Error::Stopped))
}

/// Completes when writes lack the space that the file of an export takes.
pub(crate) async fn wait_until_space_is_needed(node: &SharedNode, export: &ExportReader<Core>) {
    loop {
        time::sleep(SPACE_CHECK_INTERVAL).await;
        if export.has_file() && node.read(|node| node.needs_space_of_exports()) {
            return;
        }
    }
}
