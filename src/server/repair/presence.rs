//! Polls the data directory of a running member: whether its files were removed or could not be
//! read, and how much space is free.

use std::rc::Rc;
use std::time::Duration;

use norn_files::lock::Presence;
use norn_node::{Node, NodeInput};

use super::scrub;
use crate::event_loop::Core;
use crate::platform::runtime::{disk, time};

/// Interval between checks, and thus the longest time for which writes to a removed file are
/// acknowledged. etcd notices within 30 seconds.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the check for the lifetime of the server.
pub(crate) async fn monitor(core: Rc<Core>) {
    if disk::copies_on_write(&core.reader()).await {
        core.enqueue(NodeInput::CopiesOnWrite);
    }

    let mut wal_read_errors = 0;
    let reason = loop {
        if let Some(bytes) = disk::free_bytes(&core.reader()).await {
            core.enqueue(NodeInput::FreeSpace { bytes });
        }
        if let Some(bytes) = disk::free_wal_bytes(&core.reader()).await {
            core.enqueue(NodeInput::FreeWalSpace { bytes });
        }
        time::sleep(CHECK_INTERVAL).await;

        let errors = core.with_node(Node::wal_read_errors);
        if std::mem::replace(&mut wal_read_errors, errors) < errors {
            core.repairs.scrub_after_failed_read();
        }

        match core.event_loop.presence().await {
            Presence::Intact => {}
            // The member still has its log in memory, so a scrub can rewrite it.
            Presence::SegmentGone => {
                scrub::repair_wal(&core).await;
                if core.event_loop.presence().await != Presence::Intact {
                    break "the newest segment of the write-ahead log was removed, and cannot be written again";
                }
            }
            _ => break "the data directory was removed, renamed or unmounted",
        }
    };

    let reason = format!(
        "{}: {reason}, so writes would not be durable. Put it back; if it is lost, {}",
        core.data_dir().display(),
        norn_storage::REMEDY
    );
    core.enqueue(NodeInput::Fail { reason });
}
