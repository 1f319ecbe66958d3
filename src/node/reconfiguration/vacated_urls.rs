//! The peer URLs of replaced members whose successors are not added yet.
//!
//! A member needs no credential to replace itself at its registered URL. But the first step of a
//! replacement removes the record of that URL. So the URL is stored until the second step, and any
//! later leader admits the successor, even if that has restarted with another ID.

use norn_storage::revlog::Table;

use crate::backend::Backend;

/// etcd ignores this row. It exists only between the two steps.
const KEY: &[u8] = b"nornVacatedPeerURLs";

pub(super) fn read(backend: &Backend) -> Vec<String> {
    let stored = backend.get(Table::Cluster, KEY);
    stored.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// Records the URLs of a member that was removed for its successor.
pub(super) fn add(backend: &mut Backend, urls: &[String]) {
    write(backend, &[&read(backend)[..], urls].concat());
}

/// Forgets the URLs that a member has now.
pub(super) fn remove(backend: &mut Backend, urls: &[String]) {
    let mut vacated = read(backend);

    if vacated.extract_if(.., |url| urls.contains(url)).count() > 0 {
        write(backend, &vacated);
    }
}

fn write(backend: &mut Backend, urls: &[String]) {
    if urls.is_empty() {
        backend.unset(Table::Cluster, KEY);
    } else {
        let json = serde_json::to_vec(urls).expect("plain data has a JSON form");
        backend.set(Table::Cluster, KEY, json);
    }
}
