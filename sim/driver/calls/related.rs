//! Reads that differ from the read before them in one field. A member shares work between similar
//! reads, such as the count of a list or the encoding of an event. Independent draws are seldom
//! similar enough to show that it shares too much.

use bytes::Bytes;
use norn_harness::rng::Rng;

use crate::run_plan::options::LIMITED_PREFIX;
use crate::workload::rpc::Request;

/// Draws a variation of a list or a watch of the bulk keys. Returns `None` for any other request.
pub(super) fn vary(request: &Request, rng: &mut Rng) -> Option<Request> {
    let (prefix, prefix_end) = LIMITED_PREFIX;
    let is_bulk = |key: &Bytes| key.starts_with(prefix.as_bytes());
    let mut request = request.clone();

    match &mut request {
        Request::Range(range) if is_bulk(&range.key) => match rng.below(4) {
            // The next page of a list begins just after a key.
            0 => range.key = [&range.key[..], b"\0"].concat().into(),
            1 => range.revision = (range.revision - 1).max(0),
            _ => range.range_end = prefix_end.into(),
        },
        Request::Watch(watch) if is_bulk(&watch.key) => match rng.below(4) {
            0 => watch.fragment = !watch.fragment,
            _ => watch.prev_kv = !watch.prev_kv,
        },
        _ => return None,
    }

    Some(request)
}
