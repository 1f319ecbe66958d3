//! What the watchers of this tier watch.

use bytes::Bytes;

use super::state::State;
use crate::event_log::watch_history::WatchHistory;
use crate::rng::Rng;

/// A watch of one key, a range or all keys, perhaps with a filter.
pub(super) fn draw_watch(state: &State, rng: &mut Rng) -> WatchHistory {
    let key = |rng: &mut Rng| Bytes::from(format!("k{}", rng.below(state.options.keys)));
    let (key, end) = match rng.below(4) {
        0 => (Some(key(rng)), Bytes::new()),
        1 => (Some(key(rng)), Bytes::from_static(rng.pick::<&[u8]>(&[b"l", b"u", b"\0"]))),
        _ => (None, Bytes::new()),
    };
    let filter = rng.below(6);
    WatchHistory {
        key,
        end,
        start: *rng.pick(&[0, 1, 1, 5]),
        no_put: filter == 0,
        no_delete: filter == 1,
        ..WatchHistory::default()
    }
}

/// The watch that continues this one.
pub(super) fn resume(before: &WatchHistory) -> WatchHistory {
    let (key, end, no_put, no_delete) =
        (before.key.clone(), before.end.clone(), before.no_put, before.no_delete);
    WatchHistory {
        key,
        end,
        start: before.resume_revision(),
        no_put,
        no_delete,
        ..WatchHistory::default()
    }
}
