//! The server's lock and election services.

use futures_util::future::try_join_all;
use norn_client::method::{Idempotency, Method};
use norn_proto::{v3electionpb as election, v3lockpb as lock};

use super::leases::{LONG_TTL, ensure_leases, grant};
use crate::error::BenchError;
use crate::wide::outcome::Outcome;
use crate::wide::row::{Group, Row, write};
use crate::wide::trial::{Setup, Trial};

const LOCK: Method<lock::LockRequest, lock::LockResponse> = method("/v3lockpb.Lock/Lock");
const UNLOCK: Method<lock::UnlockRequest, lock::UnlockResponse> = method("/v3lockpb.Lock/Unlock");
const CAMPAIGN: Method<election::CampaignRequest, election::CampaignResponse> =
    method("/v3electionpb.Election/Campaign");
const PROCLAIM: Method<election::ProclaimRequest, election::ProclaimResponse> =
    method("/v3electionpb.Election/Proclaim");
const OBSERVE: Method<election::LeaderRequest, election::LeaderResponse> =
    method("/v3electionpb.Election/Observe");
const RESIGN: Method<election::ResignRequest, election::ResignResponse> =
    method("/v3electionpb.Election/Resign");

const USUAL_WAITERS: usize = 50;
const PROCLAMATIONS: usize = 20;

const fn method<Q, R>(path: &'static str) -> Method<Q, R> {
    Method::new(path, Idempotency::NonIdempotent)
}

pub(super) fn groups() -> Vec<Group> {
    vec![Group::new("waiters", Setup::OneMember, vec![locks(), campaigns(), observers()])]
}

fn locks() -> Row {
    write("lock", async |trial| {
        let leases = ensure_leases(trial, USUAL_WAITERS).await?;

        let hold = async |&lease: &i64| {
            let held = trial.call(LOCK, lock::LockRequest { name: "/lock".into(), lease }).await?;
            trial.call(UNLOCK, lock::UnlockRequest { key: held.key }).await
        };
        trial.measure(try_join_all(leases.iter().map(hold))).await
    })
}

fn campaigns() -> Row {
    write("campaign", async |trial| {
        let leases = ensure_leases(trial, USUAL_WAITERS).await?;

        let lead = async |&lease: &i64| {
            let leader = campaign(trial, "/campaign", lease).await?;
            trial.call(RESIGN, election::ResignRequest { leader }).await
        };
        trial.measure(try_join_all(leases.iter().map(lead))).await
    })
}

fn observers() -> Row {
    const NAME: &str = "/observed";

    write("observe", async |trial| {
        let leader = campaign(trial, NAME, grant(trial, LONG_TTL).await?).await?;

        let request = election::LeaderRequest { name: NAME.into() };
        let observe =
            (0..trial.scaled(USUAL_WAITERS)).map(|_| trial.client.stream(&OBSERVE, &request));
        let mut streams = try_join_all(observe).await?;

        let proclaim = async {
            for number in 1..=PROCLAMATIONS {
                let value = number.to_string().into();
                let request = election::ProclaimRequest { leader: leader.clone(), value };
                trial.call(PROCLAIM, request).await?;
            }
            Ok(())
        };
        let receive = try_join_all(streams.iter_mut().map(receive_last_proclamation));
        trial.measure(async { tokio::try_join!(proclaim, receive) }).await
    })
}

async fn campaign(
    trial: &Trial,
    name: &'static str,
    lease: i64,
) -> Outcome<Option<election::LeaderKey>> {
    let request = election::CampaignRequest { name: name.into(), lease, value: "0".into() };
    Ok(trial.call(CAMPAIGN, request).await?.leader)
}

async fn receive_last_proclamation(
    stream: &mut norn_client::ResponseStream<election::LeaderResponse>,
) -> Outcome {
    let last = PROCLAMATIONS.to_string();

    while let Some(response) = stream.next().await? {
        if response.kv.is_some_and(|kv| kv.value == last) {
            return Ok(());
        }
    }
    Err(BenchError::StreamEnded)
}
