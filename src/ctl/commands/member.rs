//! `member add`, `list`, `remove`, `replace`, `update` and `promote`.

mod replace;

use norn_command::exit::{self, CommandError, CommandResult, bad_args};
use norn_go as go;
use norn_proto::etcdserverpb as pb;

pub(crate) use self::replace::replace;
use super::kv::is_serializable;
use super::leader::client_of_leader;
use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::print::{Format, Reply};
use norn_client::method;

fn member_id(context: &Context) -> CommandResult<u64> {
    let [id] = &context.line.args[..] else { return bad_args("member ID is not provided") };
    parse_id(id)
}

fn parse_id(id: &str) -> CommandResult<u64> {
    go::parse_uint_radix(id, 16).map_err(|error| {
        CommandError::new(
            exit::BAD_ARGS,
            format!("bad member ID arg ({error}), expecting ID in Hex: member list shows the ids"),
        )
    })
}

fn peer_urls(context: &Context) -> CommandResult<Vec<String>> {
    match context.line.text("peer-urls") {
        "" => bad_args("member peer urls not provided"),
        urls => Ok(urls.split(',').map(str::to_owned).collect()),
    }
}

/// Validates URLs before a request is sent. The error matches that of etcd's parser.
fn check_urls(urls: &[String]) -> CommandResult {
    for url in urls {
        let scheme = url.split_once("://").map(|(scheme, _)| scheme);
        if !matches!(scheme, Some("http" | "https" | "unix" | "unixs")) {
            return exit::failed(format!("URL scheme must be http, https, unix, or unixs: {url}"));
        }
    }
    Ok(())
}

pub(crate) async fn add(context: &Context) -> CommandResult {
    let name = match &context.line.args[..] {
        [] => return bad_args("member name not provided"),
        [name] => name,
        [_, url, ..] => {
            let hint = if url.starts_with("http") {
                format!(", did you mean --peer-urls={url}")
            } else {
                String::new()
            };
            return bad_args(format!("too many arguments{hint}"));
        }
    };
    let urls = peer_urls(context)?;
    check_urls(&urls)?;

    let client = context.client().await?;
    let request =
        pb::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: context.line.bool("learner") };
    let reply: pb::MemberAddResponse = client.call(&method::MEMBER_ADD, &request).await?;
    context.printer.print(&Reply::MemberAdd(&reply))?;
    if context.printer.format != Format::Simple {
        return Ok(());
    }

    // The rest prints the flags with which the new member must be started.
    let new_id = reply.member.as_ref().map_or(0, |member| member.id);
    let members = if reply.members.is_empty() {
        list_members(&client, false).await?.members
    } else {
        reply.members.clone()
    };
    let cluster: Vec<String> = members
        .iter()
        .flat_map(|member| {
            let shown = if member.id == new_id { name } else { &member.name };
            member.peer_ur_ls.iter().map(move |url| format!("{shown}={url}"))
        })
        .collect();

    println!();
    println!("ETCD_NAME={}", go::quote(name.as_bytes()));
    println!("ETCD_INITIAL_CLUSTER={}", go::quote(cluster.join(",").as_bytes()));
    println!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", go::quote(urls.join(",").as_bytes()));
    println!("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    Ok(())
}

pub(crate) async fn list_members(
    client: &Client,
    serializable: bool,
) -> Result<pb::MemberListResponse, CallFailure> {
    let request = pb::MemberListRequest { linearizable: !serializable };
    let method =
        if serializable { method::MEMBER_LIST.without_leader() } else { method::MEMBER_LIST };
    client.call(&method, &request).await
}

pub(crate) async fn list(context: &Context) -> CommandResult {
    // etcdctl names the default in this error, whatever value was given.
    let serializable = is_serializable(&context.line)
        .map_err(|error| CommandError::new(error.code, "unknown consistency flag \"l\""))?;
    let client = context.client().await?;
    let reply = list_members(&client, serializable).await?;
    context.printer.print(&Reply::MemberList(&reply))
}

pub(crate) async fn remove(context: &Context) -> CommandResult {
    let id = member_id(context)?;
    let client = context.client().await?;
    let request = pb::MemberRemoveRequest { id };
    let reply = client.call(&method::MEMBER_REMOVE, &request).await?;
    context.printer.print(&Reply::MemberRemove(id, &reply))
}

pub(crate) async fn update(context: &Context) -> CommandResult {
    let id = member_id(context)?;
    let urls = peer_urls(context)?;
    check_urls(&urls)?;
    let client = context.client().await?;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: urls };
    let reply = client.call(&method::MEMBER_UPDATE, &request).await?;
    context.printer.print(&Reply::MemberUpdate(id, &reply))
}

pub(crate) async fn promote(context: &Context) -> CommandResult {
    let id = member_id(context)?;
    let client = context.client().await?;
    let request = pb::MemberPromoteRequest { id };
    let has_user = context.config.user.is_some() || !context.config.token.is_empty();
    let reply = if has_user || !context.config.tls.cert.is_empty() {
        let leader = client_of_leader(&client, &context.config).await;
        leader.call(&method::MEMBER_PROMOTE, &request).await.map_err(CallFailure::from)?
    } else {
        client.call(&method::MEMBER_PROMOTE, &request).await?
    };
    context.printer.print(&Reply::MemberPromote(id, &reply))
}
