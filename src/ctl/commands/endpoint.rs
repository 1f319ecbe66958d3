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
pub(crate) async fn endpoints(context: &Context) -> CommandResult<Vec<String>> {
    if !context.line.bool("cluster") {
        return Ok(context.config.endpoints.clone());
    }

    let client = context.client().await?;
    let members = list_members(&client, false).await.map_err(|error| {
        CommandError::new(
            exit::ERROR,
            format!("failed to fetch endpoints from etcd cluster member list: {error}"),
        )
    })?;
    Ok(members.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

async fn client_for(context: &Context, endpoint: &str) -> CommandResult<Client> {
    Client::with_endpoints(&context.config, vec![endpoint.to_owned()]).await
}

pub(crate) async fn health(context: &Context) -> CommandResult {
    let endpoints = endpoints(context).await?;
    // Probe all endpoints concurrently, so that a dead one does not delay the others. The output is
    // in the order of the flag.
    let tasks: Vec<_> = endpoints.iter().map(|endpoint| probe_health(context, endpoint)).collect();
    let results = join_all(tasks).await;

    context.printer.print(&Reply::Health(&results))?;
    if context.printer.format == Format::Simple {
        for health in results.iter().filter(|health| !health.healthy) {
            eprintln!(
                "{} is unhealthy: failed to commit proposal: {}",
                health.endpoint, health.error
            );
        }
    }
    if results.iter().all(|health| health.healthy) { Ok(()) } else { failed("unhealthy cluster") }
}

async fn probe_health(context: &Context, endpoint: &str) -> Health {
    let start = Instant::now();
    let result = async {
        let client = client_for(context, endpoint).await.map_err(|error| error.message)?;
        let request = pb::RangeRequest { key: Bytes::from_static(b"health"), ..Default::default() };
        let get: Result<pb::RangeResponse, CallFailure> =
            client.call(&method::RANGE, &request).await;
        let took = start.elapsed();
        // A permission error has gone through consensus too.
        if let Err(error) = get
            && error.0.etcd_error() != Some(EtcdError::PermissionDenied)
        {
            return Err(error.to_string());
        }

        let request = pb::AlarmRequest::default();
        let alarms: Result<pb::AlarmResponse, CallFailure> =
            client.call(&method::ALARM, &request).await;
        match alarms {
            Err(_) => Err("Unable to fetch the alarm list".to_owned()),
            Ok(reply) if reply.alarms.is_empty() => Ok(took),
            Ok(reply) => {
                let names: String = reply
                    .alarms
                    .iter()
                    .map(|alarm| format!("{} ", alarm.alarm().as_str_name()))
                    .collect();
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

pub(crate) async fn status(context: &Context) -> CommandResult {
    let mut statuses = Vec::new();
    let mut has_failed = false;
    for endpoint in endpoints(context).await? {
        let client = client_for(context, &endpoint).await?;
        match client.call(&method::STATUS, &pb::StatusRequest {}).await {
            Ok(reply) => statuses.push((endpoint, reply)),
            Err(error) => {
                eprintln!("Failed to get the status of endpoint {endpoint} ({error})");
                has_failed = true;
            }
        }
    }

    context.printer.print(&Reply::Status(&statuses))?;
    if has_failed { failed("") } else { Ok(()) }
}

pub(crate) async fn hash_kv(context: &Context) -> CommandResult {
    let mut hashes = Vec::new();
    let mut last_error = None;
    for endpoint in endpoints(context).await? {
        let client = client_for(context, &endpoint).await?;
        let request = pb::HashKvRequest { revision: context.line.int("rev") };
        match client.call(&method::HASH_KV, &request).await {
            Ok(reply) => hashes.push((endpoint, reply)),
            Err(error) => {
                eprintln!("Failed to get the hash of endpoint {endpoint} ({error})");
                last_error = Some(error);
            }
        }
    }

    context.printer.print(&Reply::HashKv(&hashes))?;
    last_error.map_or(Ok(()), failed)
}
