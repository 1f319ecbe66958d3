//! `endpoint health`, `status` and `hashkv`, and the choice of endpoints by `--cluster`.

use std::time::Instant;

use bytes::Bytes;
use norn_command::exit::{self, CommandError, CommandResult, failed};
use norn_proto::etcdserverpb as pb;

use super::member::list_members;
use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::print::{Format, Health, Reply};
use norn_client::{EtcdError, method};

/// The endpoints given, or with `--cluster` the client URLs of all members.
pub async fn endpoints(c: &Context) -> CommandResult<Vec<String>> {
    if !c.line.bool("cluster") {
        return Ok(c.config.endpoints.clone());
    }
    let client = c.client().await?;
    let members = list_members(&client, false).await.map_err(|e| {
        CommandError::new(
            exit::ERROR,
            format!("failed to fetch endpoints from etcd cluster member list: {e}"),
        )
    })?;
    Ok(members.members.into_iter().flat_map(|m| m.client_ur_ls).collect())
}

async fn client_for(c: &Context, endpoint: &str) -> CommandResult<Client> {
    Client::with_endpoints(&c.config, vec![endpoint.to_owned()]).await
}

pub async fn health(c: &Context) -> CommandResult {
    let endpoints = endpoints(c).await?;
    // Probe all endpoints concurrently, so that a dead one does not delay the others. The output is
    // in the order of the flag.
    let tasks: Vec<_> = endpoints.iter().map(|e| probe_health(c, e)).collect();
    let all = join_all(tasks).await;
    c.printer.print(&Reply::Health(&all))?;
    if c.printer.format == Format::Simple {
        for h in all.iter().filter(|h| !h.healthy) {
            eprintln!("{} is unhealthy: failed to commit proposal: {}", h.endpoint, h.error);
        }
    }
    if all.iter().all(|h| h.healthy) { Ok(()) } else { failed("unhealthy cluster") }
}

async fn probe_health(c: &Context, endpoint: &str) -> Health {
    let start = Instant::now();
    let result = async {
        let client = client_for(c, endpoint).await.map_err(|e| e.message)?;
        let request = pb::RangeRequest { key: Bytes::from_static(b"health"), ..Default::default() };
        let get: Result<pb::RangeResponse, CallFailure> =
            client.call(&method::RANGE, &request).await;
        let took = start.elapsed();
        match get {
            // A permission error has gone through consensus too.
            Err(e) if e.0.etcd_error() != Some(EtcdError::PermissionDenied) => {
                return Err(e.to_string());
            }
            _ => {}
        }
        let request = pb::AlarmRequest::default();
        let alarms: Result<pb::AlarmResponse, CallFailure> =
            client.call(&method::ALARM, &request).await;
        match alarms {
            Err(_) => Err("Unable to fetch the alarm list".to_owned()),
            Ok(reply) if reply.alarms.is_empty() => Ok(took),
            Ok(reply) => {
                let names: String =
                    reply.alarms.iter().map(|a| format!("{} ", a.alarm().as_str_name())).collect();
                Err(format!("Active Alarm(s): {names}"))
            }
        }
    }
    .await;
    let took = *result.as_ref().unwrap_or(&start.elapsed());
    Health {
        endpoint: endpoint.to_owned(),
        healthy: result.is_ok(),
        took,
        error: result.err().unwrap_or_default(),
    }
}

async fn join_all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut futures: Vec<_> = futures.into_iter().map(Box::pin).collect();
    let mut done: Vec<Option<F::Output>> = futures.iter().map(|_| None).collect();
    std::future::poll_fn(|cx| {
        for (slot, future) in done.iter_mut().zip(&mut futures) {
            if slot.is_none()
                && let std::task::Poll::Ready(value) = future.as_mut().poll(cx)
            {
                *slot = Some(value);
            }
        }
        if done.iter().all(Option::is_some) {
            std::task::Poll::Ready(())
        } else {
            std::task::Poll::Pending
        }
    })
    .await;
    done.into_iter().flatten().collect()
}

pub async fn status(c: &Context) -> CommandResult {
    let mut all = Vec::new();
    let mut bad = false;
    for endpoint in endpoints(c).await? {
        let client = client_for(c, &endpoint).await?;
        match client.call(&method::STATUS, &pb::StatusRequest {}).await {
            Ok(reply) => all.push((endpoint, reply)),
            Err(e) => {
                eprintln!("Failed to get the status of endpoint {endpoint} ({e})");
                bad = true;
            }
        }
    }
    c.printer.print(&Reply::Status(&all))?;
    if bad { failed("") } else { Ok(()) }
}

pub async fn hash_kv(c: &Context) -> CommandResult {
    let mut all = Vec::new();
    let mut bad = None;
    for endpoint in endpoints(c).await? {
        let client = client_for(c, &endpoint).await?;
        let request = pb::HashKvRequest { revision: c.line.int("rev") };
        match client.call(&method::HASH_KV, &request).await {
            Ok(reply) => all.push((endpoint, reply)),
            Err(e) => {
                eprintln!("Failed to get the hash of endpoint {endpoint} ({e})");
                bad = Some(e);
            }
        }
    }
    c.printer.print(&Reply::HashKv(&all))?;
    bad.map_or(Ok(()), failed)
}
