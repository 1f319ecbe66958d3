//! `defrag`, `move-leader` and `downgrade`.

use std::time::Instant;

use norn_command::exit::{CommandResult, bad_args, failed};
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use pb::downgrade_request::DowngradeAction;

use super::endpoint::endpoints;
use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::print::Reply;
use norn_client::method;

pub(crate) async fn defrag(context: &Context) -> CommandResult {
    let mut failures = 0;
    for endpoint in endpoints(context).await? {
        let client = Client::with_endpoints(&context.config, vec![endpoint.clone()]).await?;
        let start = Instant::now();
        let result: Result<pb::DefragmentResponse, CallFailure> =
            client.call(&method::DEFRAGMENT, &pb::DefragmentRequest {}).await;
        let took = go::format_duration(start.elapsed());
        match result {
            Ok(_) => println!("Finished defragmenting etcd member[{endpoint}]. took {took}"),
            Err(error) => {
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})");
                failures += 1;
            }
        }
    }
    if failures > 0 { failed("") } else { Ok(()) }
}

pub(crate) async fn move_leader(context: &Context) -> CommandResult {
    let [target] = &context.line.args[..] else {
        return bad_args("move-leader command needs 1 argument");
    };
    let target_id = go::parse_uint_radix(target, 16).or_else(bad_args)?;

    let all = endpoints(context).await?;
    let mut leader = None;
    for endpoint in &all {
        let client = Client::with_endpoints(&context.config, vec![endpoint.clone()]).await?;
        let status: pb::StatusResponse =
            client.call(&method::STATUS, &pb::StatusRequest {}).await?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            leader = Some((client, status.leader));
            break;
        }
    }
    let Some((client, leader)) = leader else {
        return bad_args(format!("no leader endpoint given at [{}]", all.join(" ")));
    };

    let request = pb::MoveLeaderRequest { target_id };
    let reply = client.call(&method::MOVE_LEADER, &request).await?;
    context.printer.print(&Reply::MoveLeader(leader, target_id, &reply))
}

pub(crate) async fn downgrade(context: &Context, action: &str) -> CommandResult {
    let (action, name) = match action {
        "validate" => (DowngradeAction::Validate, "validate"),
        "enable" => (DowngradeAction::Enable, "enable"),
        _ => (DowngradeAction::Cancel, "cancel"),
    };
    let version = match (&context.line.args[..], action) {
        (_, DowngradeAction::Cancel) => String::new(),
        ([], _) => return bad_args("TARGET_VERSION not provided"),
        ([version], _) => version.clone(),
        _ => return bad_args("too many arguments"),
    };

    let client = context.client().await?;
    let request = pb::DowngradeRequest { action: action as i32, version };
    let reply = client.call(&method::DOWNGRADE, &request).await?;
    context.printer.print(&Reply::Downgrade(name, &reply))
}
