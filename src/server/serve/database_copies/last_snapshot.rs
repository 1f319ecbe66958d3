//! Appends a snapshot to the placeholder when the member stops.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use norn_files::placeholder::{AppendedSnapshot, LeasedPlaceholder};

use super::{CopyError, REMEDY, in_background, start_export};
use crate::event_loop::Core;
use crate::platform::runtime::time;

/// The whole stop must end within the 30 seconds that Kubernetes and the packages' unit allow.
const APPEND_TIMEOUT: Duration = Duration::from_secs(20);

/// A failure is logged, and does not prevent the stop.
pub(super) async fn append_and_log(
    core: &Rc<Core>,
    path: PathBuf,
    leased: Option<LeasedPlaceholder>,
) {
    let appended = time::timeout(APPEND_TIMEOUT, append(core, path, leased)).await;

    match appended.unwrap_or(Err(CopyError::Timeout(APPEND_TIMEOUT))) {
        Ok(None) => {}
        Ok(Some(len)) => {
            let fields = [("bytes", len.cast_signed().into())];
            core.log.info("appended a snapshot to member/snap/db", &fields);
        }
        Err(error) => {
            let error = error.to_string();
            let fields = [("error", (&error).into()), ("remedy", REMEDY.into())];
            core.log.error("member/snap/db has no data while this member is stopped", &fields);
        }
    }
}

/// Returns the database's length, or `None` if an operator has replaced the placeholder.
async fn append(
    core: &Rc<Core>,
    path: PathBuf,
    leased: Option<LeasedPlaceholder>,
) -> Result<Option<u64>, CopyError> {
    let export = start_export(core).await?;

    let stop_id = time::unix().as_nanos() as u64;
    let begun = in_background(move || AppendedSnapshot::begin(&path, leased, stop_id)).await?;
    let Some(mut snapshot) = begun else { return Ok(None) };

    let mut hash = Context::new(&SHA256);
    while let Some(data) = export.read().await? {
        let write = move || {
            for bytes in &data {
                hash.update(bytes);
                snapshot.append(bytes)?;
            }
            Ok((snapshot, hash))
        };
        (snapshot, hash) = in_background(write).await?;
    }

    in_background(move || snapshot.complete(hash.finish().as_ref())).await?;
    Ok(Some(export.len()))
}
