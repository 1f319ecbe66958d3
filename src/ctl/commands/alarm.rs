//! `alarm list` and `alarm disarm`.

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

pub(crate) async fn list(context: &Context) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args("alarm list command accepts no arguments");
    }

    let client = context.client().await?;
    let reply = call_alarm(&client, pb::AlarmRequest::default()).await?;
    context.printer.print(&Reply::Alarm(&reply))
}

pub(crate) async fn disarm(context: &Context) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args("alarm disarm command accepts no arguments");
    }

    let client = context.client().await?;
    let raised = call_alarm(&client, pb::AlarmRequest::default()).await?;
    let mut disarmed = pb::AlarmResponse { header: raised.header, alarms: Vec::new() };
    for alarm in raised.alarms {
        let request = pb::AlarmRequest {
            action: AlarmAction::Deactivate as i32,
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let reply = call_alarm(&client, request).await?;
        disarmed.header = reply.header;
        disarmed.alarms.extend(reply.alarms);
    }
    context.printer.print(&Reply::Alarm(&disarmed))
}
