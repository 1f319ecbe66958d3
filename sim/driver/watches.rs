//! What the watchers of both tiers watch.

use bytes::Bytes;

use crate::checkers::model::Model;
use crate::event_log::watch_history::WatchHistory;
use crate::rng::Rng;
use crate::run_plan::options::{MANY_WATCHERS, Options};

/// A watcher's next watch, which mostly continues the one `before`. `bits` are random.
pub(crate) fn draw(
    (options, model): (&Options, &Model),
    before: Option<&WatchHistory>,
    rng: &mut Rng,
    bits: u64,
) -> WatchHistory {
    // With many watchers, some start over with another range.
    let starts_over = options.watchers > MANY_WATCHERS && bits & 0x8000 == 0;
    let mut watch = match before.filter(|_| !starts_over) {
        Some(before) => resume(before),
        None => {
            let number = rng.below(options.keys);
            let key = rng.chance_permille(500).then(|| format!("k{number}").into());
            let end = match bits >> 12 & 3 {
                0 => Bytes::new(),
                1 => ["l", "u", "\0"][(bits >> 16) as usize % 3].into(),
                _ => format!("k{}", number + 1 + (bits >> 16) % 8).into(),
            };
            WatchHistory { key, end, start: *rng.pick(&[0, 1, 1, 5]), ..WatchHistory::default() }
        }
    };
    // Some watches start at a special revision: the first uncompacted one, or one in the future.
    let special = match bits % 8 {
        0 => Some(model.compacted.max(1)),
        1 => Some(model.revision + 1 + (bits >> 8).cast_signed().rem_euclid(60)),
        _ => None,
    };
    if let Some(start) = special {
        watch.start = start;
        watch.key.take_if(|_| bits & 64 != 0);
        (watch.no_put, watch.no_delete) = (bits & 0x300 == 0x100, bits & 0x300 == 0x200);
    }
    // A range that ends before it starts would be rejected.
    if watch.key.as_ref().is_none_or(|key| *key >= watch.end && watch.end != "\0") {
        watch.end = Bytes::new();
    }
    watch
}

/// The watch that continues this one.
fn resume(before: &WatchHistory) -> WatchHistory {
    let WatchHistory { key, end, no_put, no_delete, .. } = before;
    let (key, end, start) = (key.clone(), end.clone(), before.resume_revision());
    WatchHistory { key, end, start, no_put: *no_put, no_delete: *no_delete, ..Default::default() }
}
