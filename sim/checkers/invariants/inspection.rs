//! The check of a saved database.

use bytes::Bytes;

use crate::checkers::model::Model;
use crate::event_log::history::CheckResult;

/// A member's applied index before a request and after its response.
pub type AppliedRange = (u64, u64);

/// Checks that a saved database has the state as of its applied index.
pub fn check_export(file: Bytes, model: &Model) -> CheckResult {
    crate::checkers::responses::check_database(&file, model, None).map(drop)
}
