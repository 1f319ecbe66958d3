//! `nornpb.Maintenance/Scrub`. It is not among the routes, which are etcd's methods and label its
//! metrics.

use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::api::auth::Caller;
use crate::connections::http2_stream::{self, Respond, refuse};
use crate::connections::reply::{Body, Part, Status, framed, response};
use crate::members::repair::scrub;

pub(super) const PATH: &str = "/nornpb.Maintenance/Scrub";

/// Runs a scrub to its end, even if the client goes away. The request has no fields; it is kept so
/// that its stream stays open.
pub(super) async fn serve<Request>(caller: Caller, _request: Request, respond: Respond) {
    let core = &caller.core;
    // A scrub needs the permission of HashKV. That of a future revision is checked, and costs nothing.
    let probe = pb::HashKvRequest { revision: i64::MAX }.encode_to_vec().into();
    match core.call_by(caller.by.clone(), Method::HashKv, probe).await {
        Ok(_) | Err(Error::FutureRevision) => {}
        Err(error) => return refuse(respond, &error.into()),
    }
    let Ok(_permit) = core.repairs.scrub_requests.try_acquire() else {
        return refuse(respond, &Error::TooManyRequests.into());
    };
    let report = scrub::run(core).await;
    // A restart lets responses in flight finish.
    scrub::restart_if_needed(core, &report);
    let parts = [Part::Message(framed(&report.encode_to_vec())), Part::End(Status::OK)];
    http2_stream::send(respond, response(Body::pulled(futures_util::stream::iter(parts)))).await;
}
