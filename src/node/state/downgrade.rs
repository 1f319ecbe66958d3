//! The cluster's downgrade state, as stored.

use bytes::Bytes;
use norn_proto::membershippb;
use norn_storage::revlog::Table;

use crate::encoding::wire::Writer;
use crate::state::State;
use crate::versions::short_version;

/// A downgrade in the form in which it is stored.
#[derive(serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
struct StoredDowngrade {
    #[serde(default)]
    target_version: String,
    #[serde(default)]
    enabled: bool,
}

impl State {
    /// The target version of the downgrade, if one is enabled.
    pub(crate) fn downgrade_target(&self) -> Option<String> {
        let row = self.backend.get(Table::Cluster, b"downgrade")?;
        let stored: StoredDowngrade = serde_json::from_slice(&row).ok()?;
        stored.enabled.then_some(stored.target_version)
    }

    /// The Downgrade response: a header and the current cluster version.
    pub(crate) fn downgrade_reply(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.header(&self.header());
        writer.bytes(2, self.cluster_version.as_deref().map_or("", short_version).as_bytes());
        writer.finish()
    }

    /// Stores the start or the end of a downgrade as etcd's JSON. Returns the encoded response.
    pub(crate) fn apply_downgrade(
        &mut self,
        request: &membershippb::DowngradeInfoSetRequest,
    ) -> Bytes {
        let target = if request.enabled { request.ver.as_str() } else { "" };
        let target = serde_json::Value::from(target);
        let json = format!("{{\"target-version\":{target},\"enabled\":{}}}", request.enabled);

        self.backend.set(Table::Cluster, Bytes::from_static(b"downgrade"), json);
        self.downgrade_reply()
    }

    /// The version of the data format. `None` if it was never set.
    pub(crate) fn storage_version(&self) -> Option<String> {
        let version = self.backend.get(Table::Meta, b"storageVersion")?;
        Some(String::from_utf8_lossy(&version).into_owned())
    }
}
