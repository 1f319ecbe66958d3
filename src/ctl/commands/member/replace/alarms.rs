//! Alarms during a replacement. An alarm outlives the member that it names, and blocks writes in
//! the whole cluster until it is disarmed.

use norn_client::{Client, Error, method};
use norn_proto::etcdserverpb::alarm_request::AlarmAction;
use norn_proto::etcdserverpb::{AlarmMember, AlarmRequest};

async fn list(client: &Client) -> Result<Vec<AlarmMember>, Error> {
    Ok(client.call(&method::ALARM, &AlarmRequest::default()).await?.alarms)
}

/// Disarms the alarms of a removed member. Another member with the same problem raises its own.
pub(super) async fn disarm(client: &Client, member_id: u64) -> Result<(), Error> {
    for raised in list(client).await?.iter().filter(|raised| raised.member_id == member_id) {
        let action = AlarmAction::Deactivate.into();
        client
            .call(&method::ALARM, &AlarmRequest { action, member_id, alarm: raised.alarm })
            .await?;
        let kind = raised.alarm().as_str_name();
        println!("Disarmed the {kind} alarm of the removed member {member_id:x}.");
    }
    Ok(())
}

/// Prints the alarms that still block writes.
pub(super) async fn report(client: &Client) {
    match list(client).await {
        Ok(alarms) => {
            for raised in alarms {
                println!(
                    "The {} alarm of member {:x} still blocks writes. Remove its cause, and run \
                     `nornctl alarm disarm`.",
                    raised.alarm().as_str_name(),
                    raised.member_id
                );
            }
        }
        Err(error) => println!("Cannot list the alarms ({error}): run `nornctl alarm list`."),
    }
}
