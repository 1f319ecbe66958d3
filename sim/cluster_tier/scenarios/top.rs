//! `nornctl top` reports exactly the requests that a client makes during its measurement.

use std::time::Duration;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_proto::nornpb::{TopRequest, TopResponse};
use prost::Message as _;

use super::{Scenario, Stop, open_when_serving};
use crate::cluster_tier::channel::Rpc;
use crate::run_plan::focus::Focus;

/// The reads begin a quarter into the measurement, and take much less than the rest.
const DURATION: Duration = Duration::from_secs(2);
const PREFIX: &str = "top/";

pub(super) const SCENARIO: Scenario = Scenario {
    invariant: "A load report counts each request once.",
    // A request whose token has expired is sent twice.
    runs_alone: |options| {
        options.has_part("top", 4, &[Focus::Requests]) && !options.setting.has_users
    },
    runs_in_rules: |_| true,
    needs_default_limits: true,
    timeout: Duration::from_secs(60),
    run: |context| Box::pin(measure(context.member)),
};

async fn measure(member: usize) -> Result<(), Stop> {
    let channel = open_when_serving(member).await?;
    let duration_ms = DURATION.as_millis() as u32;
    let request = TopRequest { duration_ms, depth: 1, limit: 100, order: 0 };

    // The reads return the number of requests, and the bytes that the member has received and sent.
    let reads = async {
        madsim::time::sleep(DURATION / 4).await;
        let key = format!("{PREFIX}key").into();
        let read = pb::RangeRequest { key, serializable: true, ..Default::default() };
        // An I/O thread serves the range, and the node's thread the transaction.
        let op =
            pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(read.clone())) };
        let txn = pb::TxnRequest { success: vec![op], ..Default::default() };

        let mut received = 0;
        let mut sent = 0;
        for (method, body) in
            [(Method::Range, read.encode_to_vec()), (Method::Txn, txn.encode_to_vec())]
        {
            received += body.len() as u64;
            sent += channel.call_rpc(Rpc::of(method), body.into(), None).await?.len() as u64;
        }
        Ok::<_, Stop>((2, received, sent))
    };

    let (report, expected) =
        tokio::join!(biased; channel.request::<TopResponse>(Rpc::TOP, &request), reads);
    let row = report?.prefixes.into_iter().find(|row| row.name == PREFIX.as_bytes());
    require!(row.map(|row| (row.requests, row.received_bytes, row.sent_bytes)) == Some(expected?));
    Ok(())
}
