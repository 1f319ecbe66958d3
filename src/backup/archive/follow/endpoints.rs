//! Finds endpoints that serve different clusters. A failover between them looks like a restore, and
//! would leave the real cluster without a backup.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;

use super::context::{Context, MixedEndpoints};
use crate::ports::Level;
use crate::source::Source;

/// The time between two comparisons. Each takes two small reads of every endpoint, and must have
/// happened before the followed one fails.
const INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(cx: &Context) -> Infallible {
    loop {
        compare(cx).await;
        cx.host().sleep(INTERVAL).await;
    }
}

/// Compares the endpoints that respond. A difference stands until its two endpoints agree, because
/// it matters most while one of them is down.
pub(super) async fn compare(cx: &Context) -> Option<MixedEndpoints> {
    let endpoints = cx.cluster.endpoints();
    let read_all = async || {
        let reads = endpoints.iter().map(|(name, cluster)| async move {
            let source = Source { cluster: &**cluster, ..cx.source() };
            Some((name, source.read_at(0).await.ok()?))
        });
        join_all(reads).await.into_iter().flatten().collect::<Vec<_>>()
    };
    let earlier = read_all().await;
    let later = read_all().await;

    let pairs = || earlier.iter().flat_map(|first| later.iter().map(move |second| (first, second)));
    // Two clusters may have one ID. But in one cluster, a linearizable read never goes back.
    let found = pairs().find(|((a, first), (b, second))| {
        a != b && (first.cluster_id != second.cluster_id || first.revision > second.revision)
    });

    let has_responded = |name: &String| {
        [&earlier, &later].iter().all(|reads| reads.iter().any(|(other, _)| *other == name))
    };
    let mut mixed = cx.mixed_endpoints.borrow_mut();
    match found {
        Some(((a, _), (b, _))) if mixed.is_none() => {
            let error = mixed.insert(MixedEndpoints([a.to_string(), b.to_string()])).to_string();
            let message = "nothing expires, and no timeline begins";
            cx.host().log(Level::Warning, message, &[("error", &error)]);
        }
        Some(_) => {}
        None => {
            if mixed.as_ref().is_some_and(|mixed| mixed.0.iter().all(has_responded)) {
                *mixed = None;
            }
        }
    }
    mixed.clone()
}
