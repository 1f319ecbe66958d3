//! Estimates the size of the top prefixes without reading all keys, as `du` does.
//!
//! Like `ls`, it skips from directory to directory. Each page has the count of all remaining keys,
//! so the difference between two pages is the number of keys that were skipped.

use std::cmp::Reverse;

use norn_proto::etcdserverpb as pb;

use super::observed::{Observed, Prefix, Prefixes};
use crate::commands::hierarchy::{Entry, prefix_range};

/// The sample of a directory. With values of the default maximum size, a page has 12 MB.
const PAGE_KEYS: i64 = 8;
/// For each level. It covers the resource types of a Kubernetes cluster.
const REQUESTS_MAX: usize = 100;
/// For each level. No page is requested after this many bytes have been read.
const READ_BYTES_MAX: u64 = 16 << 20;

/// Surveys the first level, and the second in the directory with the most keys: stores such as
/// Kubernetes's have all keys in one.
pub(super) async fn survey(
    read: impl AsyncFn(pb::RangeRequest) -> Observed<pb::RangeResponse>,
    has_time: impl Fn() -> bool,
) -> Observed<Prefixes> {
    let mut top = level(&read, &has_time, b"").await?;
    let most = top.groups.iter().enumerate().max_by_key(|(_, group)| group.keys);
    if let Some((at, group)) = most.filter(|(_, group)| group.keys > 1)
        && let Ok(below) = level(&read, &has_time, &group.name).await
        && below.unexamined == 0
        // A list of single keys says less than their directory.
        && below.groups.iter().any(|group| group.keys > 1)
    {
        top.groups.splice(at..=at, below.groups);
        top.written_bytes = top.written_bytes.saturating_add(below.written_bytes);
        top.sampled_bytes += below.sampled_bytes;
    }

    top.groups.sort_by_key(|group| Reverse(group.bytes));
    Ok(top)
}

async fn level(
    read: &impl AsyncFn(pb::RangeRequest) -> Observed<pb::RangeResponse>,
    has_time: &impl Fn() -> bool,
    prefix: &[u8],
) -> Observed<Prefixes> {
    let mut request =
        pb::RangeRequest { limit: PAGE_KEYS, serializable: true, ..prefix_range(prefix) };
    let mut groups: Vec<Prefix> = Vec::new();
    let mut unread = 0u64;
    let mut sampled_bytes = 0;
    let mut written_bytes = 0u64;

    for number in 1.. {
        let page = read(request.clone()).await?;
        let count = u64::try_from(page.count).unwrap_or(0);
        if let Some(last) = groups.last_mut() {
            let skipped = unread.saturating_sub(count);
            last.bytes = last.bytes.saturating_add(skipped.saturating_mul(last.bytes / last.keys));
            last.keys += skipped;
        }

        if number > REQUESTS_MAX || sampled_bytes > READ_BYTES_MAX || !has_time() {
            return Ok(Prefixes { groups, unexamined: count, written_bytes, sampled_bytes });
        }

        let mut last = None;
        for kv in &page.kvs {
            let entry = Entry::of(&kv.key, prefix.len(), 1);
            if last.replace(entry) != Some(entry) {
                groups.push(Prefix { name: entry.name.to_vec(), keys: 0, bytes: 0 });
            }
            let group = groups.last_mut().expect("the first key has added one");
            let bytes = (kv.key.len() + kv.value.len()) as u64;
            group.keys += 1;
            group.bytes += bytes;
            sampled_bytes += bytes;
            let written = bytes.saturating_mul(kv.version.unsigned_abs());
            written_bytes = written_bytes.saturating_add(written);
        }

        let Some(last) = last.filter(|_| page.more) else { break };
        unread = count.saturating_sub(page.kvs.len() as u64);
        request.key = last.successor().into();
        // Counts can be subtracted only at one revision.
        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
    }
    Ok(Prefixes { groups, unexamined: 0, written_bytes, sampled_bytes })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::commands::hierarchy::fake_range;

    /// Surveys keys of 100 bytes with their values. Also returns the number of requests.
    fn run(keys: impl Iterator<Item = String>) -> (Prefixes, usize) {
        let store = keys.map(|key| (key.clone().into_bytes(), 100 - key.len())).collect();
        let requests = Cell::new(0);
        let read = async |request| {
            requests.set(requests.get() + 1);
            Ok(fake_range(&store, &request))
        };
        (survey(read, || true).now_or_never().unwrap().unwrap(), requests.get())
    }

    #[test]
    fn skipped_keys_are_counted_and_their_size_is_estimated() {
        let keys = (0..3_000).map(|at| format!("/r/{}/{at}", ["a", "b", "b"][at % 3]));
        let (found, requests) = run(keys.chain(["z".to_owned()]));
        let groups = [("/r/b/", 2_000), ("/r/a/", 1_000), ("z", 1)].map(|(name, keys)| Prefix {
            name: name.into(),
            keys,
            bytes: 100 * keys,
        });
        assert_eq!((found.groups, found.unexamined, requests), (groups.into(), 0, 5));
    }

    #[test]
    fn flat_key_space_is_not_read_to_its_end() {
        let (found, requests) = run((0..2_000).map(|at| format!("k{at}")));
        assert_eq!((found.unexamined, requests), (1_200, REQUESTS_MAX + 1));
        let (found, _) = run((0..2_000).map(|at| format!("/a/{at}")));
        assert_eq!(found.groups, [Prefix { name: "/a/".into(), keys: 2_000, bytes: 200_000 }]);
    }
}
