//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use norn_client::{Error, LeaseKeepAlive, method};
use norn_command::exit::{self, CommandError, CommandResult, bad_args};
use norn_go as go;
use norn_proto::etcdserverpb as pb;

use crate::connect::CallFailure;
use crate::context::Context;
use crate::print::Reply;

fn parse_lease_id(text: &str) -> CommandResult<i64> {
    go::parse_int_radix(text, 16).map_err(|error| {
        CommandError::new(
            exit::BAD_ARGS,
            format!("bad lease ID arg ({error}), expecting ID in Hex"),
        )
    })
}

pub(crate) async fn grant(context: &Context) -> CommandResult {
    let [ttl] = &context.line.args[..] else {
        return bad_args("lease grant command needs TTL argument");
    };
    let ttl =
        go::parse_int_radix(ttl, 10).or_else(|error| bad_args(format!("bad TTL ({error})")))?;
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let client = context.client().await?;
    let reply = client.call(&method::LEASE_GRANT, &request).await.map_err(|error| {
        CommandError::new(exit::ERROR, format!("failed to grant lease ({error})"))
    })?;
    context.printer.print(&Reply::LeaseGrant(&reply))
}

pub(crate) async fn revoke(context: &Context) -> CommandResult {
    let [id] = &context.line.args[..] else {
        return bad_args("lease revoke command needs 1 argument");
    };
    let request = pb::LeaseRevokeRequest { id: parse_lease_id(id)? };
    let client = context.client().await?;
    let reply = client.call(&method::LEASE_REVOKE, &request).await.map_err(|error| {
        CommandError::new(exit::ERROR, format!("failed to revoke lease ({error})"))
    })?;
    context.printer.print(&Reply::LeaseRevoke(request.id, &reply))
}

pub(crate) async fn time_to_live(context: &Context) -> CommandResult {
    let [id] = &context.line.args[..] else {
        return bad_args("lease timetolive command needs lease ID as argument");
    };
    let keys = context.line.bool("keys");
    let request = pb::LeaseTimeToLiveRequest { id: parse_lease_id(id)?, keys };
    let client = context.client().await?;
    let reply = client
        .call(&method::LEASE_TIME_TO_LIVE, &request)
        .await
        .map_err(|error| error.exit(exit::BAD_CONNECTION))?;
    context.printer.print(&Reply::TimeToLive(&reply, keys))
}

pub(crate) async fn list(context: &Context) -> CommandResult {
    let client = context.client().await?;
    let reply = client
        .call(&method::LEASE_LIST, &pb::LeaseLeasesRequest {})
        .await
        .map_err(|error| error.exit(exit::BAD_CONNECTION))?;
    context.printer.print(&Reply::Leases(&reply))
}

pub(crate) async fn keep_alive(context: &Context) -> CommandResult {
    let [id] = &context.line.args[..] else {
        return bad_args("lease keep-alive command needs lease ID as argument");
    };

    let id = parse_lease_id(id)?;
    let client = context.long_running_client().await?;
    if context.line.bool("once") {
        let request = pb::LeaseKeepAliveRequest { id };
        let reply = client.call(&method::LEASE_KEEP_ALIVE, &request).await;
        let reply = reply.map_err(|error| error.exit(exit::BAD_CONNECTION))?;
        if reply.ttl <= 0 {
            let text = "etcdserver: requested lease not found";
            return Err(CommandError::new(exit::BAD_CONNECTION, text));
        }
        return context.printer.print(&Reply::KeepAlive(&reply));
    }

    let mut keep_alive = client.keep_alive(id);
    while wait_for_renewal(&mut keep_alive)
        .await
        .map_err(|error| CallFailure::from(error).exit(exit::BAD_CONNECTION))?
    {
        context.printer.print(&Reply::KeepAlive(&keep_alive.response()))?;
    }
    println!("lease {id:016x} expired or revoked.");
    Ok(())
}

/// Waits for a renewal. Returns false if the lease has expired, or if no member has responded for a
/// whole TTL.
async fn wait_for_renewal(keep_alive: &mut LeaseKeepAlive) -> Result<bool, Error> {
    let watcher = keep_alive.clone();
    tokio::select! {
        biased;
        renewed = keep_alive.renewed() => match renewed {
            Ok(_) => Ok(true),
            Err(Error::SessionLost) => Ok(false),
            Err(error) => Err(error),
        },
        () = watcher.lost() => Ok(false),
    }
}
