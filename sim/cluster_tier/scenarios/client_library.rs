//! A program uses the parts of `norn-client` that must make progress: lock handoffs, renewals,
//! watches and administration. During faults, any of them may fail or wait.

use std::time::Duration;

use bytes::Bytes;
use norn_client::{Access, Client, Error, EventKind, Keys, Permission, prefix};
use norn_server::platform::runtime::time::timeout;

use super::{Context, Scenario, Stop};
use crate::cluster_tier::library::new_client;
use crate::cluster_tier::state::{State, state};
use crate::run_plan::profile::Profile;
use crate::workload::lock::CLIENT_LOCK_PREFIX;

/// Above the minimum TTL of every member.
const TTL: Duration = Duration::from_secs(6);
/// Time for a waiter to join the queue.
const ENQUEUE_TIME: Duration = Duration::from_secs(1);

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "norn-client works as documented on a healthy cluster.",
    runs_alone: |options| options.profile == Profile::Client && options.quota_bytes == 0,
    // The profile's own clients make these calls during the faults.
    runs_in_rules: |_| false,
    needs_default_limits: true,
    timeout: Duration::from_secs(120),
    run: |context| Box::pin(run(context)),
};

async fn run(Context { mut rng, .. }: Context) -> Result<(), Stop> {
    let client = new_client(&state(), &mut rng);
    let (locked, leased, watched, inspected) = tokio::join!(
        biased;
        hand_over_lock(&client),
        keep_lease(&client),
        watch(&client, rng.below(3)),
        inspect(&client),
    );
    let managed = manage_users(&client).await;

    // An inconclusive part must not hide the failure of another.
    for result in [locked, leased, watched, inspected, managed] {
        if !matches!(result, Ok(()) | Err(Stop::Inconclusive)) {
            return result;
        }
    }
    Ok(())
}

async fn hand_over_lock(client: &Client) -> Result<(), Stop> {
    let name = format!("{CLIENT_LOCK_PREFIX}handoff");
    // Sessions that outlast the scenario, so that only a release can hand the lock over.
    let a = client.session(SCENARIO.timeout).await?;
    let b = client.session(SCENARIO.timeout).await?;

    let first = a.lock(&name).await?;
    require!(first.is_held());
    let token = first.fencing_token();

    // A waiter that gives up must leave the queue.
    require!(timeout(ENQUEUE_TIME, b.lock(&name)).await.is_err());

    // Dropping the lock hands it to the next waiter, with a higher fencing token.
    let release = async move {
        madsim::time::sleep(ENQUEUE_TIME).await;
        drop(first);
    };
    let second = tokio::join!(biased; b.lock(&name), release).0?;
    require!(second.is_held() && second.fencing_token() > token);

    // A holder notices that its key was deleted.
    client.delete(second.key()).await?;
    second.lost().await;
    require!(!second.is_held());

    let won = a.campaign(&name, "a").await?;
    require!(won.is_held() && client.leader(&name).await?.is_some_and(|kv| kv.value == "a"));
    won.resign().await?;
    require!(client.leader(&name).await?.is_none());

    let leases = [a.lease(), b.lease()];
    a.close().await?;
    b.close().await?;
    require!(!client.leases().await?.iter().any(|lease| leases.contains(lease)));
    Ok(())
}

async fn keep_lease(client: &Client) -> Result<(), Stop> {
    let lease = client.grant(TTL).await?;
    let mut kept = client.keep_alive(lease);
    require!(kept.renewed().await? == TTL && kept.is_alive());

    // The next renewal must not come at once.
    let first_us = State::now_us();
    client.put("library/leased", "library-leased").lease(lease).await?;
    require!(kept.renewed().await? == TTL);
    require!(Duration::from_micros(State::now_us() - first_us) >= TTL / 10);

    let info = client.lease_info(lease).await?;
    require!(info.is_some_and(|info| info.granted == TTL && info.keys == ["library/leased"]));
    require!(client.renew(lease).await? == Some(TTL) && client.leases().await?.contains(&lease));

    client.revoke(lease).await?;
    require!(!kept.is_alive());
    kept.lost().await;
    require!(client.renew(lease).await?.is_none());
    Ok(())
}

/// `filter` selects all events, only puts or only deletes.
async fn watch(client: &Client, filter: u64) -> Result<(), Stop> {
    let key = "library/watched";
    let all = client.watch(prefix(key)).prev_kv();
    let (request, kinds): (_, &[EventKind]) = match filter {
        0 => (all, &[EventKind::Put, EventKind::Delete]),
        1 => (all.without_deletes(), &[EventKind::Put]),
        _ => (all.without_puts(), &[EventKind::Delete]),
    };
    let mut watch = request.await?;

    let put = client.put(key, "value").await?.revision;
    let deleted = client.delete(key).await?.revision;

    let mut events = Vec::new();
    while events.len() < kinds.len() {
        match watch.next().await {
            Some(Err(Error::Compacted { .. })) => return Ok(()),
            next => events.extend(next.ok_or(Stop::failed("the watch has ended"))??.events),
        }
    }

    let may_be_compacted = state().raft.borrow().model.compacted >= put;
    require!(events.iter().map(|event| &event.kind).eq(kinds));
    require!(events.iter().all(|event| match event.kind {
        EventKind::Put => event.kv.mod_revision == put && event.kv.value == "value",
        EventKind::Delete =>
            event.kv.mod_revision == deleted && (event.previous.is_some() || may_be_compacted),
    }));
    Ok(())
}

async fn inspect(client: &Client) -> Result<(), Stop> {
    let members = client.members().await?;
    let voters = members.iter().filter(|member| !member.is_learner);
    let urls: Vec<String> = voters.flat_map(|member| member.client_urls.clone()).collect();
    require!(urls.len() == state().running_voters().len());
    let client = client.with_all_members().await?;
    require!(client.endpoints() == urls);

    let status = client.status().await?;
    require!(members.iter().any(|member| member.id == status.member_id));
    require!(client.http_get("/version").await.is_ok_and(|body| body.contains("etcdserver")));
    require!(client.http_get("/nothing").await.is_err());

    let mut snapshot = client.snapshot().await?;
    let mut bytes = 0;
    while let Some(chunk) = snapshot.next().await? {
        bytes += chunk.len();
    }
    // Whole pages, and a SHA-256.
    require!(bytes % 4096 == 32 && snapshot.remaining() == 0);
    Ok(())
}

async fn manage_users(client: &Client) -> Result<(), Stop> {
    let name = "library";
    let keys = Keys::from(Bytes::from("a")..Bytes::from("b"));
    client.add_role(name).await?;
    client.add_user(name, "password").await?;
    client.grant_role(name, name).await?;
    require!(client.user_roles(name).await? == [name]);

    for access in [Access::Read, Access::Write, Access::ReadWrite] {
        client.grant_permission(name, access, keys.clone()).await?;
        require!(client.permissions(name).await? == [Permission { access, keys: keys.clone() }]);
    }

    client.revoke_permission(name, keys).await?;
    client.revoke_role(name, name).await?;
    require!(client.permissions(name).await?.is_empty());
    require!(client.user_roles(name).await?.is_empty());

    client.delete_user(name).await?;
    client.delete_role(name).await?;
    let users = client.users().await?;
    let roles = client.roles().await?;
    require!(!users.iter().chain(&roles).any(|listed| listed == name));
    Ok(())
}
