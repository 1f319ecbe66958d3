//! The etcd version that an export is for.
//!
//! etcd refuses data whose cluster version is above its own. Nothing else in the data differs
//! between 3.5 and 3.7, so an export for an older etcd only needs a lower version.

use std::collections::BTreeMap;

use norn_node::{Command, ORIGINAL_VERSION_KEY, parse_version};
use norn_raft::{Entry, EntryKind};

use super::error::ExportError;
use crate::bbolt::{BucketEdit, Database};
use crate::data_dir::migrate::{self, Version};

pub(super) struct ExportVersion {
    /// The cluster version of the export, if it is lower than the member's.
    pub(super) lowered: Option<Version>,
}

impl ExportVersion {
    /// Without a `target`, the export is for the version of an enabled `downgrade`, or else for the
    /// one that the cluster was migrated from.
    pub(super) fn choose(
        database: &Database,
        target: Option<Version>,
        downgrade: Option<&str>,
    ) -> Result<ExportVersion, ExportError> {
        let read = |bucket, key: &str| {
            let value = database.value(bucket, key.as_bytes());
            value.map(|value| parse_version(&String::from_utf8_lossy(&value?)))
        };
        let current = read("cluster", "clusterVersion")?;
        let original = read("meta", ORIGINAL_VERSION_KEY)?;
        let wanted = target.or(downgrade.and_then(parse_version)).or(original);
        Ok(ExportVersion { lowered: wanted.filter(|wanted| Some(*wanted) < current) })
    }

    pub(super) fn edits(&self) -> BTreeMap<&'static str, BucketEdit> {
        let mut meta = self.lowered.map(migrate::storage_version_edit).unwrap_or_default();
        meta.deletes.insert(ORIGINAL_VERSION_KEY.into());

        let mut edits = BTreeMap::from([("meta", meta)]);
        if let Some(version) = self.lowered {
            let mut cluster = BucketEdit::default().put("clusterVersion", format_version(version));
            cluster.deletes.insert("downgrade".into());
            edits.insert("cluster", cluster);
        }
        edits
    }
}

/// Refuses an unapplied entry that would raise the cluster version above `limit`.
pub(super) fn check_entry(entry: &Entry, limit: Version) -> Result<(), ExportError> {
    if entry.kind == EntryKind::Normal
        && let Ok((_, Command::ClusterVersionSet(set))) = Command::decode(entry.data.clone())
        && parse_version(&set.ver) > Some(limit)
    {
        return Err(ExportError::PendingUpgrade { index: entry.index, version: set.ver });
    }
    Ok(())
}

pub(super) fn format_version((major, minor): Version) -> String {
    format!("{major}.{minor}.0")
}
