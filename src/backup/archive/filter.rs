//! The keys that `undo` and `diff` work on.

use std::collections::BTreeSet;

use bytes::Bytes;

/// The default of kube-apiserver's `--etcd-prefix`.
const REGISTRY: &[u8] = b"/registry/";

/// A union of prefixes, exact keys and Kubernetes namespaces. The default is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFilter {
    prefixes: BTreeSet<Vec<u8>>,
    keys: BTreeSet<Vec<u8>>,
    namespaces: BTreeSet<Vec<u8>>,
}

impl KeyFilter {
    /// Adds all keys that start with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: &[u8]) -> KeyFilter {
        self.prefixes.insert(prefix.to_vec());
        self
    }

    /// Adds one key.
    #[must_use]
    pub fn key(mut self, key: &[u8]) -> KeyFilter {
        self.keys.insert(key.to_vec());
        self
    }

    /// Adds a Kubernetes namespace, and all objects in it.
    #[must_use]
    pub fn namespace(mut self, name: &[u8]) -> KeyFilter {
        self.namespaces.insert(name.to_vec());
        self
    }

    /// Whether `key` is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
            || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
            || (!self.namespaces.is_empty()
                && namespace_of(key).is_some_and(|name| self.namespaces.contains(name)))
    }

    /// Ranges that cover all selected keys, as `key` and `range_end` of a request.
    pub(crate) fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        let registry = (!self.namespaces.is_empty()).then_some(REGISTRY);
        let prefixes = self.prefixes.iter().map(Vec::as_slice).chain(registry).map(|prefix| {
            (Bytes::copy_from_slice(if prefix.is_empty() { &[0] } else { prefix }), end_of(prefix))
        });
        let keys = self.keys.iter().filter(|key| !key.is_empty());
        prefixes.chain(keys.map(|key| (key.clone().into(), Bytes::new()))).collect()
    }
}

/// The `range_end` for all keys that start with `prefix`.
fn end_of(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat().into(),
        None => Bytes::from_static(&[0]),
    }
}

/// The namespace of a Kubernetes object. Its key is `[GROUP/]RESOURCE/[NAMESPACE/]NAME`. A group
/// has a dot, except for `services`, and no part has a slash.
fn namespace_of(key: &[u8]) -> Option<&[u8]> {
    let parts: Vec<&[u8]> = key.strip_prefix(REGISTRY)?.split(|byte| *byte == b'/').collect();
    let is_group = |part: &[u8]| part.contains(&b'.') || part == b"services";
    match parts[..] {
        [b"namespaces", name] => Some(name),
        [resource, namespace, _] if !is_group(resource) => Some(namespace),
        [group, _, namespace, _] if is_group(group) => Some(namespace),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_selects_its_objects_and_no_similar_names() {
        let filter = KeyFilter::default().namespace(b"shop");
        for (key, is_selected) in [
            ("/registry/namespaces/shop", true),
            ("/registry/pods/shop/web-1", true),
            ("/registry/services/specs/shop/web", true),
            ("/registry/services/endpoints/shop/web", true),
            ("/registry/example.com/widgets/shop/w", true),
            ("/registry/namespaces/shop-staging", false),
            ("/registry/pods/shop-staging/web-1", false),
            ("/registry/pods/default/shop", false),
            ("/registry/clusterroles/shop", false),
            ("/registry/example.com/shop/cluster-scoped", false),
            ("/registry/example.com/shop/default/w", false),
            ("/registry/example.com/widgets/shop", false),
            ("/other/pods/shop/web-1", false),
        ] {
            assert_eq!(filter.contains(key.as_bytes()), is_selected, "{key}");
        }
    }
}
