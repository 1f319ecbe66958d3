//! Many leases, and one lease with many keys.

use http::HeaderMap;
use norn_client::method;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::wide::dataset::Dataset;
use crate::wide::outcome::{Outcome, expect_at_least, expect_count};
use crate::wide::row::{Group, Row, read, write};
use crate::wide::trial::{Setup, Trial, concurrently};
use crate::wide::watchers::{Watchers, next_message, open_stream};

/// The TTL in seconds of leases that must outlast the benchmark.
pub(super) const LONG_TTL: i64 = 3_600;
/// The shortest TTL that a server grants with the default election timeout.
const SHORT_TTL: i64 = 2;
const USUAL_LEASES: usize = 3_000;
const ATTACHED: Dataset = Dataset::new("/attached/", 5_000);

pub(super) fn groups() -> Vec<Group> {
    let many = vec![
        write("grant", async |trial| trial.measure(grant_missing(trial, USUAL_LEASES)).await),
        renew(USUAL_LEASES),
        time_to_live(USUAL_LEASES),
        list(),
        revoke(),
        expire(),
    ];
    let one = vec![attach(), list_keys(), revoke_keys()];

    vec![
        Group::new("leases", Setup::OneMember, many),
        Group::new("one lease with many keys", Setup::OneMember, one),
    ]
}

pub(super) async fn grant(trial: &Trial, ttl: i64) -> Outcome<i64> {
    Ok(trial.call(method::LEASE_GRANT, pb::LeaseGrantRequest { ttl, id: 0 }).await?.id)
}

async fn lease_ids(trial: &Trial) -> Outcome<Vec<i64>> {
    let response = trial.call(method::LEASE_LIST, pb::LeaseLeasesRequest {}).await?;
    Ok(response.leases.iter().map(|lease| lease.id).collect())
}

/// Grants leases until the store has as many as this pass needs.
async fn grant_missing(trial: &Trial, usual_count: usize) -> Outcome {
    let missing = trial.scaled(usual_count).saturating_sub(lease_ids(trial).await?.len());
    concurrently(missing, async |_| grant(trial, LONG_TTL).await).await
}

/// Returns the IDs of as many leases as this pass needs.
pub(super) async fn ensure_leases(trial: &Trial, usual_count: usize) -> Outcome<Vec<i64>> {
    grant_missing(trial, usual_count).await?;

    let mut ids = lease_ids(trial).await?;
    ids.truncate(trial.scaled(usual_count));
    expect_count("leases", ids.len(), trial.scaled(usual_count))?;
    Ok(ids)
}

pub(super) fn renew(usual_count: usize) -> Row {
    write("renew leases", async move |trial| {
        let ids = ensure_leases(trial, usual_count).await?;

        let renew = async {
            let mut stream = open_stream(&trial.client, method::LEASE_KEEP_ALIVE, HeaderMap::new());
            for batch in ids.chunks(100) {
                for &id in batch {
                    stream.send(&pb::LeaseKeepAliveRequest { id }.encode_to_vec(), false);
                }
                for _ in batch {
                    let response: pb::LeaseKeepAliveResponse = next_message(&mut stream).await?;
                    expect_at_least("seconds of TTL", response.ttl.max(0) as usize, 1)?;
                }
            }
            Ok(())
        };
        trial.measure(renew).await
    })
}

pub(super) fn time_to_live(usual_count: usize) -> Row {
    read("time to live", async move |trial| {
        let ids = ensure_leases(trial, usual_count).await?;

        let ask = async |index: usize| {
            let request = pb::LeaseTimeToLiveRequest { id: ids[index % ids.len()], keys: false };
            let response = trial.call(method::LEASE_TIME_TO_LIVE, request).await?;
            expect_count("seconds of TTL", response.granted_ttl as usize, LONG_TTL as usize)
        };
        trial.measure_calls(trial.scaled(300), ask).await
    })
}

fn list() -> Row {
    read("list", async |trial| {
        let count = ensure_leases(trial, USUAL_LEASES).await?.len();

        let list = async || expect_count("leases", lease_ids(trial).await?.len(), count);
        trial.measure_repeated(5, list).await
    })
}

fn revoke() -> Row {
    write("revoke", async |trial| {
        let ids = ensure_leases(trial, 500).await?;

        let revoke = async |index: usize| {
            trial.call(method::LEASE_REVOKE, pb::LeaseRevokeRequest { id: ids[index] }).await
        };
        trial.measure_calls(ids.len(), revoke).await
    })
}

fn expire() -> Row {
    const EXPIRING: Dataset = Dataset::new("/expiring/", 100);

    write("attach a key and expire", async |trial| {
        let count = trial.scaled(EXPIRING.usual_count);
        let mut watchers = Watchers::open(trial, 1, [EXPIRING.watch()]).await?;

        let attach = async |index| {
            let lease = grant(trial, SHORT_TTL).await?;
            trial.call(method::PUT, Dataset { lease, ..EXPIRING }.put(index)).await
        };
        let expire = async {
            concurrently(count, attach).await?;
            watchers.receive(2 * count).await
        };
        trial.measure(expire).await
    })
}

async fn new_attached_keys(trial: &Trial) -> Outcome<Dataset> {
    Ok(Dataset { lease: grant(trial, LONG_TTL).await?, ..ATTACHED })
}

fn attach() -> Row {
    write("attach", async |trial| {
        let keys = new_attached_keys(trial).await?;
        trial.measure(keys.write(trial)).await
    })
}

fn list_keys() -> Row {
    read("list", async |trial| {
        let stored = new_attached_keys(trial).await?.ensure(trial).await?;

        let list = async || {
            let request = pb::LeaseTimeToLiveRequest { id: stored.dataset.lease, keys: true };
            let response = trial.call(method::LEASE_TIME_TO_LIVE, request).await?;
            expect_count("keys", response.keys.len(), stored.count)
        };
        trial.measure_repeated(5, list).await
    })
}

fn revoke_keys() -> Row {
    write("revoke", async |trial| {
        let stored = new_attached_keys(trial).await?.ensure(trial).await?;

        let request = pb::LeaseRevokeRequest { id: stored.dataset.lease };
        let cost = trial.measure(trial.call(method::LEASE_REVOKE, request)).await?;

        expect_count("remaining keys", ATTACHED.count_keys(trial).await?, 0)?;
        Ok(cost)
    })
}
