//! Results that arrive in parts: pages, snapshots and relayed streams. Each is complete, or ends
//! with an error.

use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use norn_client::method::Idempotency;
use norn_client::{EndpointFilter, Error, RelayedCall, SortBy, prefix};
use norn_grpc::call::message;
use norn_proto::{etcdserverpb as pb, mvccpb};

use super::failures::DENIED;
use super::members::{Members, header};
use crate::components::protocols::Check;

/// The page size of `Range::stream`.
const STREAM_PAGE_KEYS: i64 = 1_000;

/// Each page must be requested after the last key of the previous one, at the first page's
/// revision.
pub(super) fn paginate(members: &mut Members<'_>) -> Check {
    let size = *members.rng.pick(&[0, 1, 3, STREAM_PAGE_KEYS]);
    let fixed_revision = *members.rng.pick(&[0, 4]);

    let client = members.client(|options| options)?;
    let range = client.range(prefix("k")).descending(SortBy::Value).at_revision(fixed_revision);

    // The task collects the keys, with `None` for an error.
    let task = members.executor.spawn(async move {
        let mut keys = Vec::new();
        if size == STREAM_PAGE_KEYS {
            let mut stream = range.stream();
            while let Some(kv) = stream.next().await {
                keys.push(kv.ok().map(|kv| kv.key));
            }
        } else {
            let mut pages = range.pages(size);
            while let Some(page) = pages.next().await {
                match page {
                    Ok(kvs) => keys.extend(kvs.into_iter().map(|kv| Some(kv.key))),
                    Err(_) => keys.push(None),
                }
            }
        }
        keys
    });

    let mut start = Bytes::from("k");
    let mut revision = fixed_revision;
    let mut expected = Vec::new();
    for page in 0.. {
        let mut call = members.expect_call("KV/Range", Duration::ZERO)?;
        let limit = size.max(1);
        let request = pb::RangeRequest {
            key: start.clone(),
            range_end: "l".into(),
            limit,
            revision,
            ..Default::default()
        };
        require_eq!(members.read::<pb::RangeRequest>(&mut call)?, request);

        if members.rng.chance_permille(100) {
            members.finish(&call, DENIED.code, DENIED.text);
            expected.push(None);
            break;
        }

        let more = members.rng.chance_permille(700);
        let count = members.rng.between(more.into(), limit.min(3) as u64);
        let keys: Vec<_> = (0..count).map(|nth| Bytes::from(format!("k{page:03}{nth}"))).collect();
        expected.extend(keys.iter().cloned().map(Some));

        let key_value = |key: &Bytes| mvccpb::KeyValue { key: key.clone(), ..Default::default() };
        let kvs = keys.iter().map(key_value).collect();
        let header = header(10 + page);
        members.respond(&mut call, &pb::RangeResponse { header, kvs, more, count: 0 });

        let Some(last) = keys.last().filter(|_| more) else { break };
        start = [&last[..], b"\0"].concat().into();
        revision = if fixed_revision == 0 { 10 } else { fixed_revision };
    }

    require_eq!(members.expect_result(&task, Duration::ZERO)?, expected);
    Ok(())
}

/// The client's timeout applies to the status call before a snapshot, but not to the download. A
/// snapshot that ends early or with an error is not returned.
pub(super) fn download_snapshot(members: &mut Members<'_>) -> Check {
    let timeout = Duration::from_secs(2);
    let client = members.client(|options| options.timeout(Some(timeout)))?;

    let task = members.executor.spawn(async move {
        let mut snapshot = client.snapshot().await?;
        let mut bytes = Vec::new();
        while let Some(chunk) = snapshot.next().await? {
            bytes.extend(chunk);
        }
        Ok::<_, Error>((bytes, snapshot.version().to_owned()))
    });

    let mut status = members.expect_call("Maintenance/Status", Duration::ZERO)?;
    match members.rng.below(4) {
        0 => {
            require!(members.expect_result(&task, timeout)?.is_err());
            return Ok(());
        }
        1 => members.finish(&status, DENIED.code, DENIED.text),
        _ => members.respond(&mut status, &()),
    }

    let mut call = members.expect_call("Maintenance/Snapshot", Duration::ZERO)?;
    members.expect_silence(2 * timeout)?;

    let chunks = members.rng.between(2, 3);
    for nth in 0..chunks {
        let blob = vec![nth as u8].into();
        let version = if nth == 0 { "3.7" } else { "" }.into();
        let chunk = pb::SnapshotResponse { header: None, remaining_bytes: 2 - nth, blob, version };
        members.send(&mut call, &chunk);
    }

    let code = *members.rng.pick(&[0, 0, 0, 13]);
    members.finish(&call, code, "");

    let expected = (chunks == 3 && code == 0).then(|| (vec![0, 1, 2], "3.7".to_owned()));
    require_eq!(members.expect_result(&task, Duration::ZERO)?.ok(), expected);
    Ok(())
}

/// A proxy's stream avoids excluded members, and passes messages on unchanged.
pub(super) fn relay(members: &mut Members<'_>) -> Check {
    let client = members.client(|options| options)?;
    let filter = EndpointFilter::default();
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let relayed =
        RelayedCall { path, headers: http::HeaderMap::new(), idempotency: Idempotency::ReadOnly };
    let mut stream = client.with_relay_filter(filter.clone()).relay_stream(relayed);

    let requests = ["first", "", "last"];
    let count = members.rng.between(1, 3) as usize;
    for (nth, request) in requests[..count].iter().enumerate() {
        stream.send(request.as_bytes(), nth + 1 == count);
    }

    // The task collects each result with the stream's endpoint, until the stream ends.
    let task = members.executor.spawn(async move {
        let mut results = Vec::new();
        while results.last().is_none_or(|(result, _)| *result != Some(None)) {
            results.push((stream.next().await.ok(), stream.endpoint().map(str::to_owned)));
        }
        results
    });

    // When the filter excludes the current member, the stream must move to an allowed one.
    let mut call = members.expect_call("Watch/Watch", Duration::ZERO)?;
    if members.order.len() > 1 && members.rng.chance_permille(600) {
        members.order.rotate_right(1);
        let only = Some(vec![client.endpoints()[members.order[0]].clone()]);
        require!(filter.allow(only.clone()) && !filter.allow(only));
        call = members.expect_call("Watch/Watch", Duration::ZERO)?;
    }

    let mut expected = Vec::new();
    for (nth, request) in requests[..count].iter().enumerate() {
        require_eq!(members.read_bytes(&mut call)?, Some(Bytes::from(*request)));
        require_eq!(call.is_request_complete, nth > 0 || count == 1);
        members.send_bytes(&mut call, message::framed(request.as_bytes()));

        let endpoint = client.endpoints()[call.member].clone();
        expected.push((Some(Some(Bytes::from(*request))), Some(endpoint)));
    }

    let code = *members.rng.pick(&[0, 13]);
    members.finish(&call, code, "");
    if code != 0 {
        expected.push((None, None));
    }

    expected.push((Some(None), None));
    require_eq!(members.expect_result(&task, Duration::ZERO)?, expected);
    Ok(())
}
