//! The cluster that a member names in its TLS handshakes, as an ALPN protocol that no server
//! selects. A peer thus learns of another cluster even if the handshake fails. Nothing proves the
//! claim, so it leads to a report at most.

const PREFIX: &str = "norn-cluster/";

/// The protocols that a member of `cluster` offers. A server that knows none of those offered may
/// end the handshake, so they include the one that is in use.
pub(super) fn protocols(cluster: u64) -> Vec<Vec<u8>> {
    vec![b"http/1.1".to_vec(), format!("{PREFIX}{cluster:x}").into_bytes()]
}

/// The cluster that one of the offered protocols names.
pub(super) fn find<'a>(mut protocols: impl Iterator<Item = &'a [u8]>) -> Option<u64> {
    protocols.find_map(|protocol| {
        let digits = str::from_utf8(protocol).ok()?.strip_prefix(PREFIX)?;
        u64::from_str_radix(digits, 16).ok()
    })
}
