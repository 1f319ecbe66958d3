//! alarm list and disarm.

use norn_command::exit::{CommandResult, bad_args};
use norn_proto::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;

use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::print::Reply;
use norn_client::method;

async fn call_alarm(
    client: &Client,
    request: pb::AlarmRequest,
) -> Result<pb::AlarmResponse, CallFailure> {
    client.call(&method::ALARM, &request).await
}

pub async fn list(c: &Context) -> CommandResult {
    if !c.line.args.is_empty() {
        return bad_args("alarm list command accepts no arguments");
    }
    let client = c.client().await?;
    let reply = call_alarm(&client, pb::AlarmRequest::default()).await?;
    c.printer.print(&Reply::Alarm(&reply))
}

pub async fn disarm(c: &Context) -> CommandResult {
    if !c.line.args.is_empty() {
        return bad_args("alarm disarm command accepts no arguments");
    }
    let client = c.client().await?;
    let raised = call_alarm(&client, pb::AlarmRequest::default()).await?;
    let mut all = pb::AlarmResponse { header: raised.header, alarms: Vec::new() };
    for a in raised.alarms {
        let request = pb::AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id: a.member_id,
            alarm: a.alarm,
        };
        let reply = call_alarm(&client, request).await?;
        all.header = reply.header;
        all.alarms.extend(reply.alarms);
    }
    c.printer.print(&Reply::Alarm(&all))
}
